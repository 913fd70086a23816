//! The comparisons with the store in memory and with the simulator's disk, with more cases.

use crate::contract::{differential, model};

#[test]
fn rocksdb_and_memory_agree() {
    model::compare_rocksdb(64);
}

#[test]
fn journal_and_memory_agree() {
    model::compare_journal(64);
}

#[test]
fn the_model_of_a_disk_and_the_real_stores_do_the_same() {
    differential::compare(differential::SEEDS);
}
