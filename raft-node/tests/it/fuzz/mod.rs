//! The fuzz targets on their corpora, with a check of the memory that they take.

mod full;

use raft_node::fuzzing::{TARGETS, Target};
use testkit::fuzzing::{assert_programs_match, replay_corpus};
use testkit::with_memory_limit;

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");

fn run(target: &Target, data: &[u8]) -> bool {
    match target.name {
        // The TOML parser may take what it wants: its input is the node's own file.
        "config" => (target.run)(data),
        // Their buffers have limits of their own, of a MiB or a few.
        "snapshots" | "states" | "history" | "etcd_files" => (target.run)(data),
        // So have those of gzip, of JSON's objects and of HTTP/2, and the lists of serde.
        "grpc" | "gateway" | "authority" | "typed" | "etcd_members" => (target.run)(data),
        _ => with_memory_limit!(target.run, data),
    }
}

#[test]
fn every_target_holds_on_its_corpus() {
    assert_programs_match(PACKAGE, TARGETS.iter().map(|target| target.name));
    for target in TARGETS {
        replay_corpus(PACKAGE, target.name, |data| run(target, data));
    }
}
