//! A [`SqlApp`] as a [`DiskApp`].

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raft_core::LogIndex;
use rusqlite::{Connection, ErrorCode};
use serde::Serialize;

use super::app::{SqlApp, SqlQueries, Transaction};
use super::error::{Cause, Error};
use super::guard::{Access, Guarded};
use super::pool::{Database, Lease, ReadTransaction};
use super::snapshot::Scratch;
use super::wal::{self, Wal};
use super::{checksum, schema};
use crate::application::disk::{
    AppError, BackgroundChecksum, BackgroundReads, DiskApp, Record, Rejected, SnapshotWriter,
};
use crate::port::rights::{Answering, TryQueries};

pub(super) const FILE: &str = "state.db";

/// The database of a [`SqlApp`], as a [`DiskApp`]. A node with it is a `Replica<OnDisk<Sqlite<A>>>`.
pub struct Sqlite<A> {
    dir: PathBuf,
    database: Arc<Database>,
    wal: Wal,
    phase: Phase,
    /// How many migrations have run. With 0 there are no tables, so the application is not called for the time.
    version: u32,
    /// The agreed time of the entry that is being applied, once the time is on.
    now: Option<Duration>,
    app: PhantomData<fn() -> A>,
}

/// `begin` leads from `Idle` to `Writing`, `restore` from there to `Restoring`, and `commit` back to `Idle`.
enum Phase {
    /// The writer is in the pool, or closed.
    Idle,
    /// The writer has an open transaction.
    Writing(Lease),
    /// The snapshot is received and checked, and the database is unchanged.
    Restoring(Scratch),
}

const NO_TRANSACTION: &str = "no transaction has begun";

impl<A: SqlApp> Sqlite<A> {
    /// Opens or creates the database `state.db` in `dir`. [`Replica::sqlite`](crate::Replica::sqlite) calls this; pass it to
    /// [`check_disk_app`](crate::testing::check_disk_app) in a test.
    ///
    /// # Errors
    /// The database cannot be opened, it has other migrations than the program, or a pending migration would fail on it.
    pub fn open(dir: &Path) -> Result<Self, AppError> {
        const { assert!(!A::MIGRATIONS.is_empty(), "a `SqlApp` needs at least one migration") };
        let dir = std::path::absolute(dir)?;
        Scratch::remove_all(&dir)?;
        let path = dir.join(FILE);
        // An existing file is not opened here: to close it would release the locks of the process's connections.
        if let Err(error) = File::create_new(&path)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(error.into());
        }
        let wal = Wal::of(&path);
        let database = Database::at(path);
        let mut sqlite = Sqlite { dir, database, wal, phase: Phase::Idle, version: 0, now: None, app: PhantomData };
        let writer = sqlite.database.connect(Access::Write)?;
        schema::create_if_empty(&writer.db)?;
        sqlite.version = schema::check(&writer.db, A::MIGRATIONS)?;
        if sqlite.version < Self::VERSION {
            // A trial, so that a faulty migration keeps one node from starting, and does not stop all of them later.
            writer.run("BEGIN IMMEDIATE -- raft")?;
            schema::migrate(&writer, A::MIGRATIONS)?;
            writer.run("ROLLBACK -- raft")?;
        }
        Ok(sqlite)
    }

    pub(super) fn database(&self) -> Arc<Database> {
        self.database.clone()
    }

    fn writer(&self) -> Result<&Guarded, AppError> {
        if let Phase::Writing(writer) = &self.phase { Ok(writer) } else { Err(NO_TRANSACTION.into()) }
    }

    fn write<T>(
        &self,
        writer: &Guarded,
        index: LogIndex,
        call: impl FnOnce(&Transaction) -> rusqlite::Result<T>,
    ) -> Result<T, Error> {
        schema::reset_counters(writer)?;
        writer.lend(|db| call(&Transaction { db, index, now: self.now }))
    }
}

/// Lends the writer to a call that not every node makes, and that must therefore change nothing.
fn inspect<T>(writer: &Guarded, call: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> Result<T, Error> {
    let before = writer.db.total_changes();
    let found = writer.lend(call)?;
    if writer.db.total_changes() == before { Ok(found) } else { Err(Error::NotReadOnly) }
}

impl<A: SqlApp> DiskApp for Sqlite<A> {
    type Command = A::Command;
    type Reply = A::Reply;

    const VERSION: u32 = A::MIGRATIONS.len() as u32;
    const MIGRATES: bool = true;
    const STARTS_WITHOUT_SCHEMA: bool = true;
    const USES_TIME: bool = A::USES_TIME;

    fn needs(command: &A::Command) -> u32 {
        A::needs(command).max(1)
    }

    fn needs_time(command: &A::Command) -> bool {
        A::needs_time(command)
    }

    fn begin(&mut self) -> Result<(), AppError> {
        let writer = self.database.connect(Access::Write)?;
        writer.run("BEGIN IMMEDIATE -- raft")?;
        self.phase = Phase::Writing(writer);
        Ok(())
    }

    fn migrate(&mut self, version: u32) -> Result<(), AppError> {
        let migrations = A::MIGRATIONS.get(..version as usize);
        schema::migrate(self.writer()?, migrations.ok_or(Error::NewerSchema { found: version, own: Self::VERSION })?)?;
        self.version = self.version.max(version);
        Ok(())
    }

    fn apply(&mut self, index: LogIndex, command: A::Command) -> Result<A::Reply, AppError> {
        let writer = self.writer()?;
        writer.run("SAVEPOINT raft_command -- raft")?;
        let outcome = match self.write(writer, index, |tx| A::apply(tx, command)) {
            Ok(reply) => Ok(reply),
            Err(error) if error.cause() == Cause::Node => return Err(error.into()),
            // A node with the older program may have applied this command.
            Err(error) if error.cause() == Cause::Statement && self.version < Self::VERSION => {
                return Err(Error::OlderSchema { version: self.version, source: error.into() }.into());
            }
            Err(error) => {
                writer.run("ROLLBACK TO raft_command -- raft")?;
                Err(Rejected::new(error.to_string()).into())
            }
        };
        writer.run("RELEASE raft_command -- raft")?;
        outcome
    }

    fn advance_time(&mut self, now: Duration) -> Result<(), AppError> {
        self.now = Some(now);
        if self.version > 0 {
            self.write(self.writer()?, LogIndex::ZERO, |tx| A::advance_time(tx, now))?;
        }
        Ok(())
    }

    fn next_deadline(&self) -> Result<Option<Duration>, AppError> {
        if self.version == 0 {
            return Ok(None);
        }
        Ok(inspect(&*self.database.connect(Access::Write)?, A::next_deadline)?)
    }

    fn deadline_events(&self, now: Duration) -> Result<Vec<impl Serialize>, AppError> {
        if self.version == 0 {
            return Ok(Vec::new());
        }
        Ok(inspect(self.writer()?, |db| A::deadline_events(db, now))?)
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), AppError> {
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Idle => Err(NO_TRANSACTION.into()),
            Phase::Writing(writer) => {
                schema::store_records(&writer.db, records)?;
                writer.run("COMMIT -- raft")?;
                Ok(self.wal.after_commit(&writer)?)
            }
            Phase::Restoring(copy) => {
                Ok(copy.install(records, self.database.connect(Access::Write)?.connection_mut())?)
            }
        }
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        Ok(schema::records(&self.database.connect(Access::Write)?.db)?)
    }

    fn sync(&mut self) -> Result<(), AppError> {
        self.wal.sync()?;
        // The log is compacted next, perhaps because the disk is nearly full.
        if self.wal.bytes() > 0 {
            wal::truncate(&*self.database.connect(Access::Write)?)?;
        }
        Ok(())
    }

    fn snapshot(&self) -> Result<SnapshotWriter, AppError> {
        let view = self.database.read()?.unguarded();
        let dir = self.dir.clone();
        Ok(Box::new(move |out| {
            let copy = Scratch::copy_of(&view, &dir)?;
            // `out` may be slow, and the view keeps the WAL from being reset.
            drop(view);
            Ok(copy.write_to(out)?)
        }))
    }

    fn restore(&mut self, data: &mut dyn Read) -> Result<(), AppError> {
        // The backup API begins its own transaction.
        self.writer()?.run("ROLLBACK -- raft")?;
        let copy = Scratch::receive(data, &self.dir)?;
        self.version = copy.check(A::MIGRATIONS)?;
        self.now = None;
        self.phase = Phase::Restoring(copy);
        Ok(())
    }

    fn background_checksum(&self) -> Result<Option<BackgroundChecksum>, AppError> {
        let view = self.database.read()?.unguarded();
        Ok(Some(Box::new(move || Ok(Some(checksum::of(&view)?)))))
    }
}

impl<A> BackgroundReads for Sqlite<A> {
    type View = ReadTransaction;

    fn view(&self) -> Result<ReadTransaction, AppError> {
        Ok(self.database.read()?)
    }
}

impl<A: SqlQueries> TryQueries for Sqlite<A> {
    type Query = A::Query;
    type Answer = A::Answer;

    fn try_query(&self, query: A::Query) -> Result<Answering<A::Answer>, AppError> {
        let view = self.view()?;
        let is_quick = A::is_quick(&query);
        let answer = move || {
            view.limit_time(A::QUERY_TIMEOUT);
            A::query(&view, query).map_err(|error| match error.sqlite_error_code() {
                Some(ErrorCode::OperationInterrupted) => format!("it takes more than {:?}", A::QUERY_TIMEOUT).into(),
                _ => AppError::from(error),
            })
        };
        Ok(if is_quick { Answering::Now(answer()?) } else { Answering::Later(Box::new(answer)) })
    }
}

impl<A> Drop for Sqlite<A> {
    fn drop(&mut self) {
        self.phase = Phase::Idle;
        self.database.close();
    }
}

impl<A> fmt::Debug for Sqlite<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sqlite").field("dir", &self.dir).field("version", &self.version).finish_non_exhaustive()
    }
}
