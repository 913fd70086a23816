//! The store for production: RocksDB, one database for the logs and hard states of all groups of a node.

mod begun;
mod bounds;
mod buffer;
mod catalog;
mod changes;
pub(crate) mod copies;
mod direct;
mod extent;
mod framing;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod manifest;
mod meta;
mod open;
mod options;
mod peers;
mod positions;
mod purge;
mod reader;
mod record;
mod scan;
mod scrub;
mod torn;
mod vacated;
mod waste;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use raft_core::{GroupId, LogId, NodeId, Write};
use rocksdb::{ColumnFamily, DB, DBRawIterator, ErrorKind, ReadOptions, WriteOptions};

use begun::Begun;
use buffer::Buffer;
use catalog::Catalog;
use changes::{Changes, Head};
pub use copies::roll_back_manifest;
use extent::ManifestEnd;
pub(crate) use extent::check_exists;
pub use framing::{FramingError, check_framing};
pub use manifest::ingested_paths;
use meta::Founders;
pub use meta::Identity;
pub(crate) use open::{create_dir, create_log_dir, has_database, owner, room, sync_parent};
pub use options::Options;
pub use peers::{Acquaintance, KnownPeers};
use purge::Purger;
pub use reader::{Health, RocksReader};
use record::Key;
use scan::{GroupState, Scanned};
pub use scrub::{Pace, scrub_database};
pub use torn::cut_unfinished_write;

use crate::error::StorageError;
use crate::fold::Effect;
use crate::mark::{self, IfShort, Mark, MarkFile, Marker, Position};
use crate::metrics::StorageMetrics;
use crate::outline;
use crate::storage::{RecoveredLog, Remains, Storage};

/// Column family of the entries.
const RECORDS: &str = rocksdb::DEFAULT_COLUMN_FAMILY_NAME;
/// Column family of everything else.
const META: &str = "meta";

/// Logs and hard states in RocksDB. See the [crate documentation](crate) for the format and what it promises.
///
/// The directory stays locked until the storage *and* all its readers are dropped.
pub struct RocksStorage {
    buffer: Buffer,
    /// `None` while the store is being opened, or is short.
    marker: Option<Marker>,
    /// The mark, if the log ends below it. It stays as it is until the first write.
    short_of: Option<MarkFile>,
    db: Arc<DB>,
    dir: PathBuf,
    incarnation: u128,
    /// Format of the directory.
    format: u32,
    head: Head,
    groups: BTreeMap<GroupId, GroupState>,
    catalog: Arc<Catalog>,
    begun: Arc<Begun>,
    purger: Purger,
    synced: WriteOptions,
    poison: Poison,
    /// What [`known_peers`](Self::known_peers) has returned for each group.
    known_peers: Mutex<BTreeMap<GroupId, KnownPeers>>,
    metrics: Arc<StorageMetrics>,
}

/// The error of the first write that failed; after it, nothing is written any more. Shared by all that write to the
/// database: an error of one is final for all.
#[derive(Clone, Debug, Default)]
pub(crate) struct Poison(Arc<OnceLock<Arc<str>>>);

impl Poison {
    pub(crate) fn by(&self, error: &StorageError) {
        // Only the first error is kept: it is the cause.
        let _ = self.0.set(error.to_string().into());
    }

    pub(crate) fn check(&self) -> Result<(), StorageError> {
        match self.0.get() {
            Some(cause) => Err(StorageError::Poisoned { cause: cause.clone() }),
            None => Ok(()),
        }
    }
}

impl RocksStorage {
    /// Opens the directory of `identity`, creates it when it is absent or empty, and verifies every record in it: a second or two for
    /// each GiB.
    ///
    /// # Errors
    /// The directory is in use, belongs to another node or cluster, comes from a newer version, is damaged, or holds
    /// something else. The message says where, and the data are left as they are.
    pub fn open(dir: impl AsRef<Path>, identity: &Identity, options: &Options) -> Result<Self, StorageError> {
        Self::open_with_mark(dir.as_ref(), identity, options, None, IfShort::Refuse)
    }

    /// See [`StoreOptions::mark_file`](crate::StoreOptions::mark_file).
    pub(crate) fn open_with_mark(
        dir: &Path,
        identity: &Identity,
        options: &Options,
        mark_file: Option<PathBuf>,
        if_short: IfShort,
    ) -> Result<Self, StorageError> {
        let mut marks = MarkFile::read(mark_file.unwrap_or_else(|| dir.join(mark::NAME)))?;
        if if_short == IfShort::Accept && copies::is_short(dir, &mut marks)? {
            let options = Options { accepts_short_wal: true, ..options.clone() };
            let storage = Self::open_as(meta::STORE_FORMAT, dir, identity, &options, &marks.without_end())?;
            return Ok(RocksStorage { short_of: Some(marks), ..storage });
        }
        let mut storage = Self::open_as(meta::STORE_FORMAT, dir, identity, options, &marks)?;
        storage.keep_mark(marks, Position::default)?;
        Ok(storage)
    }

    /// For a store that keeps its entries elsewhere, and never calls [`write`](Storage::write). It calls
    /// [`keep_mark`](Self::keep_mark) when it has verified them.
    pub(crate) fn open_without_records(
        dir: &Path,
        identity: &Identity,
        options: &Options,
        marks: &MarkFile,
    ) -> Result<Self, StorageError> {
        Self::open_as(meta::FORMAT_WITHOUT_RECORDS, dir, identity, options, marks)
    }

    fn open_as(
        format: u32,
        dir: &Path,
        identity: &Identity,
        options: &Options,
        marks: &MarkFile,
    ) -> Result<Self, StorageError> {
        let (begin, catalog) = (Instant::now(), Arc::default());
        open::prepare(dir, identity, marks)?;
        let options = &options.for_disk(crate::background::disk_bytes(dir));
        let (db, incarnation) = open::open(dir, identity, options, format, &catalog, marks)?;
        let Scanned { groups, mut ledger, generation } = scan::scan(&db, options)?;
        tracing::info!(
            dir = %dir.display(),
            groups = groups.len(),
            bytes = groups.values().map(|group| group.outline.bytes).sum::<u64>(),
            millis = begin.elapsed().as_millis() as u64,
            "log opened and verified"
        );
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        let db = Arc::new(db);
        groups.iter().for_each(|(group, state)| catalog.publish(*group, state));
        let purger = Purger::start(db.clone(), options)
            .map_err(|error| StorageError::engine("start the thread that purges", error))?;
        purger.offer(&mut ledger, generation);
        Ok(RocksStorage {
            purger,
            marker: None,
            short_of: None,
            catalog,
            begun: Arc::default(),
            db,
            dir: dir.to_owned(),
            incarnation,
            format,
            head: Head { generation, ledger, scratch: Vec::new(), record_limit: options.record_limit() },
            groups,
            synced,
            buffer: Buffer::new(identity.node, options),
            poison: Poison::default(),
            known_peers: Mutex::default(),
            metrics: Arc::default(),
        })
    }

    /// Brings the high-water mark up to date, and keeps it so. `journal` says where the durable frames end.
    pub(crate) fn keep_mark(
        &mut self,
        marks: MarkFile,
        journal: impl Fn() -> Position + Send + 'static,
    ) -> Result<(), StorageError> {
        if marks.mark().is_none() && !self.is_unused() {
            tracing::warn!(dir = %self.dir.display(), "the log has no high-water mark: it is taken to be complete, and gets one");
        }
        let (db, incarnation, mut manifest) = (self.db.clone(), self.incarnation, ManifestEnd::new(&self.dir));
        // Every write is synced, and RocksDB counts it only when that has succeeded. What it recovers, it flushes.
        let durable = move || {
            let manifest = manifest.durable()?;
            Ok(Mark { incarnation, sequence: db.latest_sequence_number(), journal: journal(), manifest })
        };
        self.marker = Some(Marker::start(marks, self.poison.clone(), durable)?);
        Ok(())
    }

    /// Random id, drawn when the directory was created. A node that has lost its disk can be recognised by its new one.
    pub fn incarnation(&self) -> u128 {
        self.incarnation
    }

    pub(crate) fn is_short(&self) -> bool {
        self.short_of.is_some()
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The voters with which a group began, if they were pinned.
    ///
    /// # Errors
    /// The storage is poisoned, or the stored founders are damaged.
    pub fn founders(&self, group: GroupId) -> Result<Option<Vec<NodeId>>, StorageError> {
        let stored = self.stored_founders(group)?.filter(|_| self.check_there(group).is_ok());
        Ok(stored.map(|founders| match founders {
            Founders::Voters(voters) => voters,
            Founders::Returned(_) => Vec::new(),
        }))
    }

    /// The incarnations by which a group knows its other nodes. If a change to them cannot be written, the whole
    /// storage is poisoned.
    ///
    /// # Errors
    /// The stored incarnations are damaged.
    pub fn known_peers(&self, group: GroupId) -> Result<KnownPeers, StorageError> {
        let mut all = self.known_peers.lock();
        if let Some(known) = all.get(&group) {
            return Ok(known.clone());
        }
        let known = KnownPeers::open(&self.db, group, self.poison.clone())?;
        all.insert(group, known.clone());
        Ok(known)
    }

    /// Pins the voters with which a group begins: the first call stores them durably, and every later call must name
    /// the same, also after a restart.
    ///
    /// Two nodes that start from different voters could each find a majority of its own.
    ///
    /// # Errors
    /// [`StorageError::WrongFounders`] when the group began with other voters: nothing has changed, correct the
    /// configuration. Any other error is final, for all groups: they share the disk whose sync failed.
    pub fn pin_founders(&mut self, group: GroupId, voters: &[NodeId]) -> Result<(), StorageError> {
        self.poison.check()?;
        self.check_there(group)?;
        let key = meta::key(group, meta::Tag::Founders);
        match self.founders(group)? {
            Some(found) if found == voters => Ok(()),
            Some(found) => Err(StorageError::WrongFounders { dir: self.dir.clone(), expected: voters.to_vec(), found }),
            None => {
                let value = meta::encode_founders(&key, &Founders::Voters(voters.to_vec()));
                self.db
                    .put_cf_opt(column(&self.db, META)?, key, value, &self.synced)
                    .map_err(|error| StorageError::engine("write the initial members", error))
                    .inspect_err(|error| self.poison.by(error))?;
                self.groups.entry(group).or_default();
                Ok(())
            }
        }
    }

    /// Durably takes back [`pin_founders`](Self::pin_founders).
    pub(crate) fn unpin_founders(&mut self, group: GroupId) -> Result<(), StorageError> {
        self.poison.check()?;
        self.db
            .delete_cf_opt(column(&self.db, META)?, meta::key(group, meta::Tag::Founders), &self.synced)
            .map_err(|error| StorageError::engine("delete the initial members", error))
            .inspect_err(|error| self.poison.by(error))
    }

    /// Every group that was ever written to, or whose founders were pinned, and that was not deleted.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.iter().filter(|(_, state)| !outline::is_deleted(&state.outline)).map(|(group, _)| *group)
    }

    fn check_there(&self, group: GroupId) -> Result<(), StorageError> {
        let deleted = self.groups.get(&group).is_some_and(|state| outline::is_deleted(&state.outline));
        if deleted { Err(StorageError::Deleted { group }) } else { Ok(()) }
    }

    /// Shared with the journal that this store belongs to: an error of either is final for both.
    pub(crate) fn poison(&self) -> &Poison {
        &self.poison
    }

    /// Whether nothing of any group was ever written.
    pub(crate) fn is_unused(&self) -> bool {
        self.groups.is_empty()
    }

    /// Draws a new incarnation. Votes and entries of this node may be lost, so its peers must take it for another node.
    pub(crate) fn begin_life(&mut self, identity: &Identity) -> Result<(), StorageError> {
        self.incarnation = open::begin_life(&self.db, identity, self.format)?;
        Ok(())
    }

    pub(crate) fn deleted_groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.iter().filter(|(_, state)| outline::is_deleted(&state.outline)).map(|(group, _)| *group)
    }

    /// Makes a group known whose log is kept elsewhere, so that it can be deleted here.
    pub(crate) fn know(&mut self, group: GroupId) {
        self.groups.entry(group).or_default();
    }

    /// Counters since it was opened.
    pub fn metrics(&self) -> Arc<StorageMetrics> {
        self.metrics.clone()
    }

    /// Applies a batch to the outlines, then writes it with one sync. After an error the outlines may be ahead of the
    /// disk: the caller poisons the storage.
    fn write_synced(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        let payload: usize = batch.iter().map(|(_, write)| write.entries.byte_len() + 128).sum();
        let mut changes = Changes::new(&self.db, &mut self.head, payload)?;
        let (mut relisted, mut cut) = (Vec::new(), Vec::new());
        // Group by group, so that each is looked up once. The writes of a group stay in their order.
        let mut sorted: Vec<_> = batch.iter().map(|(group, write)| (*group, write)).collect();
        sorted.sort_by_key(|(group, _)| *group);
        for writes in sorted.chunk_by(|(one, _), (other, _)| one == other) {
            let (group, _) = writes[0];
            let state = self.groups.entry(group).or_default();
            let (stored_last, mut effect) = (state.outline.last_index, Effect::default());
            for (_, write) in writes {
                effect.absorb(write, outline::advance(&mut state.outline, group, write)?);
            }
            let (shrinks, newest) = (effect.start.is_some() || effect.cut.is_some(), state.positions.newest());
            cut.extend((effect.replaced || effect.cut.is_some()).then_some(group));
            changes.add(group, state, stored_last, effect)?;
            relisted.extend((shrinks || state.positions.newest() != newest).then_some(group));
        }
        let Changes { batch: changes, entries, .. } = changes;
        if changes.is_empty() {
            return Ok(());
        }
        let (keys, bytes) = (changes.len() as u64, changes.size_in_bytes() as u64);
        self.db
            .write_opt(changes, &self.synced)
            .map_err(|error| StorageError::engine("write and sync the log", error))?;
        self.metrics.count_sync(batch.len() as u64, entries, bytes);
        // In this order: a reader that goes by the old catalog must not keep a record in the new era.
        relisted.iter().for_each(|group| self.catalog.publish(*group, &self.groups[group]));
        cut.into_iter().for_each(|group| self.begun.forget(group));
        if self.buffer.fill(bytes, keys, relisted.len() as u64) {
            self.head.generation = self.head.generation.next();
            self.buffer.flush(&self.db, column(&self.db, RECORDS)?);
        }
        self.purger.offer(&mut self.head.ledger, self.head.generation);
        Ok(())
    }
}

impl Storage for RocksStorage {
    type Reader = RocksReader;

    fn incarnation(&self) -> Option<u128> {
        Some(self.incarnation())
    }

    fn recover(&mut self, group: GroupId) -> Result<RecoveredLog, StorageError> {
        self.poison.check()?;
        self.check_there(group)?;
        Ok(self.groups.get(&group).map_or_default(|state| state.outline.clone()))
    }

    fn write(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        self.poison.check()?;
        let written = self.write_synced(batch).and_then(|()| match self.short_of.take() {
            Some(marks) => self.keep_mark(marks, Position::default),
            None => Ok(()),
        });
        written.inspect_err(|error| {
            tracing::error!(dir = %self.dir.display(), %error, "the log cannot be written any more");
            self.poison.by(error);
        })
    }

    fn reader(&self) -> RocksReader {
        RocksReader::new(self.db.clone(), self.catalog.clone(), self.begun.clone(), self.buffer.stall.clone())
    }

    fn groups(&self) -> Vec<GroupId> {
        RocksStorage::groups(self).collect()
    }

    fn founders(&self, group: GroupId) -> Result<Option<Vec<NodeId>>, StorageError> {
        RocksStorage::founders(self, group)
    }

    fn pin_founders(&mut self, group: GroupId, voters: &[NodeId]) -> Result<(), StorageError> {
        RocksStorage::pin_founders(self, group, voters)
    }

    fn delete(&mut self, group: GroupId) -> Result<bool, StorageError> {
        self.erase(group, None)
    }

    fn vacate(&mut self, group: GroupId) -> Result<bool, StorageError> {
        let Some(remains) = Remains::of(self, group)? else { return Ok(true) };
        self.erase(group, Some(remains))
    }

    fn readmit(&mut self, group: GroupId) -> Result<bool, StorageError> {
        let Some(remains) = self.remains(group)? else { return Ok(false) };
        self.revive(group, remains).map(|()| true)
    }

    fn former_last(&self, group: GroupId) -> Result<LogId, StorageError> {
        match self.stored_founders(group)? {
            Some(Founders::Returned(last)) => Ok(last),
            Some(Founders::Voters(_)) | None => Ok(LogId::ZERO),
        }
    }
}

impl std::fmt::Debug for RocksStorage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RocksStorage").field("dir", &self.dir).field("poison", &self.poison).finish_non_exhaustive()
    }
}

fn column<'a>(db: &'a DB, name: &'static str) -> Result<&'a ColumnFamily, StorageError> {
    db.cf_handle(name).ok_or_else(|| StorageError::engine("find a column family", name))
}

/// An iterator over the records with these keys. It leaves the block cache alone.
fn iterate<'a>(db: &'a DB, records: &ColumnFamily, keys: Range<Key>) -> DBRawIterator<'a> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_iterate_lower_bound(keys.start.encode());
    options.set_iterate_upper_bound(keys.end.encode());
    db.raw_iterator_cf_opt(records, options)
}

fn check_iterator(iter: &DBRawIterator<'_>) -> Result<(), StorageError> {
    iter.status().map_err(|error| read_error("the log", error))
}

fn read_error(place: &str, error: rocksdb::Error) -> StorageError {
    match error.kind() {
        ErrorKind::Corruption => StorageError::Damaged { place: place.to_owned(), what: error.into_string() },
        _ => StorageError::engine("read the log", error),
    }
}
