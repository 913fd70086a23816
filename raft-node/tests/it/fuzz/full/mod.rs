//! The fuzz targets on mutations of their corpora, and on random bytes.

use raft_node::fuzzing::TARGETS;
use testkit::fuzzing::mutate_corpus;

use super::{PACKAGE, run};

#[test]
fn every_target_holds_near_its_corpus() {
    for target in TARGETS {
        let cases = match target.name {
            // Each of their cases takes a database.
            "states" => 100,
            "history" => 500,
            _ => 2000,
        };
        mutate_corpus(PACKAGE, target.name, cases, |data| run(target, data));
    }
}
