//! What the leader may let history write, so that no disk fills up.
//!
//! A short command can write much, because history keeps each value that is replaced or deleted. So a command reserves
//! its [`Cost`] until it is applied. From then on the store counts what it has written, until all disks that matter
//! have been measured again.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::kv::history::{Cost, MAX_LEASE_BYTES, Progress};

/// Updates that are remembered. A node that is further behind counts as if it were at the oldest.
const SAMPLES: usize = 256;

/// A node's disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreeSpace {
    pub free: u64,
    /// The part of that which neither the log nor a compaction needs.
    pub spare: u64,
    /// Whether the store has written out nearly all that it had in memory.
    pub is_flushed: bool,
}

/// What a node tells the others, in postcard. Later versions may append fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    /// The last entry that it had applied before it measured its disk.
    pub(super) applied: u64,
    pub(super) disk: FreeSpace,
}

/// What a command needs space for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It stores values, and must leave the space that is kept for the ends of leases.
    Store,
    /// It only deletes keys.
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shortage {
    /// It ends when the commands in progress have been applied, and the disks measured.
    Passing,
    Lasting,
}

/// Each figure is that of the worst disk that matters.
#[derive(Clone, Copy, Debug)]
struct Limit {
    disk: FreeSpace,
    /// The [`Progress::written`] that the figures include, and the one up to which the spare bytes reach.
    measured_at: u64,
    ceiling: u64,
}

#[derive(Debug, Default)]
struct State {
    /// [`Progress::index`] and [`Progress::written`] at each update, the oldest first.
    samples: VecDeque<(u64, u64)>,
    limit: Option<Limit>,
    /// Of the commands in progress: all bytes, and those that they add to leases.
    reserved: u64,
    leased: u64,
}

#[derive(Debug)]
pub(super) struct Space {
    state: Mutex<State>,
    progress: watch::Receiver<Progress>,
}

/// Must be kept until the command has been applied, or has failed.
#[derive(Debug)]
pub(super) struct Reservation {
    space: Arc<Space>,
    cost: Cost,
}

/// What is added to a lease needs space once more, for the end of that lease.
fn bytes_of(cost: Cost) -> u64 {
    cost.written + cost.leased
}

impl Space {
    pub(super) fn new(progress: watch::Receiver<Progress>) -> Arc<Space> {
        Arc::new(Space { state: Mutex::default(), progress })
    }

    /// Takes this node's disk, as measured after `before`, and the reports of the other voters. Of those, so many may
    /// run out of space.
    pub(super) fn update(&self, before: Progress, own: FreeSpace, others: &[Report], expendable: usize) {
        let state = &mut *self.state.lock();
        if state.samples.len() == SAMPLES {
            state.samples.pop_front();
        }
        state.samples.push_back((before.index, before.written));
        let limit_of = |&Report { applied, disk }: &Report| {
            let later = state.samples.partition_point(|(index, _)| *index <= applied);
            let (_, measured_at) = state.samples[later.saturating_sub(1)];
            Limit { disk, measured_at, ceiling: measured_at.saturating_add(disk.spare) }
        };
        let mut others: Vec<_> = others.iter().map(limit_of).collect();
        others.sort_unstable_by_key(|limit| Reverse(limit.ceiling));
        others.truncate(others.len().saturating_sub(expendable));
        let own = limit_of(&Report { applied: before.index, disk: own });
        state.limit = Some(others.into_iter().fold(own, |a, b| Limit {
            disk: FreeSpace {
                free: a.disk.free.min(b.disk.free),
                spare: a.disk.spare.min(b.disk.spare),
                is_flushed: a.disk.is_flushed && b.disk.is_flushed,
            },
            measured_at: a.measured_at.min(b.measured_at),
            ceiling: a.ceiling.min(b.ceiling),
        }));
    }

    /// Reserves a cost that may be far too high, if there is plenty of space. Half stays for costs that were measured.
    pub(super) fn reserve_worst(self: &Arc<Self>, cost: Cost) -> Option<Reservation> {
        let mut state = self.state.lock();
        let Progress { written, lease_reserve, .. } = *self.progress.borrow();
        let needed = written + lease_reserve + 2 * (state.reserved + bytes_of(cost));
        let fits = bytes_of(cost) == 0 || state.limit.is_some_and(|limit| needed <= limit.ceiling);
        (fits && state.leaves_leases_small(cost)).then(|| self.take(&mut state, cost))
    }

    pub(super) fn reserve(self: &Arc<Self>, cost: Cost, purpose: Purpose) -> Result<Reservation, Shortage> {
        let mut state = self.state.lock();
        if bytes_of(cost) == 0 {
            return Ok(self.take(&mut state, cost));
        }
        // With the lock: a command is counted here before its reservation ends.
        let Progress { written, lease_reserve, revision, compacted, .. } = *self.progress.borrow();
        let Some(Limit { disk, measured_at, ceiling }) = state.limit else { return Err(Shortage::Passing) };
        let needed = bytes_of(cost) + if purpose == Purpose::Store { lease_reserve } else { 0 };
        if written + state.reserved + needed <= ceiling && state.leaves_leases_small(cost) {
            return Ok(self.take(&mut state, cost));
        }
        if needed <= disk.spare {
            return Err(Shortage::Passing);
        }
        // Without spare bytes deletes go one by one, each after a compaction. Otherwise nothing could ever be freed.
        if purpose == Purpose::Store || revision > compacted || needed > disk.free / 4 {
            return Err(Shortage::Lasting);
        }
        if state.reserved > 0 || measured_at < written || !disk.is_flushed {
            return Err(Shortage::Passing);
        }
        Ok(self.take(&mut state, cost))
    }

    fn take(self: &Arc<Self>, state: &mut State, cost: Cost) -> Reservation {
        state.reserved += bytes_of(cost);
        state.leased += cost.leased;
        Reservation { space: self.clone(), cost }
    }
}

impl State {
    /// The commands in progress may all add to the same lease.
    fn leaves_leases_small(&self, cost: Cost) -> bool {
        cost.leased == 0 || cost.largest_lease + self.leased <= MAX_LEASE_BYTES
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.space.state.lock();
        state.reserved -= bytes_of(self.cost);
        state.leased -= self.cost.leased;
    }
}

#[cfg(test)]
mod tests;
