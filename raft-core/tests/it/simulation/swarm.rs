//! Simulated clusters under random mixes of faults, with a few seeds: `cargo xtask sim` runs thousands.

use std::fmt::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use raft_core::sim::swarm::mix::{Mix, Quality};
use raft_core::sim::swarm::sometimes::Tally;
use raft_core::sim::swarm::watch::Story;
use raft_core::sim::swarm::{self, Report};
use raft_core::{Config, NodeId};

/// Seeds that once failed, nearly all because of a bug in the simulator.
///
/// The simulator draws its random numbers in another order now. So these seeds lead to other runs, and prove as much as
/// any others. Bugs of Raft itself that a seed has found have a test by hand or a mutant.
const REGRESSIONS: [u64; 19] = [
    // The simulator ran two jobs of a state machine in the wrong order. No other test covers it, but every seed
    // compares all replicas.
    670, 968, //
    // Clients paused beyond the end of all faults, and left the cluster no time to go to sleep. No other test covers
    // it.
    35205,
    // A server that keeps its log, because it does not know the membership yet, was asked again and again to compact
    // it. No other test covers it.
    400_231,
    // Leadership moved after the last command, without no-ops. The old leader knew of one more committed entry, and the
    // simulator waited in vain for the others to learn of it. No other test covers it.
    11_599,
    // A leader that had joined by a snapshot from before the first membership change was to send that snapshot on. The
    // simulator had kept its state, but not its membership. A unit test covers it, too.
    1_067_654,
    // On a network that reorders messages, a leader answered each rejection with a full window of appends, nearly all
    // of them in vain: ten million events in a minute. The script `overtaken_appends` shows it by hand.
    1_053_323,
    // A server that came back got messages of several terms at once. Its answer to the first leader waited for a write
    // that also truncated the log, and then acknowledged entries that were no longer on the disk. A test in
    // `durability.rs` covers it, too.
    1_076_307,
    // A server whose log was needed restarted, and knew of no committed entry. So it could not prove that it had
    // replaced a member, and the other server, whose log ended before that change, ignored it for ever. A test in
    // `memberships.rs` covers the rule.
    2_007_336,
    // A leadership transfer lasted longer than the driver held commands back for it. The driver then tried to propose
    // them again and again, while virtual time stood still.
    7_101_504,
    // A preferred server had been handed the leadership in vain, and had to wait for the next attempt. Until then the
    // leader stayed awake for it, and so did the group.
    285, 4_657,
    // A learner had an uncommitted entry of a new leader: had that been lost for good, nobody could have been elected.
    // The script `promotion_interrupted` shows it by hand.
    240, 599, 1_135,
    // The checker took the refusal of an old leader's heartbeat for a promise that must outlast a crash.
    874,
    // A leader dropped its cached entries. That lowered its estimate of what a throttled follower lacks, and so ended the
    // throttle, but it did not ask for another output. No other test covers it.
    1_885,
    // A repair took a leader for deposed, since an earlier one had named a higher index for the same membership: that of
    // its snapshot. A unit test in `raft-node` covers the rule.
    8_109,
    // The checker forgot that a server had been reverted when it was replaced, while its last answer was on its way.
    8_379,
];

/// Number of seeds: half of `RAFT_TEST_SEEDS`, or else `usual`.
pub(crate) fn seeds(usual: u64) -> u64 {
    super::seeds_from_environment().map_or(usual, |seeds| seeds.div_ceil(2))
}

pub(crate) fn run(seed: u64) -> Result<Report, String> {
    let replay = format!("replay: cargo xtask sim --seed {seed} --trace");
    match catch_unwind(AssertUnwindSafe(|| swarm::run(seed, None))) {
        Ok(Report { failure: Some(failure), .. }) => Err(format!("seed {seed}: {failure}\n    {replay}")),
        Ok(report) => Ok(report),
        Err(_) => Err(format!("seed {seed} panicked\n    {replay}")),
    }
}

/// Runs the first `seeds` seeds, none of which may fail. Returns the situations that occurred.
pub(crate) fn run_first(seeds: u64) -> Tally {
    let mut tally = Tally::default();
    let mut failures = Vec::new();
    let mut undecided = 0;
    for seed in 0..seeds {
        match run(seed) {
            Ok(report) => {
                tally.add(&report.counts);
                undecided += report.unknown;
            }
            Err(failure) => failures.push(failure),
        }
    }
    assert!(failures.is_empty(), "{} of {seeds} seeds failed:\n{}", failures.len(), failures.join("\n"));
    assert!(undecided <= 1, "{undecided} histories are undecided");
    tally
}

#[test]
fn a_few_seeds() {
    run_first(seeds(20));
}

#[test]
fn seeds_that_once_failed() {
    let failures: Vec<_> = REGRESSIONS.into_iter().filter_map(|seed| run(seed).err()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Syncing a vote takes about an election timeout here. Candidates must not interrupt one another for ever.
#[test]
fn elections_succeed_although_disks_are_as_slow_as_the_election_timeout() {
    for seed in 0..3 {
        let mix = Mix::of(seed);
        let config = Config {
            election_timeout: Duration::from_millis(400),
            heartbeat_interval: Duration::from_millis(100),
            max_write_stall: Some(Duration::from_secs(3)),
            ..Config::new(NodeId(1), 0)
        };
        let mix = Mix {
            servers: 3,
            config: Config { seed, ..config },
            fault_interval: Duration::from_secs(1000),
            links: Quality::GOOD,
            sync: (Duration::from_millis(350), Duration::from_millis(600)),
            sync_hiccups: 0,
            clock_rates: vec![1000; 3],
            priorities: vec![0; 3],
            changes: None,
            naps: None,
            clients: 4,
            patience: Duration::from_secs(3),
            ..mix
        };
        let report = swarm::run_mix(seed, mix, None);
        assert_eq!(report.failure, None, "seed {seed}");
        assert!(report.completed > 60, "seed {seed}: {} operations in a minute", report.completed);
    }
}

/// Everything that happens in the run of a seed, as text, and its report.
fn story(seed: u64) -> (String, Report) {
    let mut story = String::new();
    let mut watch = Story(|line: std::fmt::Arguments<'_>| {
        writeln!(story, "{line}").expect("a String takes everything");
    });
    let report = swarm::run(seed, Some(&mut watch));
    (story, report)
}

/// A failure can be repeated only if a run is a function of its seed.
#[test]
fn the_same_seed_tells_the_same_story_byte_for_byte() {
    let (first, report) = story(5);
    let (second, again) = story(5);
    assert!(first.len() > 100_000, "a minute of a cluster's life is a long story");
    assert!(first == second, "two runs of one seed differ");
    assert_eq!(report, again);
    assert_eq!(report.fingerprint, swarm::run(5, None).fingerprint, "being watched changes nothing");
    assert_ne!(report.fingerprint, swarm::run(6, None).fingerprint);
}
