//! Has what is applied removed from the log, and snapshots that are to spare, well before the disk is full.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_core::{GroupId, LogIndex, Status};
use raft_node_runtime::Raft;

/// Least time between two compactions of a group's log on a disk that is short of space.
const COMPACT_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// A compaction removes the snapshots before it. A new one is kept for a backup for so long, while there is any room.
const SNAPSHOT_STAYS: Duration = Duration::from_mins(10);
/// Without any room, a new snapshot stays only until a backup that follows at once has opened it.
const SNAPSHOT_STAYS_WITHOUT_ROOM: Duration = Duration::from_secs(10);

/// The free bytes of a disk: those that must stay free, and the `room` beyond them.
#[derive(Clone, Copy)]
pub(super) struct Space {
    pub(super) room: u64,
    pub(super) reserve: u64,
}

impl Space {
    pub(super) fn is_short(self) -> bool {
        self.room < self.reserve
    }
}

/// Frees space in one group.
#[derive(Default)]
pub(super) struct OfGroup {
    /// When the log was last compacted for lack of space, and what was applied then.
    compacted: Option<(Instant, LogIndex)>,
    /// How many snapshots have been made.
    snapshots: u64,
    keeps_snapshot_until: Option<Instant>,
}

impl OfGroup {
    pub(super) fn free(&mut self, raft: &Raft, status: &Status, space: Space, now: Instant) {
        let made = raft.metrics().snapshots.snapshot().made;
        if made > self.snapshots {
            self.snapshots = made;
            self.keeps_snapshot_until = Some(now + SNAPSHOT_STAYS);
        }
        let is_needed = space.room == 0 || space.is_short() && self.keeps_snapshot_until.is_none_or(|end| now >= end);
        let is_due =
            |(at, applied): (Instant, LogIndex)| now >= at + COMPACT_AGAIN_AFTER && status.applied_index > applied;
        if is_needed && status.applied_index > status.log_start.index && self.compacted.is_none_or(is_due) {
            self.compacted = Some((now, status.applied_index));
            raft.compact_log();
        }
        // A compaction removes a snapshot only after a later entry, and puts that are refused make none.
        raft.remove_spare_snapshots(match space.room {
            0 => SNAPSHOT_STAYS_WITHOUT_ROOM,
            _ if space.is_short() => SNAPSHOT_STAYS,
            _ => Duration::MAX,
        });
    }
}

/// Frees space in the copies of shards. They are left alone while there is enough, since there may be thousands.
#[derive(Default)]
pub(super) struct OfShards {
    groups: BTreeMap<GroupId, OfGroup>,
    freed_at: Option<Instant>,
}

impl OfShards {
    pub(super) async fn free(&mut self, copies: impl FnOnce() -> Vec<Raft>, space: Space) {
        if !space.is_short() || self.freed_at.is_some_and(|at| at.elapsed() < COMPACT_AGAIN_AFTER) {
            return;
        }
        let mut before = std::mem::take(&mut self.groups);
        for raft in copies() {
            // Otherwise the copy has stopped.
            if let Ok(status) = raft.status().await {
                // Backups of shards need no snapshot files, so those made so far do not hold a compaction up.
                let new = || OfGroup { snapshots: raft.metrics().snapshots.snapshot().made, ..OfGroup::default() };
                let mut group = before.remove(&raft.group()).unwrap_or_else(new);
                group.free(&raft, &status, space, Instant::now());
                self.groups.insert(raft.group(), group);
            }
        }
        self.freed_at = Some(Instant::now());
    }
}
