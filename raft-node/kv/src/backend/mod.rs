//! Keys and values: the newest changes in memory, everything else in a RocksDB, where the mutations of many batches and
//! the applied index become visible together.
//!
//! It stores the user's keys, the keys under a [`Tag`] and the bytes of sessions. It decodes no command.

pub(crate) mod at_hand;
mod fetch;
mod flush;
mod gaps;
mod lookup;
mod preload;
mod record;
mod restore;
mod retention;
pub(super) mod snapshot;
mod source;
mod staging;
mod tag;
#[cfg(test)]
mod testing;
mod values;
mod view;
mod walk;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(super) use gaps::KnownGaps;
pub(super) use lookup::Reach;
pub(super) use preload::FEWEST_PRELOADED;
use raft_core::{GroupId, LogId, LogIndex, SnapshotMeta, Term};
use raft_storage::{Pace, head_start};
pub(super) use record::{Record, Value};
use rocksdb::{DB, Direction, IteratorMode, Range, ReadOptions};
use smallvec::SmallVec;
pub(super) use source::Source;
pub(super) use staging::{StagedFiles, Staging, Validators};
pub(super) use tag::{CLUSTER_ID_KEY, MARKS_KEY, MEMBERS_KEY, STATE_KEY, Tag};
pub(super) use values::ValueLocation;
use view::Views;
pub(super) use view::{Excerpt, Layers, View};
pub(super) use walk::{Bounds, Replaced, Visited, deleted_keys_passed};

use crate::base::error::KvError;
use crate::base::identity::KvIdentity;
use crate::base::monitor::KvMonitor;
use crate::buffer::Buffer;
use crate::buffer::recent::Recent;
use crate::buffer::value_cache::ValueCache;
use crate::db::backpressure::Throttle;
use crate::db::collector::{Collector, Usage};
use crate::db::flush::Flusher;
use crate::db::layout::{APPLIED, DATA, PREFIX, SESSION, group_key};
use crate::db::open::KvOptions;
use crate::db::scrub::scrub;
use crate::db::{files, open};

/// The buffers and the database as one.
///
/// A key's newest change is in `active`, else in `flushing`, else in the database, some of which `recent` caches.
pub(super) struct Backend {
    /// Is dropped first, and waits until no view has the database.
    views: Views,
    db: Arc<DB>,
    dir: PathBuf,
    identity: KvIdentity,
    /// The space that counts, and the snapshot that it was restored from, if any.
    space: GroupId,
    restored: Option<SnapshotMeta>,
    /// Index up to which the state is durable, and up to which it will be once `flushing` is written.
    flushed: LogIndex,
    flushing_to: LogIndex,
    /// Takes the changes.
    active: Buffer,
    /// Is being written to the database.
    flushing: Option<Arc<Buffer>>,
    throttle: Throttle,
    monitor: KvMonitor,
    flusher: Flusher,
    /// Is dropped after `flusher`, which could not flush without it.
    collector: Collector,
    recent: Recent,
    /// Has the memory that the other two caches leave: see [`fit_value_cache`](Self::fit_value_cache).
    value_cache: Arc<ValueCache>,
    /// The present records of keys that were put with a separate value, which their next put has to look up, or that
    /// were [preloaded](Self::preload). Each change updates it, so a flush does not empty it.
    written_records: Recent,
    /// A snapshot is to be cut as soon as no buffer is being written: see `can_cut`.
    cut_is_wanted: bool,
    /// Bytes of log entries that a crash would have to replay, `flushing` not counted.
    replay_bytes: usize,
    /// Part of the limits by which the first buffer is written out before it is full, so that nodes take turns. Then
    /// zero.
    ahead: f64,
    options: KvOptions,
    /// For reads of what RocksDB has in memory, and nothing else.
    at_hand: ReadOptions,
    /// For all other lookups. The bindings would allocate the defaults for each.
    anywhere: ReadOptions,
    /// A key or a record under construction; kept for its capacity.
    key: Vec<u8>,
}

impl Backend {
    /// Opens the database in `dir`, which is created if it does not exist. Also returns the last entry that it contains.
    pub(super) fn open(dir: &Path, identity: &KvIdentity, options: &KvOptions) -> Result<(Self, LogId), KvError> {
        let db = Arc::new(open::open(dir, identity, options)?);
        // Only now: the open database locks the directory.
        files::clear_away(dir);
        let no_thread = |source| KvError::Directory { dir: dir.to_owned(), source };
        let monitor = KvMonitor::new(dir);
        let flusher = Flusher::start(db.clone(), dir.to_owned(), options, monitor.clone()).map_err(no_thread)?;
        let collector = Collector::start(db.clone(), options, monitor.clone()).map_err(no_thread)?;
        let mut backend = Backend {
            views: Views::new(),
            db,
            dir: dir.to_owned(),
            identity: identity.clone(),
            space: GroupId::FIRST,
            restored: None,
            flushed: LogIndex::ZERO,
            flushing_to: LogIndex::ZERO,
            active: Buffer::default(),
            flushing: None,
            throttle: Throttle::default(),
            monitor,
            flusher,
            collector,
            recent: Recent::new(options.value_cache_bytes),
            value_cache: Arc::default(),
            written_records: Recent::new(options.value_cache_bytes.saturating_mul(4)),
            cut_is_wanted: false,
            replay_bytes: 0,
            ahead: head_start(identity.node, GroupId::FIRST),
            options: options.clone(),
            at_hand: lookup::at_hand(),
            anywhere: ReadOptions::default(),
            key: Vec::new(),
        };
        (backend.space, backend.restored) = backend.read_space()?;
        let applied = backend.read_applied()?;
        backend.flushed = applied.index;
        backend.fit_value_cache();
        Ok((backend, applied))
    }

    fn read_applied(&self) -> Result<LogId, KvError> {
        let key = group_key(self.space, APPLIED);
        let value = self.db.get_pinned(key).map_err(|e| self.database("reading the applied index", e))?;
        let Some(value) = value else { return Ok(LogId::ZERO) };
        let Ok(bytes) = <[u8; 16]>::try_from(&value[..]) else {
            return Err(self.damaged("the applied index has the wrong length"));
        };
        let (term, index) = (u128::from_be_bytes(bytes) >> 64, u128::from_be_bytes(bytes));
        Ok(LogId::new(Term(term as u64), LogIndex(index as u64)))
    }

    /// Gives `load` the key and the value of each session in the database. It returns `false` if it cannot decode them.
    pub(super) fn read_sessions(&self, mut load: impl FnMut(&[u8], &[u8]) -> bool) -> Result<(), KvError> {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(group_key(self.space, SESSION + 1));
        let from = group_key(self.space, SESSION);
        let stored = self.db.iterator_opt(IteratorMode::From(&from, Direction::Forward), options);
        for item in stored {
            let (key, value) = item.map_err(|e| self.database("reading sessions", e))?;
            if !load(key.get(PREFIX..).unwrap_or_default(), &value) {
                return Err(self.damaged("a session cannot be decoded"));
            }
        }
        Ok(())
    }

    /// Sets a key as while history is off: it has no lease, and counts as created at this revision.
    #[inline]
    pub(super) fn put(&mut self, key: &[u8], revision: u64, value: &[u8]) {
        self.active.put(key, revision, value);
    }

    #[inline]
    pub(super) fn put_record(&mut self, key: &[u8], record: Record<'_>) {
        let (first, numbers, value) = record.to_parts();
        self.key.clear();
        self.key.extend_from_slice(&numbers);
        self.key.extend_from_slice(value);
        self.active.put(key, first, &self.key);
    }

    #[inline]
    pub(super) fn delete(&mut self, key: &[u8]) {
        self.written_records.forget(key);
        self.active.delete(key);
    }

    /// The [format](crate::base::identity::FORMAT) of the directory.
    pub(super) fn format(&self) -> Result<u32, KvError> {
        open::format(&self.db).map_err(|e| self.database("reading its format", e))
    }

    /// Gives it at least this format, durably.
    pub(super) fn raise_format(&self, least: u32) -> Result<(), KvError> {
        open::raise_format(&self.db, &self.identity, least).map_err(|e| self.database("raising its format", e))
    }

    /// Has the files of the user's keys from `first` to `last` rewritten in the background, without the deleted ones.
    pub(super) fn clear_deleted_keys(&self, first: &[u8], last: &[u8]) {
        self.collector.clear_deleted_keys(self.stored_key(DATA, first).to_vec(), self.stored_key(DATA, last).to_vec());
    }

    /// The bytes that the user's keys from `first` to `last` take in the files, roughly.
    pub(super) fn size_of_keys(&self, first: &[u8], last: &[u8]) -> u64 {
        let (first, last) = (self.stored_key(DATA, first), self.stored_key(DATA, last));
        self.db.get_approximate_sizes(&[Range::new(&first, &last)]).first().copied().unwrap_or(0)
    }

    /// Has the files rewritten in the background, so that what was deleted and written out frees its space.
    pub(super) fn reclaim_space(&self) {
        self.collector.sweep_before(GroupId(self.space.0.saturating_add(1)));
    }

    /// The size of the state's files: compressed, and with some garbage.
    pub(super) fn approximate_size(&self) -> Option<u64> {
        let (from, to) = (group_key(self.space, 0), group_key(self.space, u8::MAX));
        let tables = *self.db.get_approximate_sizes(&[Range::new(&from, &to)]).first()?;
        Some(tables + Usage::of(&self.db).ok()?.large_values())
    }

    /// One pass over the files.
    pub(super) fn scrub(&self) -> impl FnMut(Pace<'_>) -> bool + Send + use<> {
        let (db, monitor) = (Arc::downgrade(&self.db), self.monitor.clone());
        move |pace| scrub(&db, &monitor, pace)
    }

    pub(super) fn monitor(&self) -> &KvMonitor {
        &self.monitor
    }

    /// Fails the store, because what it holds makes no sense.
    pub(super) fn damaged(&self, what: &str) -> KvError {
        self.monitor.damaged(what)
    }

    /// The database's key for one under a tag.
    fn stored_key(&self, tag: u8, key: &[u8]) -> SmallVec<u8, 128> {
        stored_key(self.space, tag, key)
    }

    fn database(&self, doing: &'static str, source: rocksdb::Error) -> KvError {
        self.monitor.database(doing, source)
    }
}

/// The database's key for one under a tag in this space.
fn stored_key(space: GroupId, tag: u8, key: &[u8]) -> SmallVec<u8, 128> {
    let mut stored = SmallVec::from(&group_key(space, tag));
    stored.extend_from_slice_copy(key);
    stored
}
