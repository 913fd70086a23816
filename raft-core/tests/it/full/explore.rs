//! The explorations that take many states: `cargo xtask explore` goes further.

use std::ops::ControlFlow;

use raft_core::sim::explore::{Limits, Report, Settings, Situation, explore, suite};

use crate::simulation::explore::without_violation;

#[test]
fn every_exploration_of_the_suite_keeps_raft_s_promises() {
    let reports: Vec<Report> = suite().iter().map(|settings| without_violation(settings, 20_000)).collect();
    let most = |value: &dyn Fn(&Report) -> u64| reports.iter().map(value).max().unwrap_or(0);
    // If hardly anything happens in these explorations, they prove nothing.
    assert!(most(&|report| report.most_committed as u64) >= 3, "{reports:#?}");
    assert!(most(&|report| report.leaders as u64) >= 2, "{reports:#?}");
    assert!(most(&|report| report.situations.of(Situation::Truncated)) >= 10, "{reports:#?}");
    assert!(most(&|report| report.situations.of(Situation::Installed)) >= 5, "{reports:#?}");
    // One exploration that reaches a situation is enough here. `cargo xtask explore` goes further, and requires each
    // exploration to reach all the situations that it is meant for.
    for situation in Situation::ALL {
        assert!(most(&|report| report.situations.of(situation)) > 0, "never: {}", situation.words());
    }
    assert!(reports.iter().all(|report| report.cut > 0 && report.progress.depth > 5), "{reports:#?}");
}

/// An exploration reports the situations that it should have reached and has not. Otherwise one in which nothing
/// happens would count as one without violations.
#[test]
fn an_exploration_that_misses_what_it_is_for_says_so() {
    let missing = |settings: &Settings, limits| {
        let report = explore(settings, limits, |_| ControlFlow::Continue(())).expect("a possible start");
        report.situations.missing(settings).collect::<Vec<Situation>>()
    };
    let nowhere = Limits { states: 1, depth: 0 };
    let due: Vec<Situation> = suite().iter().flat_map(|settings| missing(settings, nowhere)).collect();
    assert!(Situation::ALL.iter().all(|situation| due.contains(situation)), "somewhere each is due, not only {due:?}");

    let far = Limits { states: 20_000, depth: u32::MAX };
    let of_suite = |name| suite().into_iter().find(|settings| settings.name.starts_with(name)).expect("there is one");
    let reads = of_suite("reads");
    assert_eq!(missing(&reads, far), []);
    assert_eq!(missing(&Settings { rounds: 0, ..reads }, far), [Situation::ReadServed], "no round to confirm it");
    let change = of_suite("two servers; the leader is replaced");
    assert_eq!(missing(&change, far), []);
    let shorter = Settings { log_length: 2, ..change };
    assert_eq!(missing(&shorter, far), [Situation::ChangeCompleted], "no room for its last entry");
}

/// This exploration is complete: within its bounds there are no other states.
#[test]
fn one_election_and_one_command_are_explored_to_the_end() {
    let settings = Settings { terms: 1, commands: 1, crashes: 0, ..Settings::plain("to the end", 3) };
    let report = without_violation(&settings, u64::MAX);
    assert!(report.complete && report.progress.frontier == 0, "{report:?}");
    assert!(report.progress.states > 10_000 && report.most_committed == 1, "{report:?}");
    let two = Settings { terms: 2, commands: 1, ..Settings::plain("two servers", 2) };
    assert!(without_violation(&two, u64::MAX).complete);
}
