//! The simulated cluster with 12 seeds, or `RAFT_TEST_SEEDS`.

use super::*;

#[test]
fn a_command_that_is_repeated_takes_effect_once_whatever_happens_to_the_servers() {
    let usual = testkit::rounds(12, 24);
    let seeds = std::env::var("RAFT_TEST_SEEDS").map_or(usual, |seeds| seeds.parse().expect("a number"));
    let mut all = RunCounts::default();
    for seed in 0..seeds {
        let counts = run(seed).unwrap_or_else(|failure| panic!("{failure}"));
        all += counts;
    }
    println!("{all:?}");
    assert!(seeds < 12 || all.is_complete(), "something never occurred: {all:?}");
}
