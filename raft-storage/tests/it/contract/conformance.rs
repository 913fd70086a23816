//! All stores pass the conformance suite.

mod full;

use raft_core::{GroupId, NodeId, Write};
use raft_storage::{
    JournalOptions, JournalStorage, MemoryReader, MemoryStorage, Options, RecoveredLog, RocksStorage, Storage,
    StorageError, conformance,
};
use tempfile::TempDir;

use crate::support::{copy_dir, me};

struct InMemory;

impl conformance::Factory for InMemory {
    type Storage = MemoryStorage;

    fn create(&mut self) -> MemoryStorage {
        MemoryStorage::new()
    }

    fn restart(&mut self, mut storage: MemoryStorage) -> MemoryStorage {
        storage.crash(0);
        storage
    }
}

#[test]
fn the_memory_store_conforms() {
    conformance::run(&mut InMemory);
}

/// A store whose incarnation is a function of the number of its restarts.
struct Flawed {
    log: MemoryStorage,
    restarts: u128,
    incarnation: fn(u128) -> Option<u128>,
}

impl Storage for Flawed {
    type Reader = MemoryReader;

    fn recover(&mut self, group: GroupId) -> Result<RecoveredLog, StorageError> {
        self.log.recover(group)
    }

    fn write(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        self.log.write(batch)
    }

    fn reader(&self) -> MemoryReader {
        self.log.reader()
    }

    fn groups(&self) -> Vec<GroupId> {
        self.log.groups()
    }

    fn incarnation(&self) -> Option<u128> {
        (self.incarnation)(self.restarts)
    }

    fn founders(&self, group: GroupId) -> Result<Option<Vec<NodeId>>, StorageError> {
        self.log.founders(group)
    }

    fn pin_founders(&mut self, group: GroupId, voters: &[NodeId]) -> Result<(), StorageError> {
        self.log.pin_founders(group, voters)
    }
}

struct WithIncarnation(fn(u128) -> Option<u128>);

impl conformance::Factory for WithIncarnation {
    type Storage = Flawed;

    fn create(&mut self) -> Flawed {
        Flawed { log: MemoryStorage::new(), restarts: 0, incarnation: self.0 }
    }

    fn restart(&mut self, mut storage: Flawed) -> Flawed {
        storage.log.crash(0);
        storage.restarts += 1;
        storage
    }
}

#[test]
#[should_panic(expected = "`incarnation()` returns the random id")]
fn a_store_without_an_incarnation_does_not_conform() {
    conformance::run(&mut WithIncarnation(|_| None));
}

#[test]
#[should_panic(expected = "`incarnation()` is durable")]
fn a_store_that_draws_an_incarnation_at_each_start_does_not_conform() {
    conformance::run(&mut WithIncarnation(|restarts| Some(10 + restarts)));
}

#[test]
#[should_panic(expected = "a new storage draws a new")]
fn a_store_with_a_constant_incarnation_does_not_conform() {
    conformance::run(&mut WithIncarnation(|_| Some(10)));
}

/// Each restart opens a copy that was taken while the store was still running, as `kill -9` would leave it.
struct OnRocks {
    options: Options,
    dirs: Vec<TempDir>,
}

impl OnRocks {
    fn with(change: impl FnOnce(&mut Options)) -> Self {
        let mut options = Options::default();
        change(&mut options);
        OnRocks { options, dirs: Vec::new() }
    }

    fn open(&mut self, dir: TempDir) -> RocksStorage {
        let storage = RocksStorage::open(dir.path(), &me(), &self.options).unwrap();
        self.dirs.push(dir);
        storage
    }
}

impl conformance::Factory for OnRocks {
    type Storage = RocksStorage;

    fn create(&mut self) -> RocksStorage {
        self.dirs.clear();
        self.open(tempfile::tempdir().unwrap())
    }

    fn restart(&mut self, storage: RocksStorage) -> RocksStorage {
        let dir = tempfile::tempdir().unwrap();
        copy_dir(storage.dir(), dir.path());
        drop(storage);
        self.dirs.clear();
        self.open(dir)
    }
}

#[test]
fn the_rocksdb_store_conforms() {
    conformance::run(&mut OnRocks::with(|_| ()));
}

/// As `OnRocks`, for the journal.
struct InJournal {
    options: JournalOptions,
    dirs: Vec<TempDir>,
}

impl InJournal {
    fn with(segment_bytes: u64) -> Self {
        let mut options = JournalOptions::default();
        options.segment_bytes = segment_bytes;
        InJournal { options, dirs: Vec::new() }
    }

    fn open(&mut self, dir: TempDir) -> JournalStorage {
        let storage = JournalStorage::open(dir.path(), &me(), &self.options).unwrap();
        self.dirs.push(dir);
        storage
    }
}

impl conformance::Factory for InJournal {
    type Storage = JournalStorage;

    fn create(&mut self) -> JournalStorage {
        self.dirs.clear();
        self.open(tempfile::tempdir().unwrap())
    }

    fn restart(&mut self, storage: JournalStorage) -> JournalStorage {
        let dir = tempfile::tempdir().unwrap();
        copy_dir(storage.dir(), dir.path());
        drop(storage);
        self.dirs.clear();
        self.open(dir)
    }
}

#[test]
fn the_journal_conforms() {
    conformance::run(&mut InJournal::with(64 << 20));
}
