//! State in SQLite, for a [`Replica`] and for `Shards`. Needs the feature `sqlite`.
//!
//! Implement [`SqlApp`]: the migrations, and an `apply` that runs SQL. [`Sqlite`] makes a [`DiskApp`](crate::DiskApp) of it,
//! with transactions, snapshots, restores, a checksum and queries beside the commands. `docs/library/sqlite.md` in the
//! repository is the manual.
//!
//! ```
//! # use raft_node_replica as raft_node;
//! use raft_node::Replica;
//! use raft_node::sqlite::{SqlApp, Transaction, rusqlite};
//! use raft_node::testing::TestCluster;
//!
//! struct Notes;
//!
//! impl SqlApp for Notes {
//!     type Command = String;
//!     type Reply = i64;
//!     const MIGRATIONS: &[&str] = &["CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT NOT NULL UNIQUE)"];
//!
//!     fn apply(tx: &Transaction, text: String) -> rusqlite::Result<i64> {
//!         tx.prepare_cached("INSERT INTO notes (text) VALUES (?)")?.insert([text])
//!     }
//! }
//!
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! let cluster = TestCluster::start_with(1, |_| Replica::sqlite::<Notes>()).await?;
//! let notes = cluster.leader().await?;
//! assert_eq!(notes.submit("milk".into()).await?, 1);
//! assert!(notes.submit("milk".into()).await.is_err()); // rolled back on every node
//! let count: u32 = notes.query(|db| db.query_one("SELECT count(*) FROM notes", [], |row| row.get(0))).await?;
//! assert_eq!(count, 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Errors of `apply`
//!
//! Each command runs in a savepoint. What an error does depends on its code:
//!
//! - **The data**: a constraint, a missing row, a value of the wrong type or size, malformed JSON, an integer overflow,
//!   or forbidden SQL. Every node rolls the command back. The caller gets `Refused`, and the stream of changes leaves
//!   the command out.
//! - **A faulty statement**, such as a missing table or column. The same happens if the database has all migrations of
//!   the program. Otherwise the node stops, since an older program may have applied the command. Deploy an `apply` that
//!   handles the command; nothing is lost.
//! - **Any other code**, such as a full disk, an I/O error or corruption. This node stops, and its next start continues
//!   from the last commit.
//!
//! A rollback is the command's effect, and a replay must repeat it. So once a release has rolled commands back, make
//! them succeed only from a new version on.
//!
//! # Forbidden SQL
//!
//! These fail in `apply`, in `advance_time` and in migrations:
//!
//! - Random numbers and the clock, also as a column's default, because the nodes would differ.
//! - A rowid of 2^63 − 2^32 or more, because at the limit SQLite chooses new rowids at random.
//! - `BEGIN`, `COMMIT` and `ROLLBACK`, because a batch of commands is one transaction.
//! - Deferred foreign keys, `ON CONFLICT ROLLBACK` and `RAISE(ROLLBACK)` in a migration, because one command would fail
//!   its whole batch.
//! - `ATTACH`, temporary tables, and pragmas that do not describe the schema, because they are not replicated.
//! - Changes to the library's tables, `raft_records` and `raft_migrations`.
//!
//! `INSERT OR ROLLBACK` and `UPDATE OR ROLLBACK` are noticed only at a conflict, and then stop the node. So does a
//! command that inserts the rowid 2^63 − 1 and then an automatic one into an `AUTOINCREMENT` table. Each command begins
//! with `last_insert_rowid()` at 0 and `changes()` at 1. `verify` compares the schema and the rows of all nodes.
//!
//! # Migrations
//!
//! - Foreign keys are off during a migration, and are checked after it. So a table can be rebuilt, and
//!   `ON DELETE CASCADE` does not fire. The rows that a migration changes are not in the stream of changes.
//! - A node tries pending migrations at its start, on the data that it has. If that fails only because the node is
//!   behind, let the old program catch up, or replace the node.
//! - If the agreed time is on already, `advance_time`, `next_deadline` and `deadline_events` meet the old schema during
//!   an upgrade, and an error there stops the node. An upgrade that brings the time migrates first.
//! - Each shard migrates by itself. An older backup is migrated after its restore, and a newer one is refused.
//!
//! # Files and limits
//!
//! - The database is in WAL mode, and a commit does not sync. The node syncs before it compacts the Raft log, which
//!   repeats what a power failure has undone.
//! - The WAL is checkpointed at 4 MiB, and truncated when the Raft log is compacted. It grows while a snapshot, a
//!   checksum or a query holds an older state, and is truncated afterwards.
//! - A snapshot or a backup is a copy of the file, which **may hold deleted data** in its free pages. It is made in the
//!   background, and needs free space for one more copy. A restore needs space for two.
//! - All databases of a process share at most 512 idle connections, or a twelfth of the limit of open files if that is
//!   less. Each has up to three files and 1 MiB of cache. An idle shard needs none.

// Each module imports only those above it.
mod app;
mod error;

mod guard;

mod pool;
mod schema;

mod checksum;
mod snapshot;
mod wal;

mod store;

#[cfg(test)]
mod tests;

use raft_node_runtime::cluster::route::Repeat;
pub use rusqlite;
#[doc(no_inline)]
pub use rusqlite::Connection;

pub use self::app::{SqlApp, SqlQueries, Transaction};
pub use self::pool::ReadTransaction;
pub use self::schema::schema_version;
pub use self::store::Sqlite;
use crate::application::disk::OnDisk;
use crate::builder::ReplicaBuilder;
use crate::error::ReplicaError;
use crate::handle::Replica;
use crate::port::rights::query_failed;

impl Replica<()> {
    /// Begins to describe a node whose state is a SQLite database. Needs the feature `sqlite`.
    pub fn sqlite<A: SqlApp>() -> ReplicaBuilder<OnDisk<Sqlite<A>>> {
        Replica::on_disk(Sqlite::open)
    }
}

impl<A: SqlApp> Replica<OnDisk<Sqlite<A>>> {
    /// Runs `query` in one read transaction that has every command that was acknowledged, on any node, before the call. So
    /// it is linearizable. It runs on a thread for blocking work, beside commands and other queries.
    ///
    /// A node runs up to 64 queries at a time, and more wait. A query that has begun runs to its end, even if the future is
    /// dropped, and a node that stops waits for it.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if `query` fails. [`ReplicaError::Unavailable`] or [`ReplicaError::Stopped`].
    pub async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, ReplicaError> {
        self.caught_up().await?;
        self.query_stale(query).await
    }

    /// Like `query`, but on whatever this node has committed. On a new node, that may be a database without tables.
    ///
    /// # Errors
    /// As for `query`.
    pub async fn query_stale<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, ReplicaError> {
        let end = self.member.router.begin(Repeat::Harmless).end;
        let readers = self.member.shared.readers.clone();
        let answer = readers.run(self.state.clone(), end, Sqlite::database, |database| query(&*database.read()?));
        answer.await?.map_err(query_failed)
    }
}
