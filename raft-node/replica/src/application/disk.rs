//! What an application implements whose state is on a disk.

use std::fs::{File, TryLockError};
use std::io::{Read, Write};
use std::path::Path;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::LogIndex;
use raft_node_runtime::StartError;
use raft_storage::StorageError;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Why a [`DiskApp`] cannot go on.
pub type AppError = Box<dyn std::error::Error + Send + Sync>;

/// The error of an [`apply`](DiskApp::apply) that has rolled back all its changes, as it does on every node. The node goes
/// on, the caller gets [`ReplicaError::Refused`](crate::ReplicaError::Refused) with the reason, and the command is not
/// among the [changes](crate::Replica::changes).
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Rejected(String);

impl Rejected {
    /// The caller sees the first 1000 characters of `reason`.
    pub fn new(reason: impl Into<String>) -> Self {
        Rejected(reason.into())
    }
}

/// A key, and bytes that only the library understands. See [`DiskApp::commit`].
pub type Record = (u32, Vec<u8>);

/// Writes a [snapshot](DiskApp::snapshot), on another thread.
pub type SnapshotWriter = Box<dyn FnOnce(&mut dyn Write) -> Result<(), AppError> + Send>;

/// Computes a [checksum](DiskApp::background_checksum), on another thread. After `None` or an error the node is not
/// compared.
pub type BackgroundChecksum = Box<dyn FnOnce() -> Result<Option<u64>, AppError> + Send>;

/// State that a [`Replica`](crate::Replica::on_disk) keeps in a database with transactions, equal on all nodes.
///
/// The library keeps a few [records](Record) in that database: how far the log is applied, and which replies were given.
/// They are committed together with the changes that they describe, so each command takes effect once, whenever the node
/// crashes. The calls come in this order:
///
/// ```text
/// at a start     records, sync; in between for a new database: begin, commit, records
/// for commands   begin, apply, apply, ..., commit; now and then sync
/// for a restore  begin, restore, commit, sync
/// ```
///
/// After an error or a panic the value is dropped without a commit, and the node stops. Its next start goes on from the
/// last commit. [`check_disk_app`](crate::testing::check_disk_app) tests an implementation.
///
/// Commands and replies have the [formats](crate::App#formats) of an `App`, and [upgrades](crate::App#upgrades) work in
/// the same way.
pub trait DiskApp: Send + 'static {
    /// A change of the state; usually an enum.
    type Command: Serialize + DeserializeOwned + Send;
    /// What the caller of [`submit`](crate::Replica::submit) gets. Make it a `Result` if commands can be rejected.
    type Reply: Serialize + DeserializeOwned + Send;

    /// See [`App::VERSION`](crate::App::VERSION).
    const VERSION: u32 = 0;

    /// See [`App::needs`](crate::App::needs).
    fn needs(command: &Self::Command) -> u32 {
        let _ = command;
        0
    }

    /// Whether a new [version](Self::VERSION) changes the stored state, by [`migrate`](Self::migrate).
    ///
    /// The cluster then requires a version as soon as all members have it, without waiting for a command that needs it.
    const MIGRATES: bool = false;

    /// Whether an application that [migrates](Self::MIGRATES) has no tables at version 0. Reads then wait for the first
    /// migration, for which only the members that answer count. Never set it for a cluster that has run at version 0.
    const STARTS_WITHOUT_SCHEMA: bool = false;

    /// Brings the state to `version`, within the transaction. Every node calls this at the same index: where the log begins
    /// to require that version. Versions may be skipped. The rules of [`apply`](Self::apply) hold.
    ///
    /// # Errors
    /// The node stops.
    fn migrate(&mut self, version: u32) -> Result<(), AppError> {
        let _ = version;
        Ok(())
    }

    /// Begins a transaction. Nothing of it may survive a crash or a drop before [`commit`](Self::commit).
    ///
    /// # Errors
    /// The node stops.
    fn begin(&mut self) -> Result<(), AppError>;

    /// Carries out the command at `index` of the log, within the transaction.
    ///
    /// The result must depend on the state and the command alone: no clock, no randomness, no rows in an order that the
    /// database chooses.
    ///
    /// # Errors
    /// The node stops. So return an error only for a fault of this node, such as a full disk. A command that all nodes
    /// would reject, for example because it breaks a constraint, needs a reply that says so, or the error [`Rejected`].
    fn apply(&mut self, index: LogIndex, command: Self::Command) -> Result<Self::Reply, AppError>;

    /// See [`App::USES_TIME`](crate::App::USES_TIME).
    const USES_TIME: bool = false;

    /// See [`App::needs_time`](crate::App::needs_time).
    fn needs_time(command: &Self::Command) -> bool {
        let _ = command;
        true
    }

    /// See [`App::advance_time`](crate::App::advance_time). It is called within the transaction, before each command, so
    /// `now` need only be stored in the database if a query or [`next_deadline`](Self::next_deadline) uses it.
    ///
    /// # Errors
    /// As for [`apply`](Self::apply).
    fn advance_time(&mut self, now: Duration) -> Result<(), AppError> {
        let _ = now;
        Ok(())
    }

    /// See [`App::next_deadline`](crate::App::next_deadline). It is called between two transactions.
    ///
    /// # Errors
    /// The node stops, or does not start. Without [`USES_TIME`](Self::USES_TIME) the error is ignored.
    fn next_deadline(&self) -> Result<Option<Duration>, AppError> {
        Ok(None)
    }

    /// See [`App::deadline_events`](crate::App::deadline_events). It is called within the transaction, and must change
    /// nothing.
    ///
    /// # Errors
    /// As for [`apply`](Self::apply).
    fn deadline_events(&self, now: Duration) -> Result<Vec<impl Serialize>, AppError> {
        let _ = now;
        Ok(Vec::<()>::new())
    }

    /// Stores `records`, each in place of the one with its key, and commits the transaction, as one atomic change. It need
    /// not sync: a power failure may undo the newest commits, which the log repeats.
    ///
    /// There are at most 10 001 keys, and a record is little longer than a reply, of which 16 KiB are kept.
    ///
    /// # Errors
    /// The node stops, whether the transaction is committed or not.
    fn commit(&mut self, records: &[Record]) -> Result<(), AppError>;

    /// All records that were committed, in any order. There are none in a new database.
    ///
    /// # Errors
    /// The node does not start.
    fn records(&self) -> Result<Vec<Record>, AppError>;

    /// Makes all commits so far survive a power failure. The log is then free to forget their commands. If each commit
    /// syncs, nothing is left to do.
    ///
    /// # Errors
    /// The node stops.
    fn sync(&mut self) -> Result<(), AppError>;

    /// Fixes the state as of the last commit, and returns what writes it, for a backup or for a node that is far behind.
    /// The records need not be part of it.
    ///
    /// Commands wait while this runs, but go on while the writer does, which must not see them. So open a read
    /// transaction here, and read in the writer.
    ///
    /// # Errors
    /// There is no snapshot this time. The node goes on.
    fn snapshot(&self) -> Result<SnapshotWriter, AppError>;

    /// Replaces the whole state, within the transaction, by what a [`snapshot`](Self::snapshot) has written in any version
    /// of the program. Records may stay or go.
    ///
    /// A restore is atomic, so it needs space for the old and the new state. If a snapshot is a copy of the database's
    /// file, write that copy under another name here. `commit` then adds the records to it, syncs it, and renames it
    /// into place.
    ///
    /// # Errors
    /// The node stops, or does not start.
    fn restore(&mut self, data: &mut dyn Read) -> Result<(), AppError>;

    /// See [`App::checksum`](crate::App::checksum). It is called between two transactions. It must leave out the records,
    /// which differ from node to node. Commands wait while this runs, so for a large state implement
    /// [`background_checksum`](Self::background_checksum) instead.
    ///
    /// # Errors
    /// This node is not compared. It goes on.
    fn checksum(&self) -> Result<Option<u64>, AppError> {
        Ok(None)
    }

    /// Fixes the state as of the last commit, and returns what computes its checksum while commands go on. As for a
    /// [`snapshot`](Self::snapshot), open a read transaction here, and read in the closure. With `None`, the default,
    /// [`checksum`](Self::checksum) is called instead.
    ///
    /// A node that stops waits for a checksum that it has begun.
    ///
    /// # Errors
    /// This node is not compared. It goes on.
    fn background_checksum(&self) -> Result<Option<BackgroundChecksum>, AppError> {
        Ok(None)
    }
}

/// A [`DiskApp`] whose database can be read beside a transaction. Its replica has [`query`](crate::Replica::query).
pub trait ConcurrentReads: DiskApp {
    /// What all queries share: a handle to the database, a pool of connections, or a path.
    ///
    /// A query must see through it every commit that has ended before the query began, and nothing that is not committed.
    /// So the reader must not be a read transaction itself: each query begins its own.
    type Reader: Send + Sync + 'static;

    /// Returns a reader. It is called between two transactions, for the first query after a start or a restore.
    fn reader(&self) -> Self::Reader;
}

/// An [`App`](crate::App) or a [`DiskApp`] whose whole state can be read while commands go on. Its stream of changes has
/// [`read_view`](crate::Changes::read_view).
pub trait BackgroundReads {
    /// The state at one moment: a cheap copy, or a read transaction.
    type View;

    /// Fixes the present state. Commands wait while this runs, but go on while the view is read, which must not see them.
    /// A `DiskApp` is asked between two transactions.
    ///
    /// # Errors
    /// The read fails. The node goes on.
    fn view(&self) -> Result<Self::View, AppError>;
}

/// A [`DiskApp`] as the parameter of a [`Replica`](crate::Replica), as in `Replica<OnDisk<Bank>>`.
#[derive(Debug)]
pub struct OnDisk<D> {
    pub(crate) app: Mutex<D>,
    /// Declared last, so that the database is closed first.
    _lock: Option<FolderLock>,
}

impl<D> OnDisk<D> {
    pub(crate) fn new(app: D, lock: Option<FolderLock>) -> Self {
        OnDisk { app: Mutex::new(app), _lock: lock }
    }
}

/// Keeps other nodes away from a database. The lock of the log comes too late for that: a node that had read the records
/// while another one was still applying would apply those commands again.
#[derive(Debug)]
pub(crate) struct FolderLock(File);

impl FolderLock {
    pub(crate) fn take(folder: &Path) -> Result<Self, StartError> {
        let failed = |source| StartError::data_dir(folder, source);
        let file = File::create(folder.join("raft.lock")).map_err(failed)?;
        match file.try_lock() {
            Ok(()) => Ok(FolderLock(file)),
            Err(TryLockError::WouldBlock) => Err(StorageError::InUse { dir: folder.to_owned() }.into()),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }
}

/// To close the file is not enough while a child process that is being started has a copy of it.
impl Drop for FolderLock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}
