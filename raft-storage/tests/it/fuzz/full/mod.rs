//! The fuzz targets on mutations of their corpora, and on random bytes.

use raft_storage::fuzzing::TARGETS;
use testkit::fuzzing::mutate_corpus;

use super::PACKAGE;

#[test]
fn every_target_holds_near_its_corpus() {
    for target in TARGETS {
        mutate_corpus(PACKAGE, target.name, 4000, target.run);
    }
}
