//! What the state machine has applied lately, on its way to the readers of [`Changes`](crate::Changes).
//!
//! The feed is bounded, and the state machine never waits for a reader. Without readers nothing is recorded, unless the
//! application has asked to [keep changes](crate::ReplicaBuilder::keep_changes).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use raft_core::LogIndex;
use raft_node_remote::change::{Found, Item, Page};
use tokio::sync::Semaphore;

/// Most bytes that are kept for readers, if the application sets no limit.
const KEPT_BYTES: usize = 32 << 20;
/// What an item costs beside its command, its reply and its events.
const ITEM_BYTES: usize = 192;
/// Most bytes of a page with more than one item.
const PAGE_BYTES: usize = 256 << 10;
/// A longer item is sent to nobody, since it might not fit into a response.
const LONGEST_SENT_ITEM: usize = 48 << 20;
/// Most searches for changes on other members at a time. Each holds up to one page of each member.
const FETCHES: usize = 16;

fn bytes(item: &Item) -> usize {
    ITEM_BYTES + item.command.len() + item.reply.len() + item.events.len()
}

pub(crate) struct Feed {
    kept: Mutex<Kept>,
    /// The last entry that the state contains. It changes only under the state's write lock.
    state_index: AtomicU64,
    pub(crate) fetches: Semaphore,
}

impl Default for Feed {
    fn default() -> Self {
        Feed { kept: Mutex::default(), state_index: AtomicU64::new(0), fetches: Semaphore::new(FETCHES) }
    }
}

/// Invariant: each change after `complete_after` is among the `items` if it is not after `recorded_through`, and otherwise
/// will be.
#[derive(Default)]
struct Kept {
    /// The application's limit in bytes, if changes are kept with or without readers.
    limit: Option<usize>,
    readers: usize,
    complete_after: LogIndex,
    recorded_through: LogIndex,
    items: VecDeque<Arc<Item>>,
    bytes: usize,
}

impl Kept {
    fn is_wanted(&self) -> bool {
        self.readers > 0 || self.limit.is_some()
    }

    fn forget_up_to(&mut self, index: LogIndex) {
        self.complete_after = self.complete_after.max(index);
        while let Some(oldest) = self.items.pop_front_if(|item| item.index <= index) {
            self.bytes -= bytes(&oldest);
        }
        if self.items.is_empty() {
            self.items.shrink_to_fit();
        }
    }

    fn items_after(&self, index: LogIndex) -> impl Iterator<Item = &Arc<Item>> {
        self.items.range(self.items.partition_point(|item| item.index <= index)..)
    }
}

/// What follows an index.
pub(crate) enum Next {
    Item(Arc<Item>),
    /// Changes up to this index may be missing.
    Gap(LogIndex),
    Nothing,
}

/// For the builder and the state machine.
impl Feed {
    /// Keeps so many bytes of changes with or without readers. 0 keeps changes only for readers.
    pub(crate) fn keep(&self, bytes: usize) {
        self.kept.lock().limit = Some(bytes).filter(|bytes| *bytes > 0);
    }

    /// Announces the entries up to `last`. Returns where to record them, if they are wanted.
    pub(crate) fn begin(&self, last: LogIndex) -> Option<Vec<Item>> {
        let mut kept = self.kept.lock();
        if !kept.is_wanted() {
            kept.forget_up_to(last);
            return None;
        }
        Some(Vec::new())
    }

    pub(crate) fn set_state_index(&self, index: LogIndex) {
        self.state_index.store(index.0, Ordering::Relaxed);
    }

    /// Adds what was recorded, once the state contains it. The newest item stays, however long it is.
    pub(crate) fn extend(&self, items: Vec<Item>) {
        let mut kept = self.kept.lock();
        kept.recorded_through = self.state_index();
        if !kept.is_wanted() {
            kept.forget_up_to(self.state_index());
            return;
        }
        for item in items {
            kept.bytes += bytes(&item);
            kept.items.push_back(Arc::new(item));
        }
        while kept.bytes > kept.limit.unwrap_or(KEPT_BYTES) && kept.items.len() > 1 {
            let oldest = kept.items[0].index;
            kept.forget_up_to(oldest);
        }
    }

    /// The state has come to `index` without applying entries: it was opened or restored.
    pub(crate) fn skip_to(&self, index: LogIndex) {
        self.kept.lock().forget_up_to(index);
        self.set_state_index(index);
    }
}

/// For the readers.
impl Feed {
    /// Whether changes are kept without readers, too.
    pub(crate) fn keeps_changes(&self) -> bool {
        self.kept.lock().limit.is_some()
    }

    /// Counts a reader in. Returns the index after which changes are new to it.
    pub(crate) fn subscribe(&self) -> LogIndex {
        let mut kept = self.kept.lock();
        kept.readers += 1;
        kept.complete_after.max(self.state_index())
    }

    pub(crate) fn unsubscribe(&self) {
        let mut kept = self.kept.lock();
        kept.readers -= 1;
        if !kept.is_wanted() {
            kept.complete_after = kept.complete_after.max(kept.recorded_through);
            kept.bytes = 0;
            let items = std::mem::take(&mut kept.items);
            // The state machine does not wait until they are freed.
            drop(kept);
            drop(items);
        }
    }

    pub(crate) fn state_index(&self) -> LogIndex {
        LogIndex(self.state_index.load(Ordering::Relaxed))
    }

    pub(crate) fn complete_after(&self) -> LogIndex {
        self.kept.lock().complete_after
    }

    pub(crate) fn after(&self, index: LogIndex) -> Next {
        let kept = self.kept.lock();
        if index < kept.complete_after {
            return Next::Gap(kept.complete_after);
        }
        kept.items_after(index).next().cloned().map_or(Next::Nothing, Next::Item)
    }

    /// What follows an index, for a reader in another process.
    pub(crate) fn page_after(&self, index: LogIndex) -> Found {
        let kept = self.kept.lock();
        if index < kept.complete_after {
            return Found::Gap(kept.complete_after);
        }
        let mut through = kept.recorded_through.max(index);
        let mut items: Vec<Arc<Item>> = Vec::new();
        let mut total = 0;
        for item in kept.items_after(index) {
            total += bytes(item);
            match items.last() {
                Some(last) if total > PAGE_BYTES => {
                    through = last.index;
                    break;
                }
                None if total > LONGEST_SENT_ITEM => return Found::Gap(item.index),
                _ => items.push(item.clone()),
            }
        }
        // The state machine does not wait for the copies.
        drop(kept);
        Found::Page(Page { items: items.iter().map(|item| Item::clone(item)).collect(), through })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(index: u64, bytes: usize) -> Item {
        Item { index: LogIndex(index), command: vec![0; bytes], ..Item::default() }
    }

    fn apply(feed: &Feed, index: u64, bytes: usize) {
        let is_recorded = feed.begin(LogIndex(index)).is_some();
        feed.set_state_index(LogIndex(index));
        if is_recorded {
            feed.extend(vec![item(index, bytes)]);
        }
    }

    /// The index of the next item, or of the end of a gap as an error.
    fn after(feed: &Feed, index: u64) -> Option<Result<u64, u64>> {
        match feed.after(LogIndex(index)) {
            Next::Item(item) => Some(Ok(item.index.0)),
            Next::Gap(end) => Some(Err(end.0)),
            Next::Nothing => None,
        }
    }

    /// The indexes in the next page and its end, or the end of a gap as an error.
    fn page(feed: &Feed, index: u64) -> Result<(Vec<u64>, u64), u64> {
        match feed.page_after(LogIndex(index)) {
            Found::Page(page) => Ok((page.items.iter().map(|item| item.index.0).collect(), page.through.0)),
            Found::Gap(end) => Err(end.0),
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
        assert_eq!((after(&feed, 3), feed.kept.lock().items.capacity()), (Some(Err(4)), 0));

        // The last reader leaves while an entry is applied.
        feed.subscribe();
        assert!(feed.begin(LogIndex(5)).is_some());
        feed.unsubscribe();
        feed.set_state_index(LogIndex(5));
        feed.extend(vec![item(5, 10)]);
        assert_eq!((after(&feed, 4), feed.kept.lock().bytes), (Some(Err(5)), 0));
    }

    #[test]
    fn the_limit_of_the_application_holds_with_and_without_readers() {
        let feed = Feed::default();
        feed.keep(2 * (ITEM_BYTES + 10));
        (1..=3).for_each(|index| apply(&feed, index, 10));
        assert_eq!([0, 1].map(|index| after(&feed, index)), [Some(Err(1)), Some(Ok(2))]);
        feed.subscribe();
        apply(&feed, 4, 10);
        feed.unsubscribe();
        assert_eq!([1, 2].map(|index| after(&feed, index)), [Some(Err(2)), Some(Ok(3))]);
    }

    #[test]
    fn a_page_is_bounded_and_claims_only_what_is_recorded() {
        let feed = Feed::default();
        feed.keep(usize::MAX);
        feed.skip_to(LogIndex(1));
        (2..=4).for_each(|index| apply(&feed, index, PAGE_BYTES / 3));
        apply(&feed, 5, LONGEST_SENT_ITEM);
        apply(&feed, 6, 2 * PAGE_BYTES);
        // The state has entry 7, and its batch is not over.
        feed.set_state_index(LogIndex(7));
        let pages = [0, 1, 3, 4, 5, 6, 9].map(|index| page(&feed, index));
        let expected =
            [Err(1), Ok((vec![2, 3], 3)), Ok((vec![4], 4)), Err(5), Ok((vec![6], 6)), Ok((vec![], 6)), Ok((vec![], 9))];
        assert_eq!(pages, expected);
    }
}
