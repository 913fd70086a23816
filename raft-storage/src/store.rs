//! A store for production with either engine: the one that a setting names, or that created the directory.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_core::{Entries, GroupId, LogId, LogIndex, NodeId, Write};

use crate::error::StorageError;
use crate::journal::{self, JournalOptions, JournalReader, JournalStorage};
use crate::mark::{IfShort, MarkFile};
use crate::metrics::StorageMetrics;
use crate::rocks::{self, Identity, KnownPeers, Options, Pace, RocksReader, RocksStorage};
use crate::storage::{RecoveredLog, Storage, StorageReader};

/// Storage engine for the logs of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Engine {
    /// [`RocksStorage`].
    RocksDb,
    /// [`JournalStorage`].
    Journal,
}

impl Engine {
    /// The engine that created the logs in this directory, if there are any.
    pub fn found_in(dir: impl AsRef<Path>) -> Option<Engine> {
        let dir = dir.as_ref();
        // `LOCK` and `LOG` exist from the beginning; `CURRENT` is missing if the very first start was interrupted.
        if ["CURRENT", "LOCK", "LOG"].iter().any(|name| dir.join(name).exists()) {
            Some(Engine::RocksDb)
        } else {
            dir.join(journal::META).exists().then_some(Engine::Journal)
        }
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Engine::RocksDb => "rocksdb",
            Engine::Journal => "journal",
        })
    }
}

/// Settings of a [`Store`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreOptions {
    /// The engine to use. Default: the one that created the directory; for a new directory [`Engine::RocksDb`], which
    /// suits any number of groups. For a few groups, [`Engine::Journal`] is faster.
    pub engine: Option<Engine>,
    /// Settings of [`Engine::RocksDb`].
    pub rocksdb: Options,
    /// Settings of [`Engine::Journal`].
    pub journal: JournalOptions,
    /// The file of the log's [high-water mark](crate#the-high-water-mark). Outside of the store's directory, it also
    /// shows that this directory was deleted, or replaced by an older copy. Name the same file each time, and another
    /// one for each store. Default: a file in the store's directory.
    pub mark_file: Option<PathBuf>,
}

/// A store for production, with either engine.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one for each node")]
pub enum Store {
    /// With RocksDB.
    RocksDb(RocksStorage),
    /// With a journal.
    Journal(JournalStorage),
}

/// Reader of a [`Store`].
#[derive(Clone)]
pub enum StoreReader {
    /// With RocksDB.
    RocksDb(RocksReader),
    /// With a journal.
    Journal(JournalReader),
}

macro_rules! either {
    ($store:expr, $inner:ident => $what:expr) => {
        match $store {
            Store::RocksDb($inner) => $what,
            Store::Journal($inner) => $what,
        }
    };
}

impl Store {
    /// Opens a directory, or creates it.
    ///
    /// A directory can only be opened with the engine that created it. To change the engine, remove the node from its
    /// groups, move the directory aside, and add the node again.
    ///
    /// # Errors
    /// The errors of [`RocksStorage::open`] and [`JournalStorage::open`]; [`StorageError::NotALog`] when the directory
    /// was created with another engine than `options` ask for.
    pub fn open(dir: impl AsRef<Path>, owner: &Identity, options: &StoreOptions) -> Result<Store, StorageError> {
        Store::open_as(dir.as_ref(), owner, options, IfShort::Refuse)
    }

    /// Like [`open`](Self::open), but also accepts a log that has lost its end, as a [copy](crate#copies) of an open
    /// store has. [`is_short`](Self::is_short) tells whether this one has.
    ///
    /// **A short log may lack acknowledged entries and votes**, so its node must not rejoin its cluster with it. This is
    /// for a [recovery](raft_core::Raft::recover_alone). `open` goes on refusing the log until it is written to.
    ///
    /// # Errors
    /// As for [`open`](Self::open).
    pub fn open_copy(dir: impl AsRef<Path>, owner: &Identity, options: &StoreOptions) -> Result<Store, StorageError> {
        Store::open_as(dir.as_ref(), owner, options, IfShort::Accept)
    }

    fn open_as(dir: &Path, owner: &Identity, options: &StoreOptions, if_short: IfShort) -> Result<Store, StorageError> {
        let (found, mark_file) = (Engine::found_in(dir), options.mark_file.clone());
        match (options.engine, found) {
            (Some(wanted), Some(found)) if wanted != found => {
                let found = format!("it was made with the engine `{found}`, and `{wanted}` cannot open it");
                Err(StorageError::NotALog { dir: dir.to_owned(), found })
            }
            (wanted, found) => match found.or(wanted).unwrap_or(Engine::RocksDb) {
                Engine::RocksDb => {
                    RocksStorage::open_with_mark(dir, owner, &options.rocksdb, mark_file, if_short).map(Store::RocksDb)
                }
                Engine::Journal => JournalStorage::open_with_mark(dir, owner, &options.journal, mark_file, if_short)
                    .map(Store::Journal),
            },
        }
    }

    /// The node that the directory belongs to, and for which it can be [opened](Self::open). Nothing is changed.
    ///
    /// # Errors
    /// [`StorageError::NotALog`] if no store was created there, or the directory cannot be read.
    pub fn owner(dir: impl AsRef<Path>) -> Result<Identity, StorageError> {
        rocks::owner(&database_in(dir.as_ref()))
    }

    /// Whether [`open_copy`](Self::open_copy) has found that the log lacks its end, and nothing was written since.
    pub fn is_short(&self) -> bool {
        either!(self, store => store.is_short())
    }

    /// The check of [`open`](Self::open) for an older copy among newer files. It changes nothing, so it can come before
    /// other files of the node are opened.
    ///
    /// # Errors
    /// [`StorageError::Mixed`]. Whatever else is wrong is left to `open`.
    pub fn check_unmixed(dir: &Path, mark_file: &Path) -> Result<(), StorageError> {
        let Ok(marks) = MarkFile::read(mark_file.to_owned()) else { return Ok(()) };
        journal::copies::check_unmixed(dir, &marks)?;
        rocks::copies::check_unmixed(&database_in(dir), &marks)
    }

    /// [`roll_back_manifest`](crate::roll_back_manifest) for a log. If that returns `true`, the log is short.
    ///
    /// # Errors
    /// A file cannot be read or changed, or the directory is [mixed](StorageError::Mixed).
    #[doc(hidden)]
    pub fn roll_back_copy(dir: &Path, mark_file: &Path) -> Result<bool, StorageError> {
        rocks::copies::roll_back_log(&database_in(dir), &mut MarkFile::read(mark_file.to_owned())?)
    }

    /// The engine in use.
    pub fn engine(&self) -> Engine {
        match self {
            Store::RocksDb(_) => Engine::RocksDb,
            Store::Journal(_) => Engine::Journal,
        }
    }

    /// Random id, drawn when the directory was created. A node that has lost its disk can be recognised by its new one.
    pub fn incarnation(&self) -> u128 {
        either!(self, store => store.incarnation())
    }

    /// The incarnations by which a group knows its other nodes. If a change to them cannot be written, the whole
    /// storage is poisoned.
    ///
    /// # Errors
    /// The stored incarnations are damaged.
    pub fn known_peers(&self, group: GroupId) -> Result<KnownPeers, StorageError> {
        either!(self, store => store.known_peers(group))
    }

    /// Durably takes back [`pin_founders`](Storage::pin_founders), for a group of which nothing else is stored.
    ///
    /// # Errors
    /// Those of the disk, which are final.
    #[doc(hidden)]
    pub fn unpin_founders(&mut self, group: GroupId) -> Result<(), StorageError> {
        either!(self, store => store.unpin_founders(group))
    }

    /// Counters since it was opened.
    pub fn metrics(&self) -> Arc<StorageMetrics> {
        either!(self, store => store.metrics())
    }
}

/// The folder of the RocksDB database of the log in `dir`.
fn database_in(dir: &Path) -> PathBuf {
    if Engine::found_in(dir) == Some(Engine::Journal) { dir.join(journal::META) } else { dir.to_owned() }
}

impl Storage for Store {
    type Reader = StoreReader;

    fn incarnation(&self) -> Option<u128> {
        Some(self.incarnation())
    }

    fn recover(&mut self, group: GroupId) -> Result<RecoveredLog, StorageError> {
        either!(self, store => store.recover(group))
    }

    fn write(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        either!(self, store => store.write(batch))
    }

    fn reader(&self) -> StoreReader {
        match self {
            Store::RocksDb(store) => StoreReader::RocksDb(store.reader()),
            Store::Journal(store) => StoreReader::Journal(store.reader()),
        }
    }

    fn groups(&self) -> Vec<GroupId> {
        either!(self, store => Storage::groups(store))
    }

    fn founders(&self, group: GroupId) -> Result<Option<Vec<NodeId>>, StorageError> {
        either!(self, store => Storage::founders(store, group))
    }

    fn pin_founders(&mut self, group: GroupId, voters: &[NodeId]) -> Result<(), StorageError> {
        either!(self, store => Storage::pin_founders(store, group, voters))
    }

    fn delete(&mut self, group: GroupId) -> Result<bool, StorageError> {
        either!(self, store => store.delete(group))
    }

    fn vacate(&mut self, group: GroupId) -> Result<bool, StorageError> {
        either!(self, store => store.vacate(group))
    }

    fn readmit(&mut self, group: GroupId) -> Result<bool, StorageError> {
        either!(self, store => store.readmit(group))
    }

    fn former_last(&self, group: GroupId) -> Result<LogId, StorageError> {
        either!(self, store => store.former_last(group))
    }
}

impl StoreReader {
    /// Checks what reading all entries does not: that no file is missing, and the files that only a start reads.
    ///
    /// # Errors
    /// A file [is damaged](StorageError::is_damage), or cannot be read.
    pub fn scrub_files(&self, pace: Pace<'_>) -> Result<(), StorageError> {
        match self {
            StoreReader::RocksDb(reader) => reader.scrub_files(pace),
            StoreReader::Journal(reader) => reader.scrub_files(pace),
        }
    }
}

impl StorageReader for StoreReader {
    fn entries(
        &self,
        group: GroupId,
        first: LogIndex,
        last: LogIndex,
        max_bytes: usize,
    ) -> Result<Entries, StorageError> {
        match self {
            StoreReader::RocksDb(reader) => reader.entries(group, first, last, max_bytes),
            StoreReader::Journal(reader) => reader.entries(group, first, last, max_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_stays_with_the_engine_that_made_it() {
        let (dir, owner) = (tempfile::tempdir().unwrap(), Identity::new("test", NodeId(1)));
        let open = |name: &str, engine| {
            let mut options = StoreOptions { engine, ..StoreOptions::default() };
            options.journal.segment_bytes = 8192;
            Store::open(dir.path().join(name), &owner, &options).map(|store| store.engine())
        };
        assert_eq!(open("default", None).unwrap(), Engine::RocksDb);
        for engine in [Engine::RocksDb, Engine::Journal] {
            let name = engine.to_string();
            assert_eq!(open(&name, Some(engine)).unwrap(), engine);
            assert_eq!(open(&name, None).unwrap(), engine);
            assert_eq!(Store::owner(dir.path().join(&name)).unwrap(), owner);
            let other = if engine == Engine::Journal { Engine::RocksDb } else { Engine::Journal };
            let error = open(&name, Some(other)).unwrap_err().to_string();
            assert!(error.contains(&format!("made with the engine `{engine}`")), "{error}");
        }
    }
}
