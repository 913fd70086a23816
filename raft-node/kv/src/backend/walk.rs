//! Going through buffers and database together, in the order of keys.

use std::cell::Cell;
use std::cmp::Ordering;
use std::ops::ControlFlow;

use raft_core::GroupId;
use rocksdb::perf::{PerfContext, PerfMetric};
use rocksdb::{DB, DBRawIterator, ReadOptions};

use super::{Backend, Reach, Tag, stored_key};
use crate::base::error::KvError;
use crate::base::monitor::KvMonitor;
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

/// `None` leaves the database out.
impl<C: Cursor> Cursor for Option<C> {
    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.as_ref()?.item()
    }

    fn status(&self) -> Result<(), rocksdb::Error> {
        self.as_ref().map_or(Ok(()), C::status)
    }

    fn advance(&mut self) {
        if let Some(cursor) = self {
            cursor.advance();
        }
    }
}

/// The database's key before which a walk under a tag ends.
pub(super) fn stored_end(space: GroupId, tag: u8, end: Option<&[u8]>) -> Vec<u8> {
    end.map_or_else(|| group_key(space, tag + 1).to_vec(), |end| stored_key(space, tag, end).to_vec())
}

/// For an iterator that ends where its walk does. Otherwise the search for one more key would go through all deleted
/// keys behind the end.
pub(super) fn options_before(end: impl Into<Vec<u8>>) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound(end);
    // The last iterator that needs an old file would otherwise delete it, perhaps on the node's loop.
    options.set_background_purge_on_iterator_cleanup(true);
    options
}

/// An iterator with [these options](options_before).
pub(super) fn iterator_before(db: &DB, end: Vec<u8>) -> DBRawIterator<'_> {
    db.raw_iterator_opt(options_before(end))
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

/// A key, and the record that it had at an earlier revision.
pub(crate) type Replaced = (Vec<u8>, Option<Vec<u8>>);

/// A [walk] whose visitor may fail. An error of the database fails the store.
pub(super) fn walk_merged<'a, B>(
    monitor: &KvMonitor,
    changes: impl Iterator<Item = Changed<'a>>,
    stored: &mut impl Cursor,
    mut visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
) -> Result<Option<B>, KvError> {
    let ended = walk(changes, stored, |key, value| match visit(key, value) {
        Ok(flow) => flow.map_break(Ok),
        Err(error) => ControlFlow::Break(Err(error)),
    });
    ended.map_err(|error| monitor.database("scanning", error))?.transpose()
}

impl Backend {
    /// [Walks](walk) the user's keys. The records in `past`, which is in order, count in place of the present ones.
    pub(crate) fn walk_keys<B>(
        &self,
        (start, end): Bounds<'_>,
        past: &[Replaced],
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        let older = self.flushing.iter().flat_map(|buffer| buffer.range(start, end));
        let past = past.iter().map(|(key, record)| (&key[..], record.as_deref()));
        self.walk_stored(DATA, (start, end), newest(past, newest(self.active.range(start, end), older)), visit)
    }

    /// [Walks](walk) the user's present keys from `start` on, and puts no block into RocksDB's cache. A walk through the
    /// whole store would push out the blocks that clients need, and fill the cache of a node that nobody reads.
    pub(crate) fn walk_keys_uncached<B>(
        &self,
        start: &[u8],
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_iterate_upper_bound(stored_end(self.space, DATA, None));
        let mut stored = self.db.raw_iterator_opt(options);
        stored.seek(self.stored_key(DATA, start));
        self.walk_keys_with((start, None), &mut stored, visit)
    }

    /// [Walks](walk) the user's present keys. `stored` has the same bounds.
    pub(super) fn walk_keys_with<B>(
        &self,
        (start, end): Bounds<'_>,
        stored: &mut impl Cursor,
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        let older = self.flushing.iter().flat_map(|buffer| buffer.range(start, end));
        walk_merged(&self.monitor, newest(self.active.range(start, end), older), stored, visit)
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
        let changes = self.tagged_changes(tag, (start, end));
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

    /// See [`Source::walk_index`](super::Source::walk_index).
    pub(super) fn walk_index(
        &self,
        (start, end): Bounds<'_>,
        reach: Reach,
        mut visit: impl FnMut(&[u8], &[u8]) -> Visited<Option<Vec<u8>>>,
    ) -> Result<(), KvError> {
        let tag = Tag::ByKey.byte();
        let mut stored = (reach == Reach::Disk).then(|| iterator_before(&self.db, stored_end(self.space, tag, end)));
        let mut from = Some(start.to_vec());
        while let Some(start) = from {
            if let Some(stored) = &mut stored {
                stored.seek(self.stored_key(tag, &start));
            }
            let changes = self.tagged_changes(tag, (&start, end));
            from = walk_merged(&self.monitor, changes, &mut stored, &mut visit)?.flatten();
        }
        Ok(())
    }

    pub(super) fn tagged_changes<'a>(&'a self, tag: u8, (start, end): Bounds<'a>) -> impl Iterator<Item = Changed<'a>> {
        let older = self.flushing.iter().flat_map(move |buffer| buffer.tagged.range(tag, start, end));
        newest(self.active.tagged.range(tag, start, end), older)
    }

    fn walk_stored<'a, B>(
        &self,
        tag: u8,
        (start, end): Bounds<'_>,
        changes: impl Iterator<Item = Changed<'a>>,
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        let mut stored = iterator_before(&self.db, stored_end(self.space, tag, end));
        stored.seek(self.stored_key(tag, start));
        walk_merged(&self.monitor, changes, &mut stored, visit)
    }
}
