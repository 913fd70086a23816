//! What the state machine has applied lately, on its way to the readers of [`Changes`](crate::Changes).
//!
//! The feed is bounded, and the state machine never waits for a reader. Without readers nothing is recorded.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::LogIndex;

use super::format::Entry;

/// Most bytes that are kept. The newest item stays, however long it is.
const KEPT_BYTES: usize = 32 << 20;
/// What an item costs beside its command and its reply.
const ITEM_BYTES: usize = 128;

/// A command or a tick that was applied.
pub(super) struct Item {
    pub(super) index: LogIndex,
    pub(super) time: Option<Duration>,
    pub(super) payload: Vec<u8>,
    pub(super) reply: Vec<u8>,
}

impl Item {
    /// `None` for an entry that does not concern the application.
    pub(super) fn of(index: LogIndex, time: Option<Duration>, payload: &[u8], reply: &[u8]) -> Option<Self> {
        let is_change = matches!(Entry::of(payload), Entry::Command | Entry::Tick);
        is_change.then(|| Item { index, time, payload: payload.to_vec(), reply: reply.to_vec() })
    }

    fn bytes(&self) -> usize {
        ITEM_BYTES + self.payload.len() + self.reply.len()
    }
}

#[derive(Default)]
pub(super) struct Feed {
    kept: Mutex<Kept>,
    /// The last entry that the state contains. While entries are applied, it changes only under the state's write lock.
    state_index: AtomicU64,
}

/// Invariant: each change after `complete_after` is among the `items`, or will be.
#[derive(Default)]
struct Kept {
    readers: usize,
    complete_after: LogIndex,
    items: VecDeque<Arc<Item>>,
    bytes: usize,
}

impl Kept {
    fn forget_up_to(&mut self, index: LogIndex) {
        self.complete_after = self.complete_after.max(index);
        while let Some(oldest) = self.items.pop_front_if(|item| item.index <= index) {
            self.bytes -= oldest.bytes();
        }
    }
}

/// What follows an index.
pub(super) enum Next {
    Item(Arc<Item>),
    /// Changes up to this index may be missing.
    Gap(LogIndex),
    Nothing,
}

/// For the state machine.
impl Feed {
    /// Announces the entries up to `last`. Returns where to record them, if anybody reads.
    pub(super) fn begin(&self, last: LogIndex) -> Option<Vec<Item>> {
        let mut kept = self.kept.lock();
        if kept.readers == 0 {
            kept.forget_up_to(last);
            return None;
        }
        Some(Vec::new())
    }

    pub(super) fn set_state_index(&self, index: LogIndex) {
        self.state_index.store(index.0, Ordering::Relaxed);
    }

    /// Adds what was recorded, once the state contains it.
    pub(super) fn extend(&self, items: Vec<Item>) {
        let mut kept = self.kept.lock();
        for item in items {
            kept.bytes += item.bytes();
            kept.items.push_back(Arc::new(item));
        }
        while kept.bytes > KEPT_BYTES && kept.items.len() > 1 {
            let oldest = kept.items[0].index;
            kept.forget_up_to(oldest);
        }
    }

    /// The state has come to `index` without applying entries: it was opened or restored.
    pub(super) fn skip_to(&self, index: LogIndex) {
        self.kept.lock().forget_up_to(index);
        self.set_state_index(index);
    }
}

/// For the readers.
impl Feed {
    /// Counts a reader in. Returns the index after which changes are new to it.
    pub(super) fn subscribe(&self) -> LogIndex {
        let mut kept = self.kept.lock();
        kept.readers += 1;
        kept.complete_after.max(self.state_index())
    }

    pub(super) fn unsubscribe(&self) {
        let mut kept = self.kept.lock();
        kept.readers -= 1;
        if let (0, Some(newest)) = (kept.readers, kept.items.back().map(|item| item.index)) {
            kept.forget_up_to(newest);
        }
    }

    pub(super) fn state_index(&self) -> LogIndex {
        LogIndex(self.state_index.load(Ordering::Relaxed))
    }

    pub(super) fn complete_after(&self) -> LogIndex {
        self.kept.lock().complete_after
    }

    pub(super) fn after(&self, index: LogIndex) -> Next {
        let kept = self.kept.lock();
        if index < kept.complete_after {
            return Next::Gap(kept.complete_after);
        }
        let next = kept.items.partition_point(|item| item.index <= index);
        kept.items.get(next).cloned().map_or(Next::Nothing, Next::Item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(feed: &Feed, index: u64, bytes: usize) {
        let index = LogIndex(index);
        if let Some(mut items) = feed.begin(index) {
            items.push(Item { index, time: None, payload: vec![0; bytes], reply: Vec::new() });
            feed.extend(items);
        }
        feed.set_state_index(index);
    }

    /// The index of the next item, or of the end of a gap as an error.
    fn after(feed: &Feed, index: u64) -> Option<Result<u64, u64>> {
        match feed.after(LogIndex(index)) {
            Next::Item(item) => Some(Ok(item.index.0)),
            Next::Gap(end) => Some(Err(end.0)),
            Next::Nothing => None,
        }
    }

    #[test]
    fn a_slow_reader_is_told_where_the_feed_goes_on() {
        let feed = Feed::default();
        feed.subscribe();
        (1..=5).for_each(|index| apply(&feed, index, KEPT_BYTES / 4));
        assert_eq!(
            [0, 1, 2, 4, 5].map(|index| after(&feed, index)),
            [Some(Err(2)), Some(Err(2)), Some(Ok(3)), Some(Ok(5)), None]
        );
        apply(&feed, 6, KEPT_BYTES);
        assert_eq!([4, 5].map(|index| after(&feed, index)), [Some(Err(5)), Some(Ok(6))]);
    }

    #[test]
    fn what_is_applied_without_a_reader_is_a_gap_and_takes_no_memory() {
        let feed = Feed::default();
        apply(&feed, 1, 10);
        assert!(feed.begin(LogIndex(3)).is_none());
        assert_eq!(feed.subscribe(), LogIndex(3), "it begins after the entries that are being applied");
        apply(&feed, 4, 10);
        assert_eq!([0, 3].map(|index| after(&feed, index)), [Some(Err(3)), Some(Ok(4))]);
        feed.unsubscribe();
        assert_eq!((after(&feed, 3), feed.kept.lock().bytes), (Some(Err(4)), 0));
    }
}
