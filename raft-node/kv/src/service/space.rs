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

use crate::commands::{Cost, MAX_LEASE_BYTES, Progress};

/// Updates that are remembered. A node that is further behind counts as if it were at the oldest.
const SAMPLES: usize = 256;
/// A node may still be freeing the space of what was deleted in so many updates.
const RECENT_SAMPLES: usize = 25;
/// Bytes that are not worth waiting for.
const LITTLE: u64 = 4 << 20;

/// A node's disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FreeSpace {
    pub(super) free: u64,
    /// The part of that which neither the log nor a compaction needs.
    pub(super) spare: u64,
    /// Whether the store has written out nearly all that it had in memory.
    pub(super) is_flushed: bool,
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
    /// It deletes the keys of leases, which nobody can do in smaller parts.
    EndOfLease,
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

/// This node at one update.
#[derive(Clone, Copy, Debug)]
struct Sample {
    applied: u64,
    written: u64,
    deleted: u64,
}

#[derive(Debug, Default)]
struct SpaceState {
    /// The oldest first.
    samples: VecDeque<Sample>,
    limit: Option<Limit>,
    /// The lowest ceiling of all nodes, while the cluster is short of space.
    lowest_ceiling: Option<u64>,
    /// Of the commands in progress: all bytes, and those that they add to leases.
    reserved: u64,
    leased: u64,
    /// All bytes that were reserved for measured deletes.
    deleted: u64,
    /// What ends of leases have taken beyond the spare bytes, since there were some or history was `compacted` anew.
    overdrawn: u64,
    compacted: i64,
}

#[derive(Debug)]
pub(super) struct Space {
    state: Mutex<SpaceState>,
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
    /// run out of space. While the cluster `is_short` of space, deletes give even these some time.
    pub(super) fn update(
        &self,
        before: Progress,
        own: FreeSpace,
        others: &[Report],
        expendable: usize,
        is_short: bool,
    ) {
        let state = &mut *self.state.lock();
        if state.samples.len() == SAMPLES {
            state.samples.pop_front();
        }
        state.samples.push_back(Sample { applied: before.index, written: before.written, deleted: state.deleted });
        let limit_of = |&Report { applied, disk }: &Report| {
            let later = state.samples.partition_point(|sample| sample.applied <= applied);
            let measured_at = state.samples[later.saturating_sub(1)].written;
            Limit { disk, measured_at, ceiling: measured_at.saturating_add(disk.spare) }
        };
        let mut others: Vec<_> = others.iter().map(limit_of).collect();
        others.sort_unstable_by_key(|limit| Reverse(limit.ceiling));
        let lowest_ceiling = others.last().filter(|_| is_short).map(|limit| limit.ceiling);
        others.truncate(others.len().saturating_sub(expendable));
        let own = limit_of(&Report { applied: before.index, disk: own });
        state.lowest_ceiling = lowest_ceiling;
        let limit = others.into_iter().fold(own, |a, b| Limit {
            disk: FreeSpace {
                free: a.disk.free.min(b.disk.free),
                spare: a.disk.spare.min(b.disk.spare),
                is_flushed: a.disk.is_flushed && b.disk.is_flushed,
            },
            measured_at: a.measured_at.min(b.measured_at),
            ceiling: a.ceiling.min(b.ceiling),
        });
        state.limit = Some(limit);
        if limit.disk.spare > LITTLE || before.compacted != state.compacted {
            state.overdrawn = 0;
            state.compacted = before.compacted;
        }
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
        let ceiling = if purpose == Purpose::Store { ceiling } else { state.ceiling_for_deletes(ceiling) };
        let fits = written + state.reserved + needed <= ceiling && state.leaves_leases_small(cost);
        if !fits {
            if needed <= disk.spare {
                return Err(Shortage::Passing);
            }
            if purpose == Purpose::EndOfLease && state.overdrawn + needed <= LITTLE.min(disk.free / 4) {
                state.overdrawn += needed;
            } else if purpose == Purpose::Store || revision > compacted || needed > disk.free / 4 {
                return Err(Shortage::Lasting);
            } else if state.reserved > 0 || measured_at < written || !disk.is_flushed {
                // Without spare bytes deletes go one by one, each after a compaction. Otherwise nothing could be freed.
                return Err(Shortage::Passing);
            }
        }
        if purpose != Purpose::Store {
            state.deleted += needed;
        }
        Ok(self.take(&mut state, cost))
    }

    fn take(self: &Arc<Self>, state: &mut SpaceState, cost: Cost) -> Reservation {
        state.reserved += bytes_of(cost);
        state.leased += cost.leased;
        Reservation { space: self.clone(), cost }
    }
}

impl SpaceState {
    /// A minority without space holds nobody up for long. But one that is only slower at freeing space must not overflow,
    /// so deletes wait for it as long as much was deleted lately.
    fn ceiling_for_deletes(&self, ceiling: u64) -> u64 {
        let earlier = self.samples.get(self.samples.len().saturating_sub(RECENT_SAMPLES));
        let is_freeing = earlier.is_some_and(|earlier| self.deleted > earlier.deleted + LITTLE);
        self.lowest_ceiling.filter(|_| is_freeing).map_or(ceiling, |lowest| lowest.min(ceiling))
    }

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
