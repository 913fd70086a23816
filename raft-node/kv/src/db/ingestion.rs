//! Writes a full buffer straight into files, which the database then ingests.
//!
//! A batch is the other way. It copies the buffer twice into fresh memory before RocksDB makes a file of it, and the
//! second copy is sorted anew. But only a batch gets large values straight into blob files, and only a batch is held
//! up when compactions fall behind in spite of the [backpressure](super::backpressure).
//!
//! RocksDB puts an ingested file into the lowest level where nothing is in its way. The applied index and the sessions
//! always are. So a *tail*, the keys behind all that the database has, gets a file of its own, which no compaction need
//! touch. That is for keys that ascend, such as times and sequence numbers, and for history's values, which lie
//! under their revisions.
//!
//! The files are written at a fixed rate, so that syncs of the log find the disk free most of the time. The limit ends
//! when the flush becomes urgent: the next buffer is half full, or somebody waits.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use raft_core::GroupId;
use rocksdb::{DB, ReadOptions};

use super::files::Files;
use super::flush::Full;
use super::layout::{BEFORE_SESSIONS, DATA, PREFIX, SESSION, VALUE};
use super::layout::{applied_entry, data_key, group_key, session_key, tagged_key};
use super::open::KvOptions;
use super::tables::{TableError, Tables};
use super::tuning::{IndexLayout, file_options};
use crate::buffer::list::List;
use crate::buffer::{Buffer, LARGE_VALUE_BYTES};

/// Rate of a flush that is not urgent, in bytes of keys and values a second.
const BYTES_PER_SECOND: f64 = 24e6;
/// A flush is urgent when the next buffer is this full.
pub(crate) const URGENT_FROM: f64 = 0.5;
/// Bytes between two pauses. So few that a flush notices within milliseconds that it has become urgent.
const BYTES_PER_PAUSE: usize = 64 << 10;

/// Smallest buffer that may have a tail, in bytes of its keys and values. Nothing merges the files of tails, so there
/// must not be millions of them.
pub(super) const LEAST_WITH_TAIL: usize = 4 << 20;
/// A tail has all keys of its buffer but one in so many. It puts the others and the sessions into two files instead of
/// one, and so makes their compactions more frequent.
const ALL_BUT_ONE_IN: usize = 16;
/// Most bytes of the memory of a buffer whose file has a [whole](IndexLayout::Whole) index and filter. These then have less than
/// half a MiB each, if keys differ within their first 30 bytes. So they fit into the default cache if the file is put below level 0.
const MOST_WITH_WHOLE_INDEX: usize = 48 << 20;
/// Free bytes from which large values go into a tail: twice the most that a node reserves for compactions.
const FREE_FOR_LARGE_VALUES: u64 = 8 << 30;
/// Most deleted and replaced keys that are skipped in the search for the last key.
const MOST_SKIPPED: u64 = 1000;

/// Properties of the database that must be zero: it slows writes down, it stops them, it has some that wait for a flush.
const OBSTACLES: [&str; 3] =
    ["rocksdb.actual-delayed-write-rate", "rocksdb.is-write-stopped", "rocksdb.num-entries-active-mem-table"];

/// Whether a buffer is better ingested than written as a batch. `free` is the free space of the disk, in bytes.
///
/// Large values need blob files so that compactions do not rewrite them. A tail does as well, and the first compaction that
/// does touch it moves them into blob files. But that compaction needs more free space than one of keys alone.
pub(super) fn suits(db: &DB, full: &Full, free: u64) -> bool {
    let takes_large_values = value_tail_of(&full.buffer).is_some() && free >= FREE_FOR_LARGE_VALUES;
    (takes_large_values || !full.buffer.had_large_values())
        && OBSTACLES.iter().all(|name| db.property_int_value(*name) == Ok(Some(0)))
}

/// Keeps a flush to [`BYTES_PER_SECOND`] until it is urgent. Time that was lost is not made up for.
struct RateLimiter<'a> {
    is_urgent: &'a AtomicBool,
    /// When the last pause ended, and the bytes since then.
    since: Instant,
    bytes: usize,
}

impl RateLimiter<'_> {
    /// How long to pause after so many more `bytes`.
    fn pause_after(&mut self, bytes: usize, clock: impl FnOnce() -> Instant) -> Duration {
        self.bytes += bytes;
        if self.bytes < BYTES_PER_PAUSE || self.is_urgent.load(Relaxed) {
            return Duration::ZERO;
        }
        let now = clock();
        self.since = now.max(self.since + Duration::from_secs_f64(self.bytes as f64 / BYTES_PER_SECOND));
        self.bytes = 0;
        self.since - now
    }
}

/// Makes files of the changes, the sessions and the applied index.
pub(super) fn files_of(db: &DB, options: &KvOptions, full: &Full, is_urgent: &AtomicBool) -> Result<Files, TableError> {
    let Full { space, buffer, applied } = full;
    let tail = tail_of(db, full);
    let is_whole = tail.is_none() && buffer.bytes() <= MOST_WITH_WHOLE_INDEX;
    let for_values = file_options(options, IndexLayout::Unfiltered)?;
    let options = file_options(options, if is_whole { IndexLayout::Whole } else { IndexLayout::Partitioned })?;
    let mut tables = Tables::create(&options, db.path(), u64::MAX)?;
    let mut limiter = RateLimiter { is_urgent, since: Instant::now(), bytes: 0 };
    let mut write = |tables: &mut Tables<'_>, key: &[u8], value: Option<&[u8]>| {
        sleep(limiter.pause_after(key.len() + value.map_or(0, <[u8]>::len), Instant::now));
        tables.change(key, value)
    };
    let (key, value) = applied_entry(*space, *applied);
    tables.put(&key, &value)?;
    let mut key = Vec::new();
    for (position, (name, change)) in buffer.in_order().enumerate() {
        if tail == Some(position) {
            tables.next_file()?;
        }
        data_key(*space, name, &mut key);
        write(&mut tables, &key, change)?;
    }
    for tag in BEFORE_SESSIONS {
        for (name, change) in buffer.tagged.in_order(tag) {
            tagged_key(*space, tag, name, &mut key);
            write(&mut tables, &key, change)?;
        }
    }
    if tail.is_some() && !buffer.sessions().is_empty() {
        tables.next_file()?;
        // This is no key, and comes before all sessions. Without it new sessions would be a tail, too, in a tiny file.
        tables.change(&group_key(*space, SESSION), None)?;
    }
    for (session, state) in buffer.sessions() {
        write(&mut tables, &session_key(*space, *session), state.as_deref())?;
    }
    // Deletions of older values come before it.
    let value_tail = value_tail_of(buffer).map(|(first, _)| first);
    for (name, change) in buffer.tagged.in_order(VALUE) {
        if value_tail == Some(name) {
            tables.next_file_with(&for_values)?;
        }
        tagged_key(*space, VALUE, name, &mut key);
        write(&mut tables, &key, change)?;
    }
    let files = tables.finish()?;
    // With history, each put looks up its key.
    if !buffer.tagged.is_empty() {
        files.load_into_page_cache(files.paths.len() - usize::from(has_tail_of_large_values(buffer)))?;
    }
    Ok(files)
}

/// The first of history's new values and the bytes of all, if they are worth a file.
pub(super) fn value_tail_of(buffer: &Buffer) -> Option<(&[u8], usize)> {
    buffer.tagged.appended(VALUE).filter(|(_, bytes)| *bytes >= LEAST_WITH_TAIL)
}

/// Whether the last file of a buffer has only values that are large on average. Reading one of these from the disk when
/// it is wanted costs no more than reading it in advance, and most are never wanted.
fn has_tail_of_large_values(buffer: &Buffer) -> bool {
    let values = buffer.tagged.list(VALUE).map_or(0, List::len);
    value_tail_of(buffer).is_some_and(|(_, bytes)| bytes >= values * LARGE_VALUE_BYTES)
}

/// The number of keys that come before the tail of a buffer, if that is worth a file. Only costs depend on this.
///
/// Not where keys are deleted, as in a queue. A key and its tombstone would meet only in the last level, and scans would
/// have to skip both until then. Nor with history, whose changes come behind the keys.
fn tail_of(db: &DB, Full { space, buffer, .. }: &Full) -> Option<usize> {
    if buffer.had_deletes() || !buffer.tagged.is_empty() || buffer.record_bytes() < LEAST_WITH_TAIL {
        return None;
    }
    buffer.keys_up_to(&last_key(db, *space)?, buffer.len() / ALL_BUT_ONE_IN)
}

/// The last of the user's keys in the database; empty if there is none. `None`: it is not easily found.
fn last_key(db: &DB, space: GroupId) -> Option<Vec<u8>> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_max_skippable_internal_keys(MOST_SKIPPED);
    options.set_iterate_range(group_key(space, DATA)..group_key(space, DATA + 1));
    let mut stored = db.raw_iterator_opt(options);
    stored.seek_to_last();
    stored.status().ok()?;
    Some(stored.key().and_then(|key| key.get(PREFIX..)).unwrap_or_default().to_vec())
}

#[cfg(test)]
mod tests;
