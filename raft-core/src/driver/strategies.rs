//! Measures how long commands take from their arrival to their commit, and picks the strategies that make them quickest.

use std::collections::VecDeque;

use super::rivals::Rivals;
use super::trials::Trials;
use crate::raft::Raft;
use crate::types::{Instant, LogIndex};

/// Most batches whose latency is measured at the same time.
const MOST_UNDER_WAY: usize = 64;

/// The two choices of a leader that depend on what is scarce.
///
/// While one of them tries its slower strategy, the other one stands still: it would take that for a change of the load.
#[derive(Debug, Default)]
pub(super) struct Strategies {
    under_way: VecDeque<Batch>,
    /// The second strategy lets commands wait whenever a batch is being committed, even if the clients do not come back.
    waiting: Rivals,
    thrift: Trials,
}

/// A batch whose latency is measured.
#[derive(Debug)]
struct Batch {
    end: LogIndex,
    /// Average arrival time of its commands.
    came: Instant,
    /// Whether it always waited, and whether it was thrifty; `None` if it tells nothing about that choice.
    waited: Option<bool>,
    thrifty: Option<bool>,
}

impl Strategies {
    /// Whether commands wait whenever a batch is being committed.
    pub(super) fn always_waits(&self) -> bool {
        self.waiting.takes_second()
    }

    /// Whether thrift is to be suspended, because it is only wanted where it is quicker.
    pub(super) fn suspends_thrift(&self, core: &Raft) -> bool {
        let is_thrifty = if self.waiting.is_trying() { self.thrift.pays() } else { self.thrift.is_thrifty() };
        measures_thrift(core) && !is_thrifty
    }

    /// Takes note of the batch that was just proposed: its commands are the last in the log, and `came` at that time on
    /// average.
    pub(super) fn are_under_way(&mut self, came: Instant, core: &Raft) {
        let for_thrift = measures_thrift(core) && !self.waiting.is_trying();
        let for_waiting = !(core.config().batch_delay.is_zero() || for_thrift && self.thrift.is_comparing());
        let waits = self.waiting.takes_second();
        let waited = (for_waiting && self.waiting.goes()).then_some(waits);
        let thrifty = if for_thrift { self.thrift.goes() } else { None };
        if (waited.is_some() || thrifty.is_some()) && self.under_way.len() < MOST_UNDER_WAY {
            self.under_way.push_back(Batch { end: core.last_index(), came, waited, thrifty });
        }
    }

    /// Measures how long commands took. Batches that are committed together count as one: they may all have waited for
    /// the same moment.
    pub(super) fn are_committed(&mut self, now: Instant, committed: LogIndex) {
        let (mut took, mut batches, mut newest) = (0, 0, None);
        while let Some(batch) = self.under_way.pop_front_if(|batch| batch.end <= committed) {
            took += now.0.saturating_sub(batch.came.0);
            batches += 1;
            newest = Some(batch);
        }
        let Some(Batch { waited, thrifty, .. }) = newest else { return };
        if let Some(waited) = waited {
            self.waiting.took(waited, took / batches);
        }
        if let Some(thrifty) = thrifty {
            self.thrift.took(thrifty, took / batches);
        }
    }

    /// The leadership is over: what becomes of its batches tells nothing, and the next one may have other
    /// followers.
    pub(super) fn forget_batches(&mut self) {
        self.under_way.clear();
        self.thrift = Trials::default();
    }
}

fn measures_thrift(core: &Raft) -> bool {
    core.config().thrift.is_some_and(|thrift| thrift.only_if_quicker)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{Config, Membership, NodeId, Recovered, Thrift};

    fn core() -> Raft {
        let (batch_delay, thrift) = (Duration::from_millis(1), Some(Thrift::default()));
        let config = Config { batch_delay, thrift, ..Config::new(NodeId(1), 0) };
        Raft::new(config, Recovered::fresh(Membership::of_voters([NodeId(1)])), Instant(0)).unwrap()
    }

    #[test]
    fn the_next_leadership_finds_out_anew_whether_thrift_pays() {
        let (core, mut strategies) = (core(), Strategies::default());
        for _ in 0..1000 {
            let nanos = if strategies.suspends_thrift(&core) { 1_000_000 } else { 700_000 };
            strategies.are_under_way(Instant(0), &core);
            strategies.are_committed(Instant(nanos), core.last_index());
        }
        assert!(strategies.thrift.pays());
        strategies.forget_batches();
        assert!(strategies.suspends_thrift(&core));
    }

    #[test]
    fn the_trials_of_one_choice_do_not_mislead_the_other() {
        const BATCHES: u32 = 50_000;
        let core = core();
        // Both second strategies are slower, each in turn by much.
        for (for_waiting, for_thrift) in [(50, 500), (500, 50)] {
            let (mut strategies, mut slow) = (Strategies::default(), 0);
            for _ in 0..BATCHES {
                let (waits, is_thrifty) = (strategies.always_waits(), !strategies.suspends_thrift(&core));
                slow += u32::from(waits || is_thrifty);
                strategies.are_under_way(Instant(0), &core);
                let micros = 1000 + u64::from(waits) * for_waiting + u64::from(is_thrifty) * for_thrift;
                strategies.are_committed(Instant(micros * 1000), core.last_index());
            }
            assert!(slow < BATCHES / 25, "{slow} batches took a slower way");
        }
    }
}
