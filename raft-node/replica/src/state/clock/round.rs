//! One round in which a node asks the voters for their clocks, and what the answers prove. No I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_core::{Membership, NodeId};

/// Clocks that differ by no more than this count as equal.
pub(crate) const TOLERANCE: Duration = Duration::from_millis(250);

/// A time since the Unix epoch, and the moment at which it held.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) time: Duration,
    pub(crate) at: Instant,
}

impl Reading {
    /// The time at a later moment. It goes on by the monotonic clock, which does not jump when a clock is set.
    pub(crate) fn carried_to(self, now: Instant) -> Duration {
        self.time.saturating_add(now.saturating_duration_since(self.at))
    }
}

/// A voter's clock, as its answer has arrived.
#[derive(Clone, Copy)]
struct Answer {
    clock: Reading,
    /// How long the voter has taken to answer. Its clock may have gone on by that much before the answer arrived.
    delay: Duration,
}

/// Limits of the majority's time, which is the highest time that the clocks of a majority of the voters have reached.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    /// What the answers prove.
    pub(super) earliest: Duration,
    /// If each clock was read at the beginning of its answer's delay.
    pub(super) latest: Duration,
    /// If, in addition, the clocks that were not heard are the highest.
    pub(super) latest_possible: Duration,
}

pub(crate) struct Round {
    /// This node's clock at the beginning.
    pub(super) own: Reading,
    /// The voters. While they change there are two sets, and a majority of each counts.
    electorates: Vec<Vec<NodeId>>,
    answers: BTreeMap<NodeId, Answer>,
}

impl Round {
    /// Begins a round of the node `id`, whose clock shows `own`.
    pub(crate) fn new(id: NodeId, own: Reading, members: &Membership) -> Self {
        let sets = [members.voters(), members.outgoing()];
        Round {
            own,
            electorates: sets.into_iter().filter(|set| !set.is_empty()).map(<[NodeId]>::to_vec).collect(),
            answers: [(id, Answer { clock: own, delay: Duration::ZERO })].into(),
        }
    }

    /// Notes an answer that has `arrived`, with the `time` of the voter's clock.
    pub(crate) fn note(&mut self, voter: NodeId, time: Duration, arrived: Instant) {
        let delay = arrived.saturating_duration_since(self.own.at);
        self.answers.insert(voter, Answer { clock: Reading { time, at: arrived }, delay });
    }

    pub(crate) fn has_majority(&self) -> bool {
        self.reached(|answer| answer.clock.time, None).is_some()
    }

    /// Whether further answers could hardly change the majority's time.
    pub(crate) fn is_decided(&self, now: Instant) -> bool {
        let reached = |unheard| self.reached(|answer| answer.clock.carried_to(now), unheard);
        match (reached(None), reached(Some(Duration::MAX))) {
            (Some(proven), Some(possible)) => possible.saturating_sub(proven) <= TOLERANCE,
            _ => false,
        }
    }

    /// `None` until a majority has answered.
    pub(super) fn bounds(&self, now: Instant) -> Option<Bounds> {
        let latest = |answer: &Answer| answer.clock.carried_to(now).saturating_add(answer.delay);
        Some(Bounds {
            earliest: self.reached(|answer| answer.clock.carried_to(now), None)?,
            latest: self.reached(latest, None)?,
            latest_possible: self.reached(latest, Some(Duration::MAX))?,
        })
    }

    /// The highest time that a majority has reached, if voters without an answer have the time `unheard`.
    fn reached(&self, time: impl Fn(&Answer) -> Duration, unheard: Option<Duration>) -> Option<Duration> {
        let of_majority = |voters: &Vec<NodeId>| {
            let mut times: Vec<_> = voters.iter().map(|id| self.answers.get(id).map(&time).or(unheard)).collect();
            times.sort_unstable();
            times[(voters.len() - 1) / 2]
        };
        self.electorates.iter().map(of_majority).min().flatten()
    }
}
