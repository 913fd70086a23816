use raft_core::{Membership, NodeId};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const DAY: i64 = 86_400_000;
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// Node 1, in a world whose time the test moves. Errors of clocks are in milliseconds.
struct Node {
    estimate: Estimate,
    true_time: Duration,
    monotonic: Instant,
    /// Of the monotonic clock, in percent.
    speed: u32,
    error: i64,
}

impl Node {
    fn with_error(error: i64) -> Self {
        let true_time = Duration::from_hours(500_000);
        Node { estimate: Estimate::default(), true_time, monotonic: Instant::now(), speed: 100, error }
    }

    fn time_with(&self, error: i64) -> Duration {
        Duration::from_millis((self.true_time.as_millis() as u64).checked_add_signed(error).unwrap())
    }

    fn own(&self) -> Reading {
        Reading { time: self.time_with(self.error), at: self.monotonic }
    }

    fn wait(&mut self, time: Duration) {
        self.true_time += time;
        self.monotonic += time * self.speed / 100;
    }

    /// A round with nodes 2, 3 and so on, whose clocks have these errors. `None` does not answer.
    fn round(&self, others: &[Option<i64>]) -> Round {
        let voters = Membership::of_voters((1..=others.len() as u64 + 1).map(NodeId));
        let mut round = Round::new(NodeId(1), self.own(), &voters);
        for (id, error) in (2..).zip(others) {
            if let Some(error) = error {
                round.note(NodeId(id), self.time_with(*error), self.monotonic);
            }
        }
        round
    }

    fn hear(&mut self, others: &[Option<i64>]) -> Option<Standing> {
        let round = self.round(others);
        self.estimate.hear(&round, self.monotonic)
    }

    fn apply(&mut self, time: Duration) {
        self.estimate.applied(Reading { time: time.max(self.estimate.applied), at: self.monotonic });
    }

    fn stamp_error(&self) -> Option<i64> {
        let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap();
        Some(millis(self.estimate.stamp(self.own())?) - millis(self.true_time))
    }

    /// Leads for a minute, always with a command in progress. Returns the error of the last stamp.
    fn lead(&mut self, others: &[Option<i64>]) -> i64 {
        self.hear(others);
        for _ in 0..120 {
            self.wait(ROUND_INTERVAL);
            let stamp = self.estimate.stamp(self.own()).unwrap();
            self.hear(others);
            self.apply(stamp);
        }
        self.stamp_error().unwrap()
    }
}

#[test]
fn a_stamp_has_the_highest_time_that_a_majority_has_reached() {
    type Errors<'a> = &'a [Option<i64>];
    let cases: [(i64, Errors<'_>, Option<i64>); 12] = [
        (DAY, &[], Some(DAY)),
        (DAY, &[Some(0)], Some(0)),
        (DAY, &[Some(0), Some(-5)], Some(0)),
        (-DAY, &[Some(0), Some(5)], Some(0)),
        (0, &[Some(DAY), Some(-DAY)], Some(0)),
        (DAY, &[Some(0), None], Some(0)),
        (DAY, &[Some(DAY), Some(0), Some(0)], Some(0)),
        (DAY, &[Some(DAY), Some(0), Some(0), Some(0)], Some(0)),
        (DAY, &[Some(DAY), None, None, None], None),
        (0, &[None, None], None),
        // The node's own clock is taken while it is nearly right.
        (250, &[Some(0), Some(0)], Some(250)),
        (251, &[Some(0), Some(0)], Some(0)),
    ];
    for (own, others, stamp) in cases {
        let mut node = Node::with_error(own);
        node.hear(others);
        assert_eq!(node.stamp_error(), stamp, "{own} and {others:?}");
    }
}

#[test]
fn a_round_is_decided_when_the_missing_answers_do_not_matter() {
    let node = Node::with_error(0);
    let is_decided = |others: &[Option<i64>]| node.round(others).is_decided(node.monotonic);
    assert!(is_decided(&[]) && is_decided(&[Some(100), None]) && is_decided(&[Some(-DAY), Some(DAY)]));
    assert!(!is_decided(&[None, None]) && !is_decided(&[Some(-DAY), None]) && !is_decided(&[Some(DAY), None]));
}

#[test]
fn a_learners_clock_does_not_count() {
    let mut node = Node::with_error(DAY);
    let mut round = Round::new(NodeId(1), node.own(), &Membership::of_voters([NodeId(2)]));
    assert!(!round.has_majority());
    round.note(NodeId(2), node.true_time, node.monotonic);
    node.estimate.hear(&round, node.monotonic);
    assert_eq!(node.stamp_error(), Some(0));
}

#[test]
fn while_the_voters_change_a_majority_of_each_set_counts() {
    // The fields of a membership, in their order. Only the core makes a joint one.
    let nothing = std::collections::BTreeMap::<u64, u64>::new();
    let lists = ([1u64, 2, 3], [1u64, 4, 5], [0u64; 0], &nothing, &nothing);
    let members: Membership = rmp_serde::from_slice(&rmp_serde::to_vec(&lists).unwrap()).unwrap();
    let mut node = Node::with_error(DAY);
    let mut round = Round::new(NodeId(1), node.own(), &members);
    round.note(NodeId(2), node.time_with(DAY), node.monotonic);
    assert!(!round.has_majority());
    round.note(NodeId(4), node.true_time, node.monotonic);
    node.estimate.hear(&round, node.monotonic);
    assert_eq!(node.stamp_error(), Some(0));
}

#[test]
fn a_clock_is_wrong_only_if_a_majority_shows_that() {
    let standing = |own, others: &[Option<i64>]| Node::with_error(own).hear(others).unwrap();
    assert_eq!(standing(2000, &[Some(0), Some(0)]), Standing::Ahead(2 * SECOND));
    assert_eq!(standing(-2000, &[Some(0), Some(0)]), Standing::Behind(2 * SECOND));
    assert_eq!(standing(900, &[Some(0), Some(0)]), Standing::Right);
    assert_eq!(standing(0, &[Some(-DAY), None]), Standing::Right);
    assert_eq!(standing(0, &[Some(DAY), None]), Standing::Right);
}

#[test]
fn the_clocks_are_heard_again_after_a_while_and_after_a_suspension() {
    let mut node = Node::with_error(0);
    node.hear(&[Some(0), Some(0)]);
    node.wait(HEARING_LASTS + SECOND);
    assert_eq!(node.stamp_error(), None);
    node.hear(&[Some(0), Some(0)]);
    node.true_time += 60 * SECOND;
    assert_eq!(node.stamp_error(), None);
    node.hear(&[Some(0), Some(0)]);
    assert_eq!(node.stamp_error(), Some(0));
}

#[test]
fn a_clock_that_keeps_jumping_does_not_hold_up_the_stamps() {
    let mut node = Node::with_error(0);
    for _ in 0..2 {
        node.hear(&[Some(0), Some(0)]);
        node.error += DAY;
    }
    assert_eq!(node.stamp_error(), Some(0));
}

#[test]
fn slow_answers_do_not_set_the_time_back() {
    fn hear_slowly(node: &mut Node) {
        let (mut round, read) = (node.round(&[None, None]), node.true_time);
        node.wait(2 * SECOND);
        round.note(NodeId(2), read, node.monotonic);
        round.note(NodeId(3), read, node.monotonic);
        node.estimate.hear(&round, node.monotonic);
    }

    let mut node = Node::with_error(0);
    hear_slowly(&mut node);
    assert_eq!(node.stamp_error(), None);
    node.hear(&[Some(0), Some(0)]);
    hear_slowly(&mut node);
    assert_eq!(node.stamp_error(), Some(0));
}

#[test]
fn a_clock_that_is_behind_does_not_slow_the_time_while_a_voter_is_down() {
    let mut node = Node::with_error(0);
    node.hear(&[Some(-DAY), Some(0)]);
    assert_eq!(node.lead(&[Some(-DAY), None]), 0);
}

#[test]
fn a_time_that_was_never_stamped_is_forgotten_when_the_clocks_are_set_right() {
    let mut node = Node::with_error(0);
    node.apply(node.true_time);
    node.hear(&[Some(DAY), Some(DAY)]);
    node.hear(&[Some(0), None]);
    assert_eq!(node.stamp_error(), Some(0));
}

#[test]
fn a_fast_monotonic_clock_does_not_move_the_time() {
    for others in [[Some(0), Some(0)], [Some(0), None]] {
        let mut node = Node { speed: 108, ..Node::with_error(DAY) };
        assert_eq!(node.lead(&others), 0);
        // The node is cut off for a while.
        node.wait(60 * SECOND);
        assert_eq!(node.lead(&others), 0);
    }
}

#[test]
fn a_time_that_is_ahead_goes_on_slowly() {
    let mut node = Node::with_error(0);
    node.apply(node.time_with(DAY));
    assert_eq!(node.lead(&[Some(0), Some(0)]), DAY - 600);
    node.wait(SECOND);
    assert_eq!(node.estimate.unrecorded(node.monotonic), Duration::from_millis(990));
}

#[test]
fn the_time_goes_on_when_all_clocks_are_set_back() {
    let mut node = Node::with_error(0);
    assert_eq!(node.lead(&[Some(0), Some(0)]), 0);
    node.wait(SECOND);
    assert_eq!(node.estimate.unrecorded(node.monotonic), Duration::ZERO);
    node.error = -DAY;
    assert_eq!(node.lead(&[Some(-DAY), Some(-DAY)]), -610);
}
