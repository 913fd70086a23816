//! Going through buffers and database together, in the order of keys.

use std::cell::Cell;
use std::cmp::Ordering;
use std::ops::ControlFlow;

use rocksdb::perf::{PerfContext, PerfMetric};
use rocksdb::{DBRawIterator, ReadOptions};

use super::{Backend, Reach, Tag};
use crate::base::error::KvError;
use crate::buffer::{Changed, newest};
use crate::db::layout::{DATA, PREFIX, group_key};

thread_local! {
    /// The deleted keys that this thread has passed in buffers, and RocksDB's counters for this thread.
    static DELETED_IN_BUFFERS: Cell<u64> = const { Cell::new(0) };
    static COUNTERS: PerfContext = PerfContext::default();
}

/// The deleted keys that all walks on this thread have passed. A visitor does not see them, but they take time.
pub(crate) fn deleted_keys_passed() -> u64 {
    passed_in_buffers() + COUNTERS.with(|counters| counters.metric(PerfMetric::InternalDeleteSkippedCount))
}

/// The part of these that was in buffers.
pub(super) fn passed_in_buffers() -> u64 {
    DELETED_IN_BUFFERS.get()
}

/// A position among the keys of the database, like a [`DBRawIterator`].
pub(super) trait Cursor {
    fn item(&self) -> Option<(&[u8], &[u8])>;
    fn status(&self) -> Result<(), rocksdb::Error>;
    fn advance(&mut self);
}

impl Cursor for DBRawIterator<'_> {
    fn item(&self) -> Option<(&[u8], &[u8])> {
        DBRawIterator::item(self)
    }

    fn status(&self) -> Result<(), rocksdb::Error> {
        DBRawIterator::status(self)
    }

    fn advance(&mut self) {
        self.next();
    }
}

/// Shows `visit` each key and its stored value, in order and without a copy, until it breaks off; returns what it said
/// then.
///
/// `changes` and `stored` must stand at the same starting point, and end at the same key. A change counts before what
/// is stored, and deleted keys are left out.
pub(super) fn walk<'a, B>(
    changes: impl Iterator<Item = Changed<'a>>,
    stored: &mut impl Cursor,
    mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<B>,
) -> Result<Option<B>, rocksdb::Error> {
    let mut changes = changes.peekable();
    loop {
        let old = stored.item().map(|(key, value)| (key.get(PREFIX..).unwrap_or_default(), value));
        if old.is_none() {
            // An iterator that fails looks like one that is at its end.
            stored.status()?;
        }
        let mut order = Ordering::Greater;
        let change = changes.next_if(|(key, _)| {
            order = old.map_or(Ordering::Less, |(old, _)| (*key).cmp(old));
            order.is_le()
        });
        let flow = match (change, old) {
            (Some((key, Some(value))), _) | (None, Some((key, value))) => visit(key, value),
            (Some((_, None)), _) => {
                DELETED_IN_BUFFERS.set(DELETED_IN_BUFFERS.get() + 1);
                ControlFlow::Continue(())
            }
            (None, None) => return Ok(None),
        };
        if let ControlFlow::Break(why) = flow {
            return Ok(Some(why));
        }
        if order.is_ge() {
            stored.advance();
        }
    }
}

/// The first key of a walk, and the one before which it ends.
pub(crate) type Bounds<'a> = (&'a [u8], Option<&'a [u8]>);

/// What a visitor of a walk returns.
pub(crate) type Visited<B> = Result<ControlFlow<B>, KvError>;

impl Backend {
    /// [Walks](walk) the user's keys. The records in `past`, which is in order, count in place of the present ones.
    pub(crate) fn walk_keys<B>(
        &self,
        (start, end): Bounds<'_>,
        past: &[(Vec<u8>, Option<Vec<u8>>)],
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        let older = self.flushing.iter().flat_map(|buffer| buffer.range(start, end));
        let past = past.iter().map(|(key, record)| (&key[..], record.as_deref()));
        self.walk_stored(DATA, (start, end), newest(past, newest(self.active.range(start, end), older)), visit)
    }

    /// [Walks](walk) the user's present keys. `stored` has the same bounds.
    pub(super) fn walk_keys_with<B>(
        &self,
        (start, end): Bounds<'_>,
        stored: &mut impl Cursor,
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        let older = self.flushing.iter().flat_map(|buffer| buffer.range(start, end));
        self.walk_merged(newest(self.active.range(start, end), older), stored, visit)
    }

    /// [Walks](walk) one of history's tags. With [`Reach::Memory`] it leaves out the database.
    pub(crate) fn walk_tag<B>(
        &self,
        tag: Tag,
        (start, end): Bounds<'_>,
        reach: Reach,
        mut visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        let tag = tag.byte();
        let older = self.flushing.iter().flat_map(|buffer| buffer.tagged.range(tag, start, end));
        let changes = newest(self.active.tagged.range(tag, start, end), older);
        if reach == Reach::Disk {
            return self.walk_stored(tag, (start, end), changes, visit);
        }
        for (key, value) in changes.filter_map(|(key, value)| Some((key, value?))) {
            if let ControlFlow::Break(why) = visit(key, value)? {
                return Ok(Some(why));
            }
        }
        Ok(None)
    }

    fn walk_stored<'a, B>(
        &self,
        tag: u8,
        (start, end): Bounds<'_>,
        changes: impl Iterator<Item = Changed<'a>>,
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        let stored_key = |key: &[u8]| [&group_key(self.space, tag), key].concat();
        // Each source ends where the walk does. Otherwise the search for one more key would go through all deleted keys
        // behind the end.
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(end.map_or_else(|| group_key(self.space, tag + 1).to_vec(), stored_key));
        let mut stored = self.db.raw_iterator_opt(options);
        stored.seek(stored_key(start));
        self.walk_merged(changes, &mut stored, visit)
    }

    fn walk_merged<'a, B>(
        &self,
        changes: impl Iterator<Item = Changed<'a>>,
        stored: &mut impl Cursor,
        mut visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        let ended = walk(changes, stored, |key, value| match visit(key, value) {
            Ok(flow) => flow.map_break(Ok),
            Err(error) => ControlFlow::Break(Err(error)),
        });
        ended.map_err(|error| self.database("scanning", error))?.transpose()
    }
}
