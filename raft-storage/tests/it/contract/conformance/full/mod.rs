//! The conformance suite with settings that split writes into many records or segments.

use super::*;

#[test]
fn the_rocksdb_store_conforms_with_tiny_records() {
    conformance::run(&mut OnRocks::with(|options| options.max_record_bytes = 40));
}

#[test]
fn the_journal_conforms_with_tiny_segments() {
    conformance::run(&mut InJournal::with(1));
}
