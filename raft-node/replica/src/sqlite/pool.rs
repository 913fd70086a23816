//! The connections that are not in use, of all databases in the process.
//!
//! A node may have thousands of shards, and each connection has up to three files and a cache. So even a writer comes from
//! the pool, for one transaction, and the pool closes the connection that has been idle for longest.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use raft_net::ports::OpenFiles;
use rusqlite::Connection;

use super::guard::{Access, Guarded, Watch};

const MOST_IDLE: usize = 512;
const FILES_PER_CONNECTION: usize = 3;

/// The least recently used comes first.
static IDLE: Mutex<VecDeque<Idle>> = Mutex::new(VecDeque::new());
/// Most idle connections. They keep within the store's share of the files that the process may open.
pub(super) static IDLE_LIMIT: LazyLock<usize> = LazyLock::new(|| {
    OpenFiles::of_process().store.map_or(MOST_IDLE, |files| (files / FILES_PER_CONNECTION).clamp(1, MOST_IDLE))
});

struct Idle {
    database: Arc<Database>,
    access: Access,
    connection: Guarded,
}

/// One file, from its opening until [`close`](Self::close).
#[derive(Debug)]
pub(super) struct Database {
    pub(super) path: PathBuf,
    /// Read and written only while [`IDLE`] is locked.
    is_closed: AtomicBool,
    /// Shared by the threads that are closing an evicted connection. The last connection deletes the WAL by its name, which
    /// must not happen after another database has taken this path.
    evictions: RwLock<()>,
}

impl Database {
    pub(super) fn at(path: PathBuf) -> Arc<Self> {
        Arc::new(Database { path, is_closed: AtomicBool::new(false), evictions: RwLock::new(()) })
    }

    pub(super) fn connect(self: &Arc<Self>, access: Access) -> rusqlite::Result<Lease> {
        let mut idle = IDLE.lock();
        let position = idle.iter().rposition(|idle| Arc::ptr_eq(&idle.database, self) && idle.access == access);
        let found = position.and_then(|position| idle.remove(position));
        drop(idle);
        Ok(Lease(Some(match found {
            Some(found) => found,
            None => Idle { database: self.clone(), access, connection: Guarded::open(&self.path, access)? },
        })))
    }

    /// Fixes the state as of the last commit.
    pub(super) fn read(self: &Arc<Self>) -> rusqlite::Result<ReadTransaction> {
        let transaction = ReadTransaction(self.connect(Access::Read)?);
        transaction.0.run("BEGIN -- raft")?;
        // Only a read takes the snapshot.
        transaction.prepare_cached("SELECT 1 FROM raft_migrations LIMIT 1")?.exists([])?;
        transaction.0.watch.lock().is_lent = true;
        Ok(transaction)
    }

    /// Closes the idle connections. Those in use are closed when they come back.
    pub(super) fn close(self: &Arc<Self>) {
        let mut idle = IDLE.lock();
        self.is_closed.store(true, Ordering::Relaxed);
        let (mut own, others): (VecDeque<_>, _) = idle.drain(..).partition(|idle| Arc::ptr_eq(&idle.database, self));
        *idle = others;
        drop(idle);
        drop(self.evictions.write());
        // The readers go first, since only a writer can checkpoint and delete the WAL.
        own.retain(|idle| idle.access == Access::Write);
    }
}

/// A connection in use. It is `None` only while it is dropped.
pub(super) struct Lease(Option<Idle>);

impl Lease {
    pub(super) fn connection_mut(&mut self) -> &mut Connection {
        &mut self.0.as_mut().expect("a lease has its connection until it is dropped").connection.db
    }
}

impl Deref for Lease {
    type Target = Guarded;

    fn deref(&self) -> &Guarded {
        &self.0.as_ref().expect("a lease has its connection until it is dropped").connection
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // To close a connection rolls its transaction back.
        let is_clean = self.db.is_autocommit() && !self.watch.lock().is_lent;
        let Some(returned) = self.0.take().filter(|_| is_clean) else { return };
        let mut idle = IDLE.lock();
        if returned.database.is_closed.load(Ordering::Relaxed) {
            return;
        }
        idle.push_back(returned);
        if idle.len() > *IDLE_LIMIT
            && let Some(Idle { database, connection, .. }) = idle.pop_front()
        {
            let _evicting = database.evictions.read();
            drop(idle);
            drop(connection);
        }
    }
}

/// A [view](crate::Changes::read_view) of the database as of one commit. It dereferences to a read-only [`Connection`].
///
/// The WAL cannot be reset while a view lives, so do not keep one.
pub struct ReadTransaction(Lease);

impl ReadTransaction {
    /// Interrupts the statements that still run after `timeout`.
    pub(super) fn limit_time(&self, timeout: Duration) {
        self.0.watch.lock().deadline = Instant::now().checked_add(timeout);
    }

    /// For the layer's own reads, which need not keep the application's rules.
    pub(super) fn unguarded(self) -> Self {
        self.0.watch.lock().is_lent = false;
        self
    }
}

impl Deref for ReadTransaction {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.0.db
    }
}

impl Drop for ReadTransaction {
    fn drop(&mut self) {
        *self.0.watch.lock() = Watch::default();
        // After a failure the lease closes the connection.
        let _ = self.0.run("COMMIT -- raft");
    }
}

impl fmt::Debug for ReadTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadTransaction").field("path", &self.path()).finish_non_exhaustive()
    }
}
