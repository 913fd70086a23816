//! The fuzz targets as tests, with a check of the memory that they take.

use raft_node::fuzzing;

use crate::corpus;
use crate::frugal::frugal;

#[test]
fn every_target_holds_near_its_corpus() {
    corpus::complete(env!("CARGO_MANIFEST_DIR"), fuzzing::TARGETS.iter().map(|target| target.name));
    for target in fuzzing::TARGETS {
        let run = |data: &[u8]| match target.name {
            // The TOML parser may take what it wants: its input is the node's own file.
            "config" => (target.run)(data),
            // Their buffers have limits of their own, of a MiB or a few.
            "snapshots" | "states" | "history" | "etcd_files" => (target.run)(data),
            // So have those of gzip, of JSON's objects and of HTTP/2, and the lists of serde.
            "grpc" | "gateway" | "authority" | "typed" | "etcd_members" => (target.run)(data),
            _ => frugal(data, target.run),
        };
        let cases = match target.name {
            // Each of their cases takes a database.
            "states" => 100,
            "history" => 500,
            _ => 2000,
        };
        corpus::check(env!("CARGO_MANIFEST_DIR"), target.name, cases, 10, run);
    }
}
