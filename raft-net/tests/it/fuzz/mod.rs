//! The fuzz targets on their corpora, with a check of the memory that they take.

mod full;

use raft_net::fuzzing::TARGETS;
use testkit::fuzzing::{assert_programs_match, replay_corpus};
use testkit::with_memory_limit;

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");

#[test]
fn every_target_holds_on_its_corpus() {
    assert_programs_match(PACKAGE, TARGETS.iter().map(|target| target.name));
    for target in TARGETS {
        replay_corpus(PACKAGE, target.name, |data| with_memory_limit!(target.run, data));
    }
}
