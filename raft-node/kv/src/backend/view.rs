//! The store at one point in time, for a reader on another thread. Making a view begins no flush.
//!
//! A view has the buffer that was being flushed, and iterators, which see no later write and keep the files that they
//! need. An [`Excerpt`] adds what the reader needs of the active buffer. A view takes no snapshot in RocksDB, for the same
//! reason as a [cut](super::snapshot).
//!
//! Iterators can use neither filters nor batches, and their ends are fixed. So a view also asks the database itself, and
//! takes the answer if no later state can have got there yet.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Receiver, Sender, channel};

use raft_core::GroupId;
use rocksdb::{DB, DBRawIterator};
use self_cell::self_cell;

use super::fetch::{Fetched, StoredValues};
use super::retention::{Retention, Share};
use super::walk::{Cursor, iterator_before, stored_end, walk_merged};
use super::{Backend, Bounds, Reach, Replaced, Source, Tag, ValueLocation, Visited, stored_key};
use crate::base::error::KvError;
use crate::base::monitor::KvMonitor;
use crate::buffer::list::List;
use crate::buffer::records::BufferedChange;
use crate::buffer::value_cache::ValueCache;
use crate::buffer::{Buffer, Changed, newest};
use crate::db::layout::{DATA, group_key};

/// What a backend tells its views.
#[derive(Default)]
struct Signals {
    /// Grows before each flush and each restore.
    epoch: AtomicU64,
    is_closed: AtomicBool,
}

/// A backend's side of its views.
pub(super) struct Views {
    signals: Arc<Signals>,
    /// Each view has a clone. Nothing is ever sent.
    alive: Option<Sender<()>>,
    ended: Receiver<()>,
    /// For the active buffer, and for the one that was flushed last.
    active: Arc<Retention>,
    flushing: Arc<Retention>,
}

impl Views {
    pub(super) fn new() -> Self {
        let (alive, ended) = channel();
        Views { signals: Arc::default(), alive: Some(alive), ended, active: Arc::default(), flushing: Arc::default() }
    }

    /// Must be called before the database gets anything that the present views do not have.
    pub(super) fn outdate(&self) {
        self.signals.epoch.fetch_add(1, SeqCst);
    }

    /// The active buffer is about to be flushed, and a new one takes its place.
    pub(super) fn begin_flush(&mut self) {
        self.outdate();
        self.flushing = std::mem::take(&mut self.active);
    }

    /// The store lets go of the buffer that it has flushed, which has so many bytes.
    pub(super) fn leave_flushed(&mut self, bytes: usize) {
        std::mem::take(&mut self.flushing).leave_to_views(bytes);
    }

    /// The same for an active buffer that is never flushed.
    pub(super) fn leave_active(&mut self, bytes: usize) {
        std::mem::take(&mut self.active).leave_to_views(bytes);
    }
}

/// Waits for the readers. As long as a view lives, nobody else can open the database.
impl Drop for Views {
    fn drop(&mut self) {
        self.signals.is_closed.store(true, SeqCst);
        self.alive = None;
        let _ = self.ended.recv();
    }
}

struct Iterators<'a> {
    /// For the user's keys.
    keys: RefCell<DBRawIterator<'a>>,
    /// For all tags of history.
    history: RefCell<DBRawIterator<'a>>,
}

self_cell!(
    struct Pinned {
        owner: Arc<DB>,
        #[not_covariant]
        dependent: Iterators,
    }
);

/// The state as of the last flush that was begun, whether that is done or not.
pub(crate) struct View {
    pinned: Pinned,
    /// The database's key before which the iterator for the user's keys ends.
    keys_end: Vec<u8>,
    space: GroupId,
    flushing: Option<Arc<Buffer>>,
    share_of_flushing: Option<Share>,
    value_cache: Arc<ValueCache>,
    monitor: KvMonitor,
    signals: Arc<Signals>,
    epoch: u64,
    /// Is dropped after `pinned`.
    _alive: Option<Sender<()>>,
}

/// What the active buffer has for some ranges of keys. It lacks the deletions in history, which no reader needs.
#[derive(Default)]
pub(crate) struct Excerpt {
    /// Copies of the records. That of a deleted key is empty.
    keys: List,
    /// Copies of the entries under [`Tag::ByKey`].
    index: List,
    /// These two share their memory with the buffer.
    changes: List,
    values: List,
    share: Option<Share>,
}

impl Excerpt {
    /// The memory of its copies, and that of the buffer if this excerpt [has to count it](Share::bytes).
    pub(crate) fn bytes(&self) -> usize {
        self.keys.bytes() + self.index.bytes() + self.share.as_ref().map_or(0, Share::bytes)
    }
}

impl Backend {
    /// A view for a reader of the keys before `end`.
    pub(crate) fn view(&self, end: Option<&[u8]>) -> View {
        let keys_end = stored_end(self.space, DATA, end);
        // The only write that can come between the two is that of `flushing`, which counts before the database anyway.
        let pinned = Pinned::new(self.db.clone(), |db| Iterators {
            keys: iterator_before(db, keys_end.clone()).into(),
            history: iterator_before(db, group_key(self.space, u8::MAX).to_vec()).into(),
        });
        View {
            pinned,
            keys_end,
            space: self.space,
            flushing: self.flushing.clone(),
            share_of_flushing: self.flushing.as_ref().map(|_| self.views.flushing.share()),
            value_cache: self.value_cache.clone(),
            monitor: self.monitor.clone(),
            signals: self.views.signals.clone(),
            epoch: self.views.signals.epoch.load(SeqCst),
            _alive: self.views.alive.clone(),
        }
    }

    /// What the active buffer has in these ranges of `keys`, and of the `index` under [`Tag::ByKey`]. The ranges of each
    /// kind must ascend, and not overlap.
    pub(crate) fn excerpt<'a>(
        &self,
        keys: impl Iterator<Item = Bounds<'a>>,
        index: impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)>,
    ) -> Excerpt {
        let mut excerpt = Excerpt::default();
        let mut copy = |key: &[u8], change: BufferedChange<'_>| excerpt.keys.append(key, &[change.unwrap_or_default()]);
        for (start, end) in keys {
            // A single key does not need the order of the buffer, which makes each later put more expensive.
            if end.is_some_and(|end| end.strip_suffix(&[0]) == Some(start)) {
                self.active.get(start).into_iter().for_each(|change| copy(start, change));
            } else {
                self.active.range(start, end).for_each(|(key, change)| copy(key, change));
            }
        }
        let list = |tag: Tag| self.active.tagged.list(tag.byte());
        if let Some(all) = list(Tag::ByKey) {
            for (start, end) in index {
                within(all, (&start, end.as_deref())).for_each(|(name, number)| excerpt.index.append(name, &[number]));
            }
        }
        if excerpt.keys.bytes() > 0 {
            excerpt.values = list(Tag::Value).map_or_default(List::share);
        }
        if excerpt.index.bytes() > 0 {
            excerpt.changes = list(Tag::Change).map_or_default(List::share);
        }
        if excerpt.values.bytes() + excerpt.changes.bytes() > 0 {
            excerpt.share = Some(self.views.active.share());
        }
        excerpt
    }
}

fn within<'a>(list: &'a List, (start, end): Bounds<'a>) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    list.starting_at(start).take_while(move |(key, _)| end.is_none_or(|end| *key < end))
}

/// An excerpt's copy as a change.
fn change(copy: &[u8]) -> BufferedChange<'_> {
    (!copy.is_empty()).then_some(copy)
}

fn changes<'a>(list: &'a List, bounds: Bounds<'a>) -> impl Iterator<Item = Changed<'a>> {
    within(list, bounds).map(|(key, copy)| (key, change(copy)))
}

/// An iterator that may go on behind the end of its walk.
struct Bounded<'a, 'db> {
    iterator: &'a mut DBRawIterator<'db>,
    end: &'a [u8],
}

impl Cursor for Bounded<'_, '_> {
    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.iterator.item().filter(|(key, _)| *key < self.end)
    }

    fn status(&self) -> Result<(), rocksdb::Error> {
        self.iterator.status()
    }

    fn advance(&mut self) {
        self.iterator.next();
    }
}

impl View {
    /// The state with the changes of an excerpt that was made together with the view. Only the excerpt's ranges may be
    /// read.
    pub(crate) fn with<'a>(&'a self, excerpt: &'a Excerpt) -> Layers<'a> {
        Layers { view: self, excerpt }
    }

    /// The memory of the buffer that was being flushed, if this view [has to count it](Share::bytes).
    pub(crate) fn bytes(&self) -> usize {
        self.share_of_flushing.as_ref().map_or(0, Share::bytes)
    }

    /// Whether the store is being closed, and waits for the reader to drop this view.
    pub(crate) fn is_closed(&self) -> bool {
        self.signals.is_closed.load(SeqCst)
    }

    fn db(&self) -> &DB {
        self.pinned.borrow_owner()
    }

    /// Whether all that was read from the database itself so far belongs to this view.
    fn is_current(&self) -> bool {
        self.signals.epoch.load(SeqCst) == self.epoch
    }

    /// Lends the view's own iterator for a tag.
    fn with_pinned<T>(&self, tag: u8, read: impl FnOnce(&mut DBRawIterator<'_>) -> T) -> T {
        self.pinned.with_dependent(|_, iterators| {
            let iterator = if tag == DATA { &iterators.keys } else { &iterators.history };
            read(&mut iterator.borrow_mut())
        })
    }

    /// Lends a cursor for the keys under a tag before `end`. If possible, its iterator ends there too.
    fn with_cursor<T>(&self, tag: u8, end: Option<&[u8]>, read: impl FnOnce(Bounded<'_, '_>) -> T) -> T {
        let end = &stored_end(self.space, tag, end);
        if *end != self.keys_end {
            let mut iterator = iterator_before(self.db(), end.clone());
            if self.is_current() {
                return read(Bounded { iterator: &mut iterator, end });
            }
        }
        self.with_pinned(tag, |iterator| read(Bounded { iterator, end }))
    }

    /// The value of a key in the database, as it was when the view was made.
    fn get(&self, tag: u8, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        let stored = self.db().get_pinned(stored_key(self.space, tag, key));
        let stored = stored.map_err(|error| self.monitor.database("reading a key", error))?;
        // What history has under a change may be removed, but is never replaced.
        if self.is_current() || tag != DATA && stored.is_some() {
            return Ok(stored.as_deref().map(<[u8]>::to_vec));
        }
        self.seek(tag, key)
    }

    /// The same by the view's own iterator.
    fn seek(&self, tag: u8, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        let key = stored_key(self.space, tag, key);
        self.with_pinned(tag, |iterator| {
            iterator.seek(&key);
            iterator.status().map_err(|error| self.monitor.database("reading a key", error))?;
            Ok(iterator.item().filter(|(found, _)| **found == *key).map(|(_, value)| value.to_vec()))
        })
    }
}

/// An excerpt over its view.
pub(crate) struct Layers<'a> {
    view: &'a View,
    excerpt: &'a Excerpt,
}

impl Layers<'_> {
    /// The newest change of a user's key, if it is in one of the buffers.
    fn changed(&self, key: &[u8]) -> Option<BufferedChange<'_>> {
        self.excerpt.keys.get(key).map(change).or_else(|| self.view.flushing.as_ref()?.get(key))
    }

    fn buffered(&self, tag: Tag, key: &[u8]) -> Option<BufferedChange<'_>> {
        let list = if tag == Tag::Value { &self.excerpt.values } else { &self.excerpt.changes };
        list.get(key).map(Some).or_else(|| self.view.flushing.as_ref()?.tagged.get(tag.byte(), key))
    }
}

impl Source for Layers<'_> {
    fn monitor(&self) -> &KvMonitor {
        &self.view.monitor
    }

    fn value_cache(&self) -> &ValueCache {
        &self.view.value_cache
    }

    fn stored(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        match self.changed(key) {
            Some(change) => Ok(change.map(<[u8]>::to_vec)),
            None => self.view.get(DATA, key),
        }
    }

    fn is_deleted_in_buffers(&self, key: &[u8]) -> bool {
        self.changed(key) == Some(None)
    }

    fn tagged(&self, tag: Tag, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        match self.buffered(tag, key) {
            Some(change) => Ok(change.map(<[u8]>::to_vec)),
            None => self.view.get(tag.byte(), key),
        }
    }

    fn values(&self, places: &[ValueLocation]) -> Result<Vec<Fetched<'_>>, KvError> {
        let view = self.view;
        let buffered = |id: &[u8]| self.buffered(Tag::Value, id).flatten();
        let stored =
            StoredValues { db: view.db(), space: view.space, cache: &view.value_cache, monitor: &view.monitor };
        // The database itself may have lost a value to a sweep or a restore.
        stored.fetch(places, buffered, |id| view.seek(Tag::Value.byte(), id))
    }

    fn walk_keys<B>(
        &self,
        (start, end): Bounds<'_>,
        past: &[Replaced],
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        let view = self.view;
        let older = view.flushing.iter().flat_map(|buffer| buffer.range(start, end));
        let past = past.iter().map(|(key, record)| (&key[..], record.as_deref()));
        let changes = newest(past, newest(changes(&self.excerpt.keys, (start, end)), older));
        view.with_cursor(DATA, end, |mut stored| {
            stored.iterator.seek(stored_key(view.space, DATA, start));
            walk_merged(&view.monitor, changes, &mut stored, visit)
        })
    }

    fn walk_index(
        &self,
        (start, end): Bounds<'_>,
        reach: Reach,
        mut visit: impl FnMut(&[u8], &[u8]) -> Visited<Option<Vec<u8>>>,
    ) -> Result<(), KvError> {
        let (view, tag) = (self.view, Tag::ByKey.byte());
        let mut walk = |mut stored: Option<Bounded<'_, '_>>| {
            let mut from = Some(start.to_vec());
            while let Some(start) = from {
                if let Some(stored) = &mut stored {
                    stored.iterator.seek(stored_key(view.space, tag, &start));
                }
                let older = view.flushing.iter().flat_map(|buffer| buffer.tagged.range(tag, &start, end));
                let changes = newest(changes(&self.excerpt.index, (&start, end)), older);
                from = walk_merged(&view.monitor, changes, &mut stored, &mut visit)?.flatten();
            }
            Ok(())
        };
        match reach {
            Reach::Memory => walk(None),
            Reach::Disk => view.with_cursor(tag, end, |stored| walk(Some(stored))),
        }
    }
}
