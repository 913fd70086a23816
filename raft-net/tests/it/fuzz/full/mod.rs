//! The fuzz targets on mutations of their corpora, and on random bytes.

use raft_net::fuzzing::TARGETS;
use testkit::fuzzing::mutate_corpus;
use testkit::with_memory_limit;

use super::PACKAGE;

#[test]
fn every_target_holds_near_its_corpus() {
    for target in TARGETS {
        mutate_corpus(PACKAGE, target.name, 4000, |data| with_memory_limit!(target.run, data));
    }
}
