//! The fuzz targets on their corpora.

mod full;

use raft_storage::fuzzing::TARGETS;
use testkit::fuzzing::{assert_programs_match, replay_corpus};

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");

#[test]
fn every_target_holds_on_its_corpus() {
    assert_programs_match(PACKAGE, TARGETS.iter().map(|target| target.name));
    for target in TARGETS {
        replay_corpus(PACKAGE, target.name, target.run);
    }
}
