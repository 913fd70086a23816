//! Has what is applied removed from the log, and snapshots that are to spare, well before the disk is full.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use raft_core::{GroupId, LogIndex};

use crate::base::files::disk::{Disk, Space};
use crate::event_loop::control::GroupStatus;
use crate::handle::Raft;
use crate::node_handle::Node;

/// Time between two measurements of the disk.
const INTERVAL: Duration = Duration::from_millis(200);
/// The same while the log is not written to.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Least time between two compactions of a group's log on a disk that is short of space.
const COMPACT_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// A compaction may write a snapshot of at most this many times the bytes that it frees.
const MOST_WRITTEN_PER_FREED: u64 = 8;
/// A compaction removes the snapshots before it. A new one is kept for a backup for so long, while there is any room.
const SNAPSHOT_STAYS: Duration = Duration::from_mins(10);
/// Without any room, a new snapshot stays only until a backup that follows at once has opened it.
const SNAPSHOT_STAYS_WITHOUT_ROOM: Duration = Duration::from_secs(10);

/// Frees space in all groups of a node.
pub(super) struct FreeSpace {
    node: Node,
    home: Raft,
    /// When the logs were last searched for space to free.
    searched_at: Option<Instant>,
    /// For each group, its commit index and the bytes of its log when that was last compacted for lack of space.
    compacted: BTreeMap<GroupId, (LogIndex, u64)>,
    /// How many snapshots the home group has made. Backups of the other groups need no snapshot files.
    snapshots: u64,
    keeps_snapshot_until: Option<Instant>,
}

impl FreeSpace {
    pub(super) fn new(node: Node, home: Raft) -> Self {
        FreeSpace {
            node,
            home,
            searched_at: None,
            compacted: BTreeMap::new(),
            snapshots: 0,
            keeps_snapshot_until: None,
        }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(mut self, data_dir: PathBuf) {
        loop {
            let (measured_at, entries) = (Instant::now(), self.written_entries());
            // If the directory is gone, the node is about to notice.
            let disk = Disk::of(&data_dir).ok();
            let space = disk.and_then(|disk| disk.space(disk.reserve(self.node.kept_free.load(Ordering::Relaxed))));
            if let Some(space) = space {
                self.free(space, measured_at).await;
            }
            tokio::time::sleep(INTERVAL).await;
            while self.written_entries() == entries && measured_at.elapsed() < IDLE_INTERVAL {
                tokio::time::sleep(INTERVAL).await;
            }
        }
    }

    fn written_entries(&self) -> Option<u64> {
        self.home.metrics().storage.as_ref().map(|log| log.entries())
    }

    async fn free(&mut self, space: Space, now: Instant) {
        let made = self.home.metrics().snapshots.snapshot().made;
        if made > self.snapshots {
            self.snapshots = made;
            self.keeps_snapshot_until = Some(now + SNAPSHOT_STAYS);
        }
        // A compaction removes a snapshot only after a later entry, and puts that are refused make none.
        self.home.remove_spare_snapshots(spare_snapshots_stay(space));
        // The groups are left alone while there is enough space, since there may be thousands.
        if !space.is_short() || self.searched_at.is_some_and(|at| now < at + COMPACT_AGAIN_AFTER) {
            return;
        }
        self.searched_at = Some(now);
        let keeps_snapshot = space.room > 0 && self.keeps_snapshot_until.is_some_and(|end| now < end);
        let spared = keeps_snapshot.then_some(self.home.group());
        // Otherwise the node is ending.
        let Ok(groups) = self.node.groups().await else { return };
        self.compacted.retain(|group, _| groups.binary_search_by_key(group, |status| status.group).is_ok());
        for status in groups.iter().filter(|status| Some(status.group) != spared) {
            // Otherwise the group has stopped.
            if let Ok(raft) = self.node.group(status.group).await {
                self.compact(&raft, status);
                raft.remove_spare_snapshots(spare_snapshots_stay(space));
            }
        }
    }

    fn compact(&mut self, raft: &Raft, status: &GroupStatus) {
        let log = (status.commit_index, status.log_bytes);
        if is_worth_compacting(status.log_bytes, status.compaction_bytes)
            && self.compacted.insert(status.group, log) != Some(log)
        {
            raft.compact_log();
        }
    }
}

fn is_worth_compacting(freed: u64, written: u64) -> bool {
    freed > 0 && freed >= written / MOST_WRITTEN_PER_FREED
}

fn spare_snapshots_stay(space: Space) -> Duration {
    match space.room {
        0 => SNAPSHOT_STAYS_WITHOUT_ROOM,
        _ if space.is_short() => SNAPSHOT_STAYS,
        _ => Duration::MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_state_is_not_written_for_a_few_entries() {
        for (freed, written, is_worth) in [(0, 0, false), (1, 0, true), (99, 800, false), (100, 800, true)] {
            assert_eq!(is_worth_compacting(freed, written), is_worth, "{freed} for {written}");
        }
    }
}
