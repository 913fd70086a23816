//! The watchers that keep up. They get each change when the store has made it.

use std::collections::VecDeque;
use std::sync::Arc;

use raft_node_kv::Detail;
use raft_node_kv::commands::{Change, Changes, KeyRange};
use tokio::sync::mpsc;

use super::WatcherId;
use super::by_key::{ByKey, bytes_of};
use super::index::Index;
use crate::base::budget::{Budget, Charge};

/// Bytes of the last changes that are kept. Without them a watcher that catches up under load would always come a moment
/// too late.
const RECENT_BYTES: usize = 2 << 20;
/// Revisions that the first watcher may be behind.
const REWIND: i64 = 1000;

/// Invariant: every watcher has been sent its changes up to `revision`, and `recent` has all changes from `recent_from`
/// up to there, in the detail that is [wanted](Self::wanted).
#[derive(Default)]
pub(super) struct Synced {
    revision: i64,
    recent: VecDeque<Arc<Change>>,
    recent_from: i64,
    recent_bytes: usize,
    watchers: Index<SyncedWatcher>,
    /// The node's watchers that want previous values, synced or not.
    wanting_previous: usize,
}

pub(super) struct SyncedWatcher {
    pub(super) keys: KeyRange,
    /// Earlier changes are not for this watcher.
    pub(super) from: i64,
    pub(super) queue: Arc<Queue>,
}

/// Besides the changes, which the budget limits, it holds one item for each watcher at most, and one mark.
pub(super) struct Queue {
    pub(super) items: mpsc::UnboundedSender<SyncedItem>,
    pub(super) budget: Arc<Budget>,
}

pub(super) enum SyncedItem {
    /// The watchers of the same keys share the changes.
    Changes(WatcherId, Arc<[Arc<Change>]>, Charge),
    /// The watcher is not synced any more, and lacks the changes from this revision on.
    Behind(WatcherId, i64),
    Mark(Mark),
}

/// The revision that the synced watchers had reached at a point in a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    pub(super) number: u64,
    pub(crate) revision: i64,
}

impl SyncedWatcher {
    /// Queues changes. Returns `false` if the watcher has fallen behind instead.
    fn send(&self, token: WatcherId, changes: Arc<[Arc<Change>]>) -> bool {
        let Some(first) = changes.first().map(|change| change.current.mod_revision) else { return true };
        let charge = self.queue.budget.charge(bytes_of(&changes));
        let stays = charge.is_some();
        let item =
            charge.map_or(SyncedItem::Behind(token, first), |charge| SyncedItem::Changes(token, changes, charge));
        // A subscription that is gone has taken its watchers along.
        let _ = self.queue.items.send(item);
        stays
    }
}

impl Synced {
    /// The first revision that the watchers lack, if there are any.
    pub(super) fn next_revision(&self) -> Option<i64> {
        (!self.watchers.is_empty()).then_some(self.revision + 1)
    }

    /// The same, and what they want to know of a change.
    pub(super) fn wanted(&self) -> Option<(i64, Detail)> {
        Some((self.next_revision()?, if self.wanting_previous > 0 { Detail::WithPrevious } else { Detail::Current }))
    }

    /// Counts a watcher that wants previous values, before it is added. Returns whether it is the first.
    pub(super) fn want_previous(&mut self) -> bool {
        self.wanting_previous += 1;
        if self.wanting_previous == 1 {
            self.start_over(self.revision);
        }
        self.wanting_previous == 1
    }

    pub(super) fn cease_to_want_previous(&mut self) {
        self.wanting_previous -= 1;
    }

    fn start_over(&mut self, revision: i64) {
        self.recent.clear();
        self.revision = revision;
        self.recent_from = revision + 1;
        self.recent_bytes = 0;
    }

    /// Adds a watcher. Returns `false` if it is too far behind the store's revision, which is `applied`.
    pub(super) fn add(&mut self, token: WatcherId, watcher: SyncedWatcher, applied: i64) -> bool {
        if self.watchers.is_empty() {
            self.start_over((watcher.from - 1).clamp((applied - REWIND).max(0), applied));
        }
        if watcher.from < self.recent_from {
            return false;
        }
        let first = self.recent.partition_point(|change| change.current.mod_revision < watcher.from);
        let missed = self.recent.range(first..).filter(|change| watcher.keys.contains(&change.current.key));
        if !watcher.send(token, missed.cloned().collect()) {
            return true;
        }
        self.watchers.insert(&watcher.keys.clone(), token, watcher);
        true
    }

    pub(super) fn remove(&mut self, token: WatcherId, keys: &KeyRange) {
        self.watchers.remove(keys, token);
    }

    /// Puts a mark into a queue, behind all that was sent so far.
    pub(super) fn mark(&self, queue: &Queue, number: u64) {
        let _ = queue.items.send(SyncedItem::Mark(Mark { number, revision: self.revision }));
    }

    /// Hands out the changes after `revision`. Returns how many watchers have fallen behind.
    pub(super) fn dispatch(&mut self, Changes { changes, next }: Changes) -> u64 {
        let by_key = ByKey::new(changes);
        let mut behind = Vec::new();
        for group in self.watchers.concerned(by_key.keys()) {
            let mut of_group = None;
            for (&token, watcher) in group {
                let all = of_group.get_or_insert_with(|| Arc::<[_]>::from(by_key.of(&watcher.keys, 0)));
                let first = all.partition_point(|change| change.current.mod_revision < watcher.from);
                let own = if first == 0 { Arc::clone(all) } else { all[first..].into() };
                if !watcher.send(token, own) {
                    behind.push((watcher.keys.clone(), token));
                }
            }
        }
        for (keys, token) in &behind {
            self.watchers.remove(keys, *token);
        }
        self.revision = next - 1;
        self.recent_bytes += bytes_of(&by_key.changes);
        self.recent.extend(by_key.changes);
        while self.recent_bytes > RECENT_BYTES
            && let Some(oldest) = self.recent.pop_front()
        {
            self.recent_bytes -= oldest.bytes();
            self.recent_from = oldest.current.mod_revision + 1;
        }
        behind.len() as u64
    }

    /// Lets all watchers fall behind, for changes that cannot be handed out.
    pub(super) fn dismiss_all(&mut self) {
        for (token, watcher) in std::mem::take(&mut self.watchers).into_watchers() {
            let _ = watcher.queue.items.send(SyncedItem::Behind(token, watcher.from.max(self.revision + 1)));
        }
    }
}
