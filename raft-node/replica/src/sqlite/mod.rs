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
