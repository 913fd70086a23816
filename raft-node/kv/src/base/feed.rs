//! The changes that the store has just made, on their way to the node's watchers, which so need not read them back.
//!
//! The feed is bounded and may have gaps. Whoever finds one reads history instead.

use std::collections::VecDeque;

use crate::commands::{Change, Changes};

/// Most bytes of the changes of one batch of entries, and of all that wait.
pub(crate) const BATCH_BYTES: usize = 8 << 20;
const WAITING_BYTES: usize = 16 << 20;
/// Batches are taken together until they have so many bytes.
const TAKEN_BYTES: usize = 256 << 10;

/// What the watchers want to know of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub enum Detail {
    Current,
    WithPrevious,
}

/// All changes from a revision on, and before the `next`.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) from: i64,
    pub(crate) next: i64,
    pub(crate) detail: Detail,
    pub(crate) changes: Vec<Change>,
    pub(crate) bytes: usize,
}

#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Feed {
    /// `None`: nobody watches.
    wanted: Option<Detail>,
    batches: VecDeque<Batch>,
    bytes: usize,
}

/// For the store.
impl Feed {
    pub(crate) fn wanted(&self) -> Option<Detail> {
        self.wanted
    }

    pub(crate) fn push(&mut self, batch: Batch) {
        self.bytes += batch.bytes;
        self.batches.push_back(batch);
        while self.bytes > WAITING_BYTES {
            self.pop();
        }
    }

    fn pop(&mut self) -> Option<Batch> {
        self.batches.pop_front().inspect(|batch| self.bytes -= batch.bytes)
    }
}

/// For the watchers.
impl Feed {
    pub fn set_wanted(&mut self, wanted: Option<Detail>) {
        self.wanted = wanted;
        if wanted.is_none() {
            *self = Feed::default();
        }
    }

    /// Takes some of the changes from this revision on, if the feed has them in such detail. Earlier ones are dropped.
    pub fn take(&mut self, from: i64, detail: Detail) -> Option<Changes> {
        let mut taken = Changes { changes: Vec::new(), next: from };
        let mut bytes = 0;
        while bytes < TAKEN_BYTES && self.batches.front().is_some_and(|batch| batch.from <= taken.next) {
            let Some(batch) = self.pop().filter(|batch| batch.next > taken.next && batch.detail >= detail) else {
                continue;
            };
            let first = taken.next;
            taken.changes.extend(batch.changes.into_iter().filter(|change| change.current.mod_revision >= first));
            taken.next = batch.next;
            bytes += batch.bytes;
        }
        Some(taken).filter(|taken| taken.next > from)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::commands::KeyValue;

    fn push(feed: &mut Feed, revisions: Range<i64>, detail: Detail, bytes: usize) {
        let change =
            |mod_revision| Change { current: KeyValue { mod_revision, ..KeyValue::default() }, previous: None };
        let changes = revisions.clone().map(change).collect();
        feed.push(Batch { from: revisions.start, next: revisions.end, detail, changes, bytes });
    }

    fn take(feed: &mut Feed, from: i64, detail: Detail) -> Option<Range<i64>> {
        let Changes { changes, next } = feed.take(from, detail)?;
        assert!(changes.iter().map(|change| change.current.mod_revision).eq(from..next));
        Some(from..next)
    }

    #[test]
    fn what_is_taken_has_no_gap_and_no_change_twice() {
        let mut feed = Feed::default();
        for revisions in [1..3, 3..6, 6..7, 8..9] {
            push(&mut feed, revisions, Detail::Current, 10);
        }
        let taken = [4, 7, 8, 9].map(|from| take(&mut feed, from, Detail::Current));
        assert_eq!(taken, [Some(4..7), None, Some(8..9), None]);
    }

    #[test]
    fn changes_that_lack_what_they_have_replaced_are_a_gap_for_who_wants_that() {
        let mut feed = Feed::default();
        for (revisions, detail) in [(1..2, Detail::WithPrevious), (2..3, Detail::Current), (3..4, Detail::WithPrevious)]
        {
            push(&mut feed, revisions, detail, 10);
        }
        assert_eq!([1, 2, 3].map(|from| take(&mut feed, from, Detail::WithPrevious)), [Some(1..2), None, Some(3..4)]);
    }

    #[test]
    fn the_oldest_changes_give_way() {
        let mut feed = Feed::default();
        (1..10).for_each(|revision| push(&mut feed, revision..revision + 1, Detail::Current, BATCH_BYTES));
        assert_eq!([7, 8].map(|from| take(&mut feed, from, Detail::Current)), [None, Some(8..9)]);
    }
}
