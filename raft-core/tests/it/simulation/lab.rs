//! The tests of MIT's labs 2A to 2D, 3A and 3B, each with 2 seeds, or `RAFT_TEST_SEEDS`. Where leaders may append a
//! no-op (2D, 3A and 3B), there are twice as many: half of them with no-ops, half without.

use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_core::sim::lab::{self, Variant};

fn seeds() -> u64 {
    super::seeds_from_environment().unwrap_or(2)
}

pub(crate) fn run(name: &str, seeds: u64) {
    let test = lab::find(name).expect("the test is in the list");
    let runs = if test.allows_no_ops() { 2 * seeds } else { seeds };
    let (mut failures, mut installed, mut undecided) = (Vec::new(), 0, 0);
    for seed in 0..runs {
        let failure = match catch_unwind(AssertUnwindSafe(|| lab::run(test, seed, None))) {
            Ok(report) => {
                installed += report.installed;
                undecided += report.undecided;
                report.failure
            }
            Err(_) => Some("panicked".into()),
        };
        if let Some(failure) = failure {
            failures.push(format!("{failure}\n    replay: cargo xtask sim --test {name} --seed {seed} --trace"));
        }
    }
    assert!(failures.is_empty(), "{} of {runs} seeds failed:\n{}", failures.len(), failures.join("\n"));
    eprintln!("{name}: {installed} snapshots installed, {undecided} histories undecided");
    // An undecided history proves nothing.
    assert!(undecided <= runs / 50, "{undecided} histories are undecided");
    // With fewer, the logs stayed short, and the test proves little about snapshots.
    assert!(!name.contains("install") || installed >= runs, "{installed} snapshots were installed");
}

/// Declares a test for each lab test, with this number of seeds.
macro_rules! lab_tests {
    ($seeds:expr) => {
        lab_tests!(
            $seeds;
            lab_2a_initial_election,
            lab_2a_reelection,
            lab_2a_many_elections,
            lab_2b_basic_agree,
            lab_2b_rpc_bytes,
            lab_2b_follower_failure,
            lab_2b_leader_failure,
            lab_2b_fail_agree,
            lab_2b_fail_no_agree,
            lab_2b_concurrent_starts,
            lab_2b_rejoin,
            lab_2b_backup,
            lab_2b_count,
            lab_2c_persist1,
            lab_2c_persist2,
            lab_2c_persist3,
            lab_2c_figure8,
            lab_2c_unreliable_agree,
            lab_2c_figure8_unreliable,
            lab_2c_reliable_churn,
            lab_2c_unreliable_churn,
            lab_2d_snapshot_basic,
            lab_2d_snapshot_install,
            lab_2d_snapshot_install_unreliable,
            lab_2d_snapshot_install_crash,
            lab_2d_snapshot_install_unreliable_crash,
            lab_2d_snapshot_all_crash,
            lab_2d_snapshot_init,
            lab_3a_basic,
            lab_3a_speed,
            lab_3a_concurrent,
            lab_3a_unreliable,
            lab_3a_unreliable_one_key,
            lab_3a_one_partition,
            lab_3a_partitions_one_client,
            lab_3a_partitions_many_clients,
            lab_3a_persist_one_client,
            lab_3a_persist_many_clients,
            lab_3a_persist_unreliable,
            lab_3a_persist_partition,
            lab_3a_persist_partition_unreliable,
            lab_3a_persist_partition_unreliable_linearizable,
            lab_3b_snapshot_rpc,
            lab_3b_snapshot_size,
            lab_3b_speed,
            lab_3b_recover_one_client,
            lab_3b_recover_many_clients,
            lab_3b_unreliable,
            lab_3b_unreliable_recover,
            lab_3b_unreliable_recover_partition,
            lab_3b_unreliable_recover_partition_linearizable,
        );
    };
    ($seeds:expr; $($name:ident,)*) => {
        $(
            #[test]
            fn $name() {
                crate::simulation::lab::run(stringify!($name), $seeds);
            }
        )*

        #[test]
        fn every_lab_test_is_run() {
            let here = [$(stringify!($name)),*];
            let there: Vec<_> = raft_core::sim::lab::TESTS.iter().map(|test| test.name).collect();
            assert_eq!(here[..], there[..]);
        }
    };
}
pub(crate) use lab_tests;

lab_tests!(seeds());

#[test]
fn half_of_the_seeds_have_no_ops() {
    for seeds in [seeds(), 20] {
        assert_eq!((0..2 * seeds).filter(|seed| Variant::of(*seed).no_op).count() as u64, seeds);
    }
}

/// A failure can be repeated only if a run is a function of its seed.
#[test]
fn the_same_seed_makes_the_same_run() {
    let test = lab::find("lab_2c_unreliable_churn").expect("the test is in the list");
    let (a, b, c) = (lab::run(test, 5, None), lab::run(test, 5, None), lab::run(test, 6, None));
    assert_eq!(a.figures, b.figures);
    assert_ne!(a.figures, c.figures);
}
