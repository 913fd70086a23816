//! Rare situations in the swarm, and violations that its checks must notice. Both take many seeds.

use std::time::Duration;

use raft_core::sim::swarm::mix::{Fault, Mix};
use raft_core::sim::swarm::sometimes::{DiskSituation, Situation};
use raft_core::sim::swarm::{self, Report};
use raft_core::{Config, Lease};

use crate::simulation::swarm::{run, run_first, seeds};

/// With far fewer, some situations do not occur.
const SEEDS: u64 = 100;

#[test]
fn every_situation_occurs() {
    let tally = run_first(SEEDS);
    let missing: Vec<_> = tally.missing().map(Situation::words).collect();
    assert!(missing.is_empty(), "never occurred: {missing:?}\n{tally}");
}

/// The seeds in which logs lose their ends and disks are reverted are too rare for `every_situation_occurs`.
#[test]
fn lost_log_ends_and_reverted_disks_are_survived() {
    let seeds = (0..).filter(|seed| matches!(seed % 11, 6 | 8) && Mix::of(*seed).has(Fault::DiskLoss));
    let reports: Vec<Report> = seeds.take(40).map(|seed| run(seed).unwrap_or_else(|why| panic!("{why}"))).collect();
    for situation in DiskSituation::ALL {
        assert!(reports.iter().any(|report| report.counts.of_disk(*situation) > 0), "never: {}", situation.words());
    }
}

/// The seeds in which servers delete their logs and return are too rare for `every_situation_occurs`.
#[test]
fn servers_that_return_without_their_logs_are_survived() {
    let count = seeds(SEEDS) / 2;
    let seeds = (0..).filter(|seed| matches!(seed % 11, 1 | 5 | 9) && Mix::of(*seed).changes.is_some());
    let reports: Vec<Report> =
        seeds.take(count as usize).map(|seed| run(seed).unwrap_or_else(|why| panic!("{why}"))).collect();
    for situation in [Situation::Vacated, Situation::MemberVacated, Situation::VacatedAgain] {
        assert!(reports.iter().any(|report| report.counts.of(situation) > 0), "never: {}", situation.words());
    }
}

/// The checks notice a disk that has been set back to an older state.
///
/// A server that forgets its votes and acknowledged entries breaks Raft, whatever the others do. Only violations of
/// Raft's guarantees count here. Such a server also reports anomalies, and one whose log was compacted (here none is)
/// cannot even start.
#[test]
fn a_disk_that_goes_back_in_time_is_seen() {
    const PROMISES: [&str; 5] = [
        "which is durable on",
        "leader completeness: ",
        "election safety: ",
        "log matching: ",
        "state machine safety: ",
    ];
    let failure = |seed: u64| {
        let mix = Mix { servers: 3, faults: vec![Fault::Rollback, Fault::Partition], ..Mix::of(seed) };
        let mix = Mix { clock_rates: vec![1000; 3], priorities: vec![0; 3], changes: None, compaction: None, ..mix };
        swarm::run_mix(seed, mix, None).failure
    };
    let failures: Vec<String> = (0..100).filter_map(failure).collect();
    let caught = failures.iter().filter(|failure| PROMISES.iter().any(|promise| failure.contains(promise))).count();
    assert!(caught > 25, "seen in {caught} of 100 seeds: {failures:#?}");
    let several = PROMISES.iter().filter(|promise| failures.iter().any(|failure| failure.contains(**promise))).count();
    assert!(several > 2, "seen by {several} of the checks: {failures:#?}");
}

/// The checks notice stale lease reads if the clocks differ by more than the margin.
#[test]
fn a_clock_that_is_slower_than_the_margin_allows_is_seen() {
    let stale = |seed: &u64, drift_per_mille| {
        let mix = Mix::of(*seed);
        let config = Config {
            check_quorum: true,
            pre_vote: true,
            lease: Some(Lease { drift_per_mille }),
            election_timeout: Duration::from_secs(1),
            heartbeat_interval: Duration::from_millis(125),
            ..mix.config
        };
        let mix = Mix {
            servers: 3,
            config,
            faults: vec![Fault::Partition],
            // Between two faults there is time to hand the leadership to the server with the slow clock.
            fault_interval: Duration::from_secs(5),
            clock_rates: vec![400, 1000, 1000],
            // The server with the slow clock should lead.
            priorities: vec![1, 0, 0],
            changes: None,
            think: Duration::from_millis(20),
            keys: 1,
            ..mix
        };
        swarm::run_mix(*seed, mix, None).failure.is_some_and(|failure| failure.contains("not linearizable"))
    };
    assert!((0..12).any(|seed| stale(&seed, 0)), "clocks that differ by more than half, and no margin");
    assert!(!(0..4).any(|seed| stale(&seed, 601)), "the same clocks, with a margin for them");
}
