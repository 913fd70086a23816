//! Whole clusters in the simulator. `full` runs the same with more seeds and states.

pub(crate) mod explore;
pub(crate) mod lab;
pub(crate) mod swarm;

/// `RAFT_TEST_SEEDS`, which `cargo xtask test` sets with `--seeds` and `--long`.
pub(crate) fn seeds_from_environment() -> Option<u64> {
    Some(std::env::var("RAFT_TEST_SEEDS").ok()?.parse().expect("RAFT_TEST_SEEDS is a number"))
}
