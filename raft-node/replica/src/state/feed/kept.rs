//! The changes in memory.

use std::collections::VecDeque;
use std::sync::Arc;

use raft_core::{LogId, LogIndex};
use raft_node_remote::lineage::Lineage;
use raft_node_remote::poll::Logged;

/// Most bytes that are kept for readers, if the application sets no limit.
pub(super) const KEPT_BYTES: usize = 32 << 20;
/// What an item costs beside its command, its reply and its events.
pub(super) const ITEM_BYTES: usize = 192;

/// What a change counts as.
pub(crate) fn bytes(Logged { item, .. }: &Logged) -> usize {
    ITEM_BYTES + item.command.len() + item.reply.len() + item.events.len()
}

/// Invariant: the `items` are all changes after `after` and up to `through`.
#[derive(Default)]
pub(super) struct Kept {
    /// The application's limit in bytes, if changes are kept with or without readers.
    pub(super) limit: Option<usize>,
    pub(super) readers: usize,
    /// As of the last start or restore.
    pub(super) lineage: Lineage,
    /// The newest change that is not kept, as [`Lineage::last`] would have it. So a reader that has this change has no gap,
    /// however many other entries have followed.
    pub(super) after: LogId,
    /// The end of the last batch.
    pub(super) through: LogIndex,
    /// The end of the last batch that has begun while no changes were wanted.
    pub(super) unrecorded_through: LogIndex,
    /// Whether `after` was dropped for lack of room.
    pub(super) is_full: bool,
    items: VecDeque<Arc<Logged>>,
    bytes: usize,
}

impl Kept {
    pub(super) fn is_wanted(&self) -> bool {
        self.readers > 0 || self.limit.is_some()
    }

    /// Keeps nothing up to the change `last`. Returns what was kept.
    pub(super) fn restart_after(&mut self, last: LogId) -> VecDeque<Arc<Logged>> {
        self.after = last;
        self.is_full = false;
        self.bytes = 0;
        std::mem::take(&mut self.items)
    }

    pub(super) fn append(&mut self, newer: Vec<Logged>) {
        self.bytes += newer.iter().map(bytes).sum::<usize>();
        self.items.extend(newer.into_iter().map(Arc::new));
        self.trim();
    }

    /// Adds the changes between `after` and the first one that is kept.
    pub(super) fn prepend(&mut self, after: LogId, older: VecDeque<Logged>) {
        self.after = after;
        self.bytes += older.iter().map(bytes).sum::<usize>();
        older.into_iter().rev().for_each(|logged| self.items.push_front(Arc::new(logged)));
        self.trim();
    }

    /// The newest item stays, however long it is.
    fn trim(&mut self) {
        while self.bytes > self.limit.unwrap_or(KEPT_BYTES)
            && self.items.len() > 1
            && let Some(oldest) = self.items.pop_front()
        {
            self.bytes -= bytes(&oldest);
            self.after = oldest.id();
            self.is_full = true;
        }
    }

    /// The last change up to `index`, or a later one if that is not kept.
    pub(super) fn last_up_to(&self, index: LogIndex) -> LogId {
        self.count_up_to(index).checked_sub(1).map_or(self.after, |last| self.items[last].id())
    }

    pub(super) fn items_after(&self, index: LogIndex) -> impl Iterator<Item = &Arc<Logged>> {
        self.items.range(self.count_up_to(index)..)
    }

    fn count_up_to(&self, index: LogIndex) -> usize {
        self.items.partition_point(|logged| logged.item.index <= index)
    }
}
