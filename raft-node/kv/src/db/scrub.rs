//! Reads the whole database, so that RocksDB verifies the checksums of its blocks and of its large values.

use std::sync::Weak;

use raft_storage::{Pace, scrub_database};
use rocksdb::{DB, ReadOptions};

use super::open::{check_blob_files, check_table_files};
use crate::base::error::KvError;
use crate::base::monitor::KvMonitor;

/// Bytes that are read with one iterator. It keeps old files alive, so none is held during a pause.
const PIECE: u64 = 256 << 10;

/// Makes one pass. Damage fails the store. Returns whether everything was read.
pub(crate) fn scrub(db: &Weak<DB>, monitor: &KvMonitor, pace: Pace<'_>) -> bool {
    match db.upgrade().map_or(Ok(false), |db| read(&db, pace)) {
        Ok(is_whole) => return is_whole,
        Err(error) if error.is_damage() => drop(monitor.fail(error)),
        // A lack of descriptors, say, is no reason to stop a node.
        Err(error) => tracing::warn!(%error, "the scrub cannot read the store"),
    }
    false
}

fn read(db: &DB, pace: Pace<'_>) -> Result<bool, KvError> {
    let dir = db.path();
    scrub_database(db, pace).map_err(|error| {
        let (dir, why) = (dir.to_owned(), error.to_string());
        if error.is_damage() { KvError::Damaged { dir, what: why } } else { KvError::Failed { dir, why } }
    })?;
    check_table_files(db, dir)?;
    check_blob_files(db, dir)?;
    let mut next = Some(Vec::new());
    while let Some(from) = next {
        let bytes;
        (bytes, next) = read_piece(db, &from).map_err(|source| KvError::Database {
            dir: dir.to_owned(),
            doing: "scrubbing",
            source,
        })?;
        if !pace(bytes) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the bytes that were read, and the key at which to go on.
fn read_piece(db: &DB, from: &[u8]) -> Result<(u64, Option<Vec<u8>>), rocksdb::Error> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    let (mut items, mut bytes) = (db.raw_iterator_opt(options), 0);
    items.seek(from);
    while let Some((key, value)) = items.item().filter(|_| bytes < PIECE) {
        bytes += (key.len() + value.len()) as u64;
        items.next();
    }
    items.status().map(|()| (bytes, items.key().map(<[u8]>::to_vec)))
}
