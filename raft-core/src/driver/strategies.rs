//! Measures how long commands take from their arrival to their commit, and picks the strategy that makes them quickest.

use std::collections::VecDeque;

use super::rivals::Rivals;
use crate::raft::Raft;
use crate::types::{Instant, LogIndex};

/// Most batches whose latency is measured at the same time.
const MOST_UNDER_WAY: usize = 64;

/// A leader's choice that depends on what is scarce.
#[derive(Debug, Default)]
pub(super) struct Strategies {
    under_way: VecDeque<Batch>,
    /// The second strategy lets commands wait whenever a batch is being committed, even if the clients do not come back.
    waiting: Rivals,
}

/// A batch whose latency is measured.
#[derive(Debug)]
struct Batch {
    end: LogIndex,
    /// Average arrival time of its commands.
    came: Instant,
    /// Whether it used the second strategy.
    waited: bool,
}

impl Strategies {
    /// Whether commands wait whenever a batch is being committed.
    pub(super) fn always_waits(&self) -> bool {
        self.waiting.takes_second()
    }

    /// Takes note of the batch that was just proposed: its commands are the last in the log, and `came` at that time on
    /// average.
    pub(super) fn are_under_way(&mut self, came: Instant, core: &Raft) {
        let waited = self.waiting.takes_second();
        if !core.config().batch_delay.is_zero() && self.waiting.goes() && self.under_way.len() < MOST_UNDER_WAY {
            self.under_way.push_back(Batch { end: core.last_index(), came, waited });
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
        if let Some(Batch { waited, .. }) = newest {
            self.waiting.took(waited, took / batches);
        }
    }

    /// The leadership is over: what becomes of its batches tells nothing.
    pub(super) fn forget_batches(&mut self) {
        self.under_way.clear();
    }
}
