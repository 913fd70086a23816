//! Keeps the write-ahead log short, and syncs it.
//!
//! SQLite's automatic checkpoint never waits, so readers that overlap would let the WAL grow without a limit. This one waits
//! briefly for them. After a long reader, such as a snapshot, has made it fail, the next attempt comes at twice the length.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use raft_net::durable;

use super::guard::{BUSY_TIMEOUT, Guarded};

/// The length at which the WAL is checkpointed: 4 MiB.
const PAGES: i32 = 1024;
/// A longer file is truncated. A shorter one is overwritten, which is faster.
pub(super) const KEPT_BYTES: u64 = 8 << 20;
const WAIT_FOR_READERS: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Wal {
    path: PathBuf,
    /// The length at which the last checkpoint has failed, or 0.
    failed_at: i32,
}

impl Wal {
    pub(super) fn of(database: &Path) -> Self {
        let mut path = database.as_os_str().to_owned();
        path.push("-wal");
        Wal { path: path.into(), failed_at: 0 }
    }

    pub(super) fn after_commit(&mut self, writer: &Guarded) -> rusqlite::Result<()> {
        let pages = writer.watch.lock().wal_pages;
        if pages < self.failed_at {
            self.failed_at = 0;
        }
        if pages >= PAGES.max(self.failed_at.saturating_mul(2)) {
            let mode = if self.bytes() > KEPT_BYTES { "TRUNCATE" } else { "RESTART" };
            self.failed_at = if checkpoint(writer, mode, WAIT_FOR_READERS)? { 0 } else { pages };
        }
        Ok(())
    }

    pub(super) fn bytes(&self) -> u64 {
        fs::metadata(&self.path).map_or(0, |file| file.len())
    }

    /// Makes all commits durable, whatever readers there are. Each commit is in the WAL, unless a checkpoint has synced it to
    /// the database. SQLite has no locks on the WAL's file, so to close it here releases none.
    pub(super) fn sync(&self) -> io::Result<()> {
        match durable::sync(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            synced => synced,
        }
    }
}

/// Gives the WAL's space back, unless a reader uses it.
pub(super) fn truncate(writer: &Guarded) -> rusqlite::Result<()> {
    checkpoint(writer, "TRUNCATE", Duration::ZERO).map(drop)
}

/// Returns whether the next commit begins the WAL anew.
fn checkpoint(writer: &Guarded, mode: &str, wait_for_readers: Duration) -> rusqlite::Result<bool> {
    writer.db.busy_timeout(wait_for_readers)?;
    let is_busy = writer.db.query_row(&format!("PRAGMA wal_checkpoint({mode})"), [], |row| row.get::<_, bool>(0));
    writer.db.busy_timeout(BUSY_TIMEOUT)?;
    Ok(!is_busy?)
}
