//! Copies the records of format 1, whose keys have no generation, to where they belong now.
//!
//! The format in the identity says which of the two copies counts. Until it is raised, older versions can use the
//! directory: they do not look at the new column family.

use rocksdb::properties::LIVE_SST_FILES_SIZE;
use rocksdb::{BottommostLevelCompaction, ColumnFamily, CompactOptions, DB, ReadOptions, WriteOptions};

use super::{Options, RECORDS, check_iterator, column, room, scan};
use crate::error::StorageError;

/// Column family of the records in format 1.
pub(super) const OLD_RECORDS: &str = "log";
const ACTION: &str = "copy the log to its new format";

fn failed(error: rocksdb::Error) -> StorageError {
    StorageError::engine(ACTION, error)
}

/// Makes a durable and verified copy of the old records, in place of what an earlier attempt has left.
pub(super) fn copy_records(db: &DB, options: &Options) -> Result<(), StorageError> {
    let (old, new) = (column(db, OLD_RECORDS)?, column(db, RECORDS)?);
    clear(db, new)?;
    check_room(db, old, options)?;
    let copied = copy(db, old, new, options.buffer_limit()).and_then(|()| scan::scan(db, options));
    // If this fails, too, the copy only takes room.
    copied.map(drop).inspect_err(|_| drop(clear(db, new)))
}

/// For a directory whose old records do not count, or that has none.
pub(super) fn drop_old_records(db: &mut DB) -> Result<(), StorageError> {
    if db.cf_handle(OLD_RECORDS).is_some() { db.drop_cf(OLD_RECORDS).map_err(failed) } else { Ok(()) }
}

fn size(db: &DB, family: &ColumnFamily) -> Result<u64, StorageError> {
    db.property_int_value_cf(family, LIVE_SST_FILES_SIZE).map(Option::unwrap_or_default).map_err(failed)
}

fn check_room(db: &DB, old: &ColumnFamily, options: &Options) -> Result<(), StorageError> {
    let (needed, free) = (size(db, old)? / 10 * 11 + 4 * options.buffer_limit() as u64, room(db.path()));
    if free < needed {
        let (needed, free) = (needed.div_ceil(1 << 20), free >> 20);
        let why = format!("that takes {needed} MiB, and {free} are free; the former version still opens it");
        return Err(StorageError::engine(ACTION, why));
    }
    Ok(())
}

/// Leaves no tombstone either: if its file were deleted later, what it covers would return.
fn clear(db: &DB, new: &ColumnFamily) -> Result<(), StorageError> {
    // First what also works on a full disk.
    db.delete_file_in_range_cf(new, [0], [u8::MAX]).map_err(failed)?;
    db.delete_range_cf(new, [0], [u8::MAX]).and_then(|()| db.flush_cf(new)).map_err(failed)?;
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    db.compact_range_cf_opt(new, None::<&[u8]>, None::<&[u8]>, &options);
    if size(db, new)? == 0 { Ok(()) } else { Err(StorageError::engine(ACTION, "an earlier copy cannot be removed")) }
}

/// The values stay as they are. Each generation gets a file.
fn copy(db: &DB, old: &ColumnFamily, new: &ColumnFamily, generation_bytes: usize) -> Result<(), StorageError> {
    let (mut read, mut write) = (ReadOptions::default(), WriteOptions::default());
    read.fill_cache(false);
    write.disable_wal(true);
    let mut iter = db.raw_iterator_cf_opt(old, read);
    iter.seek_to_first();
    let mut generation = 0u64;
    while iter.valid() {
        let mut bytes = 0;
        while let Some((key, value)) = iter.item().filter(|_| bytes < generation_bytes) {
            db.put_cf_opt(new, [&generation.to_be_bytes(), key].concat(), value, &write).map_err(failed)?;
            bytes += key.len() + value.len();
            iter.next();
        }
        db.flush_cf(new).map_err(failed)?;
        generation += 1;
    }
    check_iterator(&iter)
}
