//! Tries every order of events on small clusters, up to a number of states: `cargo xtask explore` goes further.

use std::ops::ControlFlow;

use raft_core::sim::explore::{Limits, Report, Settings, explore, suite};
use raft_core::{Role, Status, Term};

fn run(settings: &Settings, states: u64) -> Report {
    let limits = Limits { states, depth: u32::MAX };
    explore(settings, limits, |_| ControlFlow::Continue(())).expect("a possible start")
}

pub(crate) fn without_violation(settings: &Settings, states: u64) -> Report {
    let report = run(settings, states);
    if let Some(violation) = &report.violation {
        panic!("{}: {}\n{}", settings.name, violation.what, violation.script.join("\n"));
    }
    report
}

#[test]
fn the_first_states_of_every_exploration_have_no_violation() {
    for settings in suite() {
        without_violation(&settings, 1000);
    }
}

#[test]
fn an_exploration_is_the_same_every_time() {
    let settings = Settings { led: true, ..Settings::plain("twice", 3) };
    let (first, second) = (run(&settings, 10_000), run(&settings, 10_000));
    assert_eq!(format!("{first:?}"), format!("{second:?}"));
}

fn two_leaders(statuses: &[Status]) -> bool {
    statuses.iter().filter(|status| status.role == Role::Leader).count() == 2
}

/// The script that is reported is a run that happened, and the shortest one.
///
/// An election takes five steps. Both together take nine, because one sync of the second candidate also covers its vote
/// for the first one.
#[test]
fn the_shortest_way_to_a_situation_is_told() {
    let settings = Settings { wanted: Some(two_leaders), crashes: 0, ..Settings::plain("two leaders", 3) };
    let found = run(&settings, u64::MAX).violation.expect("an old leader that does not know of the new one");
    let story = found.script.join("\n");
    assert_eq!(found.depth, 9, "{story}");
    let elected: Vec<&str> =
        found.script.iter().map(|line| line.trim()).filter(|l| l.starts_with("BecameLeader")).collect();
    assert_eq!(elected.len(), 2, "{story}");
    assert!(
        story.contains("RequestVoteReply for t1: true") && story.contains("RequestVoteReply for t2: true"),
        "{story}"
    );

    let never = Settings { wanted: Some(|all| all.iter().any(|s| s.current_term > Term(2))), ..settings };
    assert_eq!(run(&never, 20_000).violation, None, "the bound on terms holds");
}

#[test]
fn an_impossible_start_is_refused() {
    let explore = |start: &[&[u64]]| {
        let start = start.iter().map(|log| log.to_vec()).collect();
        let settings = Settings { start, ..Settings::plain("impossible", 3) };
        explore(&settings, Limits { states: 10, depth: 1 }, |_| ControlFlow::Continue(()))
    };
    assert!(explore(&[&[2, 1]]).is_err(), "terms never fall");
    let problem = explore(&[&[1, 3], &[2, 3]]).expect_err("one entry, two pasts");
    assert!(problem.starts_with("log matching"), "{problem}");
    assert!(explore(&[&[1, 3], &[2]]).is_ok());
}
