//! Garbage collection for large values.
//!
//! RocksDB keeps large values in *blob files*, apart from their keys, so that compactions need not rewrite them. It
//! removes such a file when all its values are obsolete. Left to itself, it would keep much garbage for long:
//!
//! - It learns that a value is obsolete only from a compaction of the keys, and starts these by the size of the keys'
//!   files. So this module starts one now and then: a *sweep*.
//! - Its own collection rewrites the oldest files in every compaction, also if they have no garbage at all. So it is off,
//!   except while this module has the keys compacted because there is much garbage: a *relocation*.
//!
//! A state that a restore has replaced is swept, too, even if it has no large values. And a range in which many keys
//! were deleted is rewritten on request, so that reads need not pass over these.
//!
//! No job changes what the database holds, so a crash at any moment is harmless.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use raft_core::GroupId;
use raft_node_runtime::Reserve;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB};

use super::open::KvOptions;
use super::tuning::{BLOB_FILE_BYTES, level_bytes};
use crate::MAX_VALUE_BYTES;
use crate::base::monitor::KvMonitor;

/// Time between two looks at the database while there is nothing to do.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time until the next look after a failure.
const AFTER_A_FAILURE: Duration = Duration::from_mins(1);
/// Share of waste in all files, in percent, from which values are relocated. If keys are written at random, two fifths
/// mean that half a byte is relocated for each byte that is written.
const MOST_WASTE_PERCENT: u64 = 40;
/// Share of garbage in the blob files, in percent, from which values are relocated when the disk is short of space.
const MOST_GARBAGE_PERCENT_WHEN_SHORT: u64 = 2;
/// Waste that a blob file counts as, in bytes. So tiny files are merged before there are millions of them: each buffer
/// with a single large value leaves one.
const WASTE_OF_A_FILE: u64 = 256 << 10;
/// Bytes of blob files that one relocation empties for each byte of the keys' files, all of which it rewrites; if the
/// blob files are full.
///
/// A step is no larger than it must be for that. Other compactions wait for it, it needs room for what it copies, and
/// with the mount option `discard` all syncs wait while its files are removed: 25 ms for 32 MiB.
const EMPTIED_PER_TABLE_BYTE: u64 = 4;
/// A relocation that rewrites more bytes of keys than this for each byte of blob files that it empties frees little. It
/// is done as seldom as a sweep.
const MOST_TABLE_BYTES_PER_EMPTIED: u64 = 8;
/// If relocations fall behind the writes they become larger, up to this many bytes.
const HURRIED_STEP_BYTES: u64 = 256 << 20;
/// Room for new files of keys that a compaction is taken to need at most, as a multiple of [`level_bytes`]: RocksDB makes a
/// large one in parts, and removes the old files of each, unless a cut keeps them.
const ROOM_FOR_TABLES: u64 = 4;
/// Bytes of the keys' files that may be rewritten in a second, on average, by jobs that may free little. More
/// only when the blob files grow fast.
const SWEPT_BYTES_PER_SECOND: u64 = 1 << 20;
/// Longest time for which a sweep is put off because those before it found next to nothing.
const LONGEST_RESPITE: Duration = Duration::from_mins(1);
/// RocksDB's option that makes compactions relocate values.
const RELOCATE: &str = "enable_blob_garbage_collection";

/// The files of a database. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Size of the files with the keys and the small values.
    pub(crate) tables: u64,
    /// Size of the blob files.
    pub(crate) blobs: u64,
    /// The part of `blobs` that RocksDB knows to be obsolete.
    garbage: u64,
    pub(crate) blob_files: u64,
}

/// [`ROOM_FOR_TABLES`], in bytes.
pub(super) fn room_for_tables(options: &KvOptions) -> u64 {
    ROOM_FOR_TABLES * level_bytes(options)
}

fn property(db: &DB, name: &str) -> Result<u64, rocksdb::Error> {
    db.property_int_value(name).map(Option::unwrap_or_default)
}

impl Usage {
    pub(crate) fn of(db: &DB) -> Result<Self, rocksdb::Error> {
        Ok(Usage {
            tables: property(db, "rocksdb.live-sst-files-size")?,
            blobs: property(db, "rocksdb.live-blob-file-size")?,
            garbage: property(db, "rocksdb.live-blob-file-garbage-size")?,
            blob_files: property(db, "rocksdb.num-blob-files")?,
        })
    }

    /// Tells the monitor what the files take, and what it takes to compact them.
    pub(crate) fn tell(db: &DB, monitor: &KvMonitor, room_for_tables: u64) {
        if let Ok(usage) = Usage::of(db) {
            monitor.set_files(usage.tables + usage.blobs, usage.garbage, usage.room_to_compact(room_for_tables));
        }
    }

    /// Bytes of large values that are not known to be obsolete.
    pub(crate) fn large_values(&self) -> u64 {
        self.blobs.saturating_sub(self.garbage)
    }

    /// Free bytes with which garbage can be collected: for the files of the keys, up to `room_for_tables`, and for the
    /// values of one blob file.
    fn room_to_compact(&self, room_for_tables: u64) -> u64 {
        self.tables.min(room_for_tables) + self.large_values().min(BLOB_FILE_BYTES + MAX_VALUE_BYTES as u64)
    }

    /// Bytes that must stay free while there is a cut: for all files of keys once more, since it keeps the old ones, and
    /// for its snapshot.
    fn room_during_a_cut(&self) -> u64 {
        self.tables + (self.tables + self.large_values())
    }

    /// Bytes that are worth a compaction of all keys.
    fn much(&self) -> u64 {
        (self.tables + self.blobs) / 100 * MOST_WASTE_PERCENT
    }

    fn waste(&self) -> u64 {
        self.garbage + self.blob_files * WASTE_OF_A_FILE
    }

    /// Number of blob files that a relocation empties, oldest first, if it may write `room` bytes of values. `None`: there is not
    /// enough room.
    ///
    /// It is a quarter of them at most, but at least two: with one, their number would not fall.
    fn files_to_empty(&self, room: u64) -> Option<u64> {
        let behind = self.waste().saturating_sub(self.much()).min(HURRIED_STEP_BYTES);
        let wanted = (EMPTIED_PER_TABLE_BYTE * self.tables).max(behind).div_ceil(BLOB_FILE_BYTES);
        // The oldest files may be full of values that are needed. And RocksDB takes a share of the files, so it takes
        // more of them when new ones are made meanwhile.
        let fit = if room >= self.large_values() { u64::MAX } else { room / 2 / BLOB_FILE_BYTES };
        (fit >= 2).then(|| wanted.min(self.blob_files.div_ceil(4)).clamp(2, fit))
    }

    fn time_between_sweeps(&self) -> Duration {
        Duration::from_secs(self.tables / SWEPT_BYTES_PER_SECOND).max(INTERVAL)
    }
}

/// Why garbage was not collected.
#[derive(Debug, thiserror::Error)]
enum CollectError {
    #[error(transparent)]
    Database(#[from] rocksdb::Error),
    #[error("the free space is unknown: {0}")]
    Disk(#[from] io::Error),
    #[error("a compaction has failed; the file LOG in the state machine's directory says why")]
    Compaction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Job {
    Sweep,
    /// A sweep of the spaces before this one, which hold states that were replaced.
    SweepBefore(GroupId),
    /// Empties the oldest `files` of `all` blob files.
    Relocate {
        files: u64,
        all: u64,
    },
}

impl Job {
    /// Returns when the compaction has ended.
    fn run(self, db: &DB) -> Result<(), CollectError> {
        match self {
            Job::Sweep => compact(db, None, BottommostLevelCompaction::Skip).map(drop),
            Job::SweepBefore(space) => compact(db, Some(space), BottommostLevelCompaction::Skip).map(drop),
            Job::Relocate { files, all } => {
                // RocksDB rounds down.
                let share = ((files as f64 + 0.5) / all as f64).min(1.0).to_string();
                let on = db.set_options(&[(RELOCATE, "true"), ("blob_garbage_collection_age_cutoff", &share)]);
                let changed = on
                    .map_err(CollectError::from)
                    .and_then(|()| compact(db, None, BottommostLevelCompaction::ForceOptimized));
                // Also after an error: options that could not be written to their file are in force nevertheless.
                db.set_options(&[(RELOCATE, "false")])?;
                if changed? { Ok(()) } else { Err(CollectError::Compaction) }
            }
        }
    }
}

/// Compacts all keys, or those of the spaces `before` one. Returns whether the database's files have changed meanwhile.
fn compact(db: &DB, before: Option<GroupId>, last_level: BottommostLevelCompaction) -> Result<bool, CollectError> {
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(last_level);
    // The bindings do not return the outcome.
    let counts = || -> Result<_, rocksdb::Error> {
        Ok((property(db, "rocksdb.background-errors")?, property(db, "rocksdb.current-super-version-number")?))
    };
    let (errors, version) = counts()?;
    // Space 0 is no space.
    db.compact_range_opt(before.map(|_| 1u64.to_be_bytes()), before.map(|space| space.0.to_be_bytes()), &options);
    let (errors_now, version_now) = counts()?;
    if errors_now > errors { Err(CollectError::Compaction) } else { Ok(version_now != version) }
}

/// Rewrites the files of a range, whose deleted keys then leave no trace. That is left to RocksDB if there is no room.
fn clear_deleted_keys(db: &DB, first: &[u8], last: &[u8], room_for_tables: u64) -> Result<(), CollectError> {
    if Reserve::fair(db.path())?.room(db.path())? >= Usage::of(db)?.tables.min(room_for_tables) {
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        db.compact_range_opt(Some(first), Some(last), &options);
    }
    Ok(())
}

/// What the store asks of the collector.
enum CollectRequest {
    SweepBefore(GroupId),
    ClearDeletedKeys { first: Vec<u8>, last: Vec<u8> },
}

/// Decides what to do next.
#[derive(Debug)]
struct Schedule {
    /// Bytes below which nothing is worth a compaction.
    least: u64,
    /// [`ROOM_FOR_TABLES`], in bytes.
    room_for_tables: u64,
    /// When the last compaction of all keys began, or the store was opened.
    last: Instant,
    /// Least time from then to the next sweep, unless the blob files grow much or are larger than the free space. It
    /// doubles with each sweep in vain: while values are only added, each flush would be followed by one, which delays
    /// writes, too.
    respite: Duration,
    /// The database's sequence number at that time. `None`: there was no such compaction yet.
    swept: Option<u64>,
    /// The least size of the blob files that was seen since then, in bytes.
    fewest_blobs: u64,
    /// The space of a state that has replaced others, until these have been swept. That may succeed later after a full
    /// disk; after other errors RocksDB compacts nothing until the store is opened again.
    restored: Option<GroupId>,
    /// Each [`Hold`] is a weak reference to this.
    holds: Arc<()>,
}

/// Tells the collector, as long as it lives, that a cut keeps the database's present files on the disk.
pub(crate) struct Hold(#[expect(dead_code, reason = "it is counted")] Weak<()>);

impl Schedule {
    fn new(options: &KvOptions, now: Instant) -> Self {
        let least = (options.write_buffer_bytes as u64).clamp(4 * WASTE_OF_A_FILE, 64 << 20);
        let (respite, holds) = (INTERVAL, Arc::default());
        Schedule {
            least,
            room_for_tables: room_for_tables(options),
            last: now,
            respite,
            swept: None,
            fewest_blobs: u64::MAX,
            restored: None,
            holds,
        }
    }

    /// `sequence` is the number of the database's last write, and `room` the bytes that a job may take on the disk.
    fn next(&mut self, usage: &Usage, sequence: u64, room: u64, now: Instant) -> Option<Job> {
        let has_respite = now < self.last + self.respite && room >= usage.blobs;
        let is_held = Arc::weak_count(&self.holds) > 0;
        let for_tables = if is_held { usage.room_during_a_cut() } else { usage.tables.min(self.room_for_tables) };
        let room = room.checked_sub(for_tables)?;
        let (much, is_time) = (usage.much().max(self.least), now >= self.last + usage.time_between_sweeps());
        self.fewest_blobs = self.fewest_blobs.min(usage.blobs);
        let may_hide_much = self.swept != Some(sequence) && usage.blobs >= much;
        // After a restore, large values are in the files of the keys, so it is seldom time.
        let has_grown_much = usage.blobs - self.fewest_blobs >= much;
        let frees_much = |files| files * BLOB_FILE_BYTES >= usage.tables / MOST_TABLE_BYTES_PER_EMPTIED;
        let job = match usage.files_to_empty(room) {
            Some(files) if usage.waste() >= much && (is_time || frees_much(files)) => {
                Job::Relocate { files, all: usage.blob_files }
            }
            _ if may_hide_much && (is_time && !has_respite || has_grown_much) => Job::Sweep,
            _ => return None,
        };
        (self.last, self.swept, self.fewest_blobs) = (now, Some(sequence), u64::MAX);
        Some(job)
    }

    /// Like [`next`](Self::next), when the disk is short of space: whatever frees some is worth it. `free` is all the
    /// space that the log can spare.
    fn next_for_space(&mut self, usage: &Usage, sequence: u64, free: u64, now: Instant) -> Option<Job> {
        // A cut would keep the old files.
        if Arc::weak_count(&self.holds) > 0 || free < usage.tables.min(self.room_for_tables) {
            return None;
        }
        if self.swept != Some(sequence) {
            (self.last, self.swept, self.fewest_blobs) = (now, Some(sequence), u64::MAX);
            return Some(Job::Sweep);
        }
        let is_worth_it = usage.garbage > usage.blobs / 100 * MOST_GARBAGE_PERCENT_WHEN_SHORT;
        let room = free.checked_sub(usage.room_to_compact(self.room_for_tables)).filter(|_| is_worth_it)?;
        Some(Job::Relocate { files: usage.files_to_empty(room).unwrap_or(1), all: usage.blob_files })
    }

    /// Notes what a sweep has found.
    fn has_swept(&mut self, before: &Usage, after: &Usage) {
        let is_in_vain = before.large_values().saturating_sub(after.large_values()) < WASTE_OF_A_FILE;
        self.respite = if is_in_vain { (2 * self.respite).min(LONGEST_RESPITE) } else { INTERVAL };
    }

    /// Does the next job, if one is due. Returns the time until the next look.
    fn step(&mut self, db: &DB, is_short_of_space: bool, now: Instant) -> Result<Duration, CollectError> {
        let before = Usage::of(db)?;
        let job = match self.restored {
            Some(space) => Some(Job::SweepBefore(space)),
            None if is_short_of_space => {
                // Removes files that a read was using when they were replaced. They would stay until the next compaction,
                // which may need their room.
                db.disable_file_deletions().and_then(|()| db.enable_file_deletions())?;
                let free = Reserve::least(db.path())?.room(db.path())?;
                self.next_for_space(&before, db.latest_sequence_number(), free, now)
            }
            None if before.blob_files == 0 => None,
            None => self.next(&before, db.latest_sequence_number(), Reserve::fair(db.path())?.room(db.path())?, now),
        };
        let Some(job) = job else { return Ok(INTERVAL) };
        job.run(db).inspect_err(|_| self.swept = None)?;
        self.restored = None;
        let (after, took) = (Usage::of(db)?, now.elapsed());
        if job == Job::Sweep {
            self.has_swept(&before, &after);
        }
        tracing::debug!(?job, ?before, ?after, ?took, "obsolete values were collected");
        // After a short job, others get the disk for as long as it had it.
        Ok(took.clamp(INTERVAL / 20, INTERVAL))
    }
}

/// The thread that collects garbage. Dropping this ends all compactions of the database, and its flushes, for good.
pub(crate) struct Collector {
    db: Arc<DB>,
    /// `None` once it is being stopped.
    requests: Option<Sender<CollectRequest>>,
    stopping: Arc<AtomicBool>,
    holds: Arc<()>,
    thread: Option<JoinHandle<()>>,
}

impl Collector {
    pub(crate) fn start(db: Arc<DB>, options: &KvOptions, monitor: KvMonitor) -> io::Result<Self> {
        let ((requests, news), stopping) = (channel(), Arc::new(AtomicBool::new(false)));
        let (shared, is_stopping) = (db.clone(), stopping.clone());
        let mut schedule = Schedule::new(options, Instant::now());
        let holds = schedule.holds.clone();
        let thread = Builder::new().name("kv-collector".into()).spawn(move || {
            let mut pause = INTERVAL;
            loop {
                Usage::tell(&shared, &monitor, schedule.room_for_tables);
                match news.recv_timeout(pause) {
                    Ok(CollectRequest::SweepBefore(space)) => schedule.restored = Some(space),
                    Ok(CollectRequest::ClearDeletedKeys { first, last }) => {
                        if let Err(error) = clear_deleted_keys(&shared, &first, &last, schedule.room_for_tables) {
                            tracing::warn!(%error, "deleted keys stay in the files for now");
                        }
                    }
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
                pause = match schedule.step(&shared, monitor.is_short_of_space(), Instant::now()) {
                    Ok(pause) => pause,
                    Err(_) if is_stopping.load(Ordering::Acquire) => return,
                    Err(error) => {
                        tracing::warn!(%error, "obsolete values stay on the disk for now");
                        if monitor.is_short_of_space() { 5 * INTERVAL } else { AFTER_A_FAILURE }
                    }
                };
            }
        })?;
        Ok(Collector { db, requests: Some(requests), stopping, holds, thread: Some(thread) })
    }

    /// For a cut that is about to be made. A job that has begun is not affected.
    pub(crate) fn hold(&self) -> Hold {
        Hold(Arc::downgrade(&self.holds))
    }

    /// The state in `space` has replaced others, which are deleted. Their room is needed soon: for the next snapshot.
    pub(crate) fn sweep_before(&self, space: GroupId) {
        self.send(CollectRequest::SweepBefore(space));
    }

    /// Many of the database's keys from `first` to `last` are deleted.
    pub(crate) fn clear_deleted_keys(&self, first: Vec<u8>, last: Vec<u8>) {
        self.send(CollectRequest::ClearDeletedKeys { first, last });
    }

    fn send(&self, request: CollectRequest) {
        // If the thread has panicked, that has been printed.
        let _ = self.requests.as_ref().map(|requests| requests.send(request));
    }
}

#[cfg(test)]
impl Collector {
    /// What each [`Hold`] refers to.
    pub(crate) fn holds(&self) -> Arc<()> {
        self.holds.clone()
    }

    /// Ends the thread, as if the node had stopped.
    pub(crate) fn stop(&mut self) {
        self.requests = None;
    }

    /// Relocates all values, on this thread.
    pub(crate) fn fails_to_relocate(&self) -> bool {
        Job::Relocate { files: 2, all: 1 }.run(&self.db).is_err()
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.requests = None;
        self.stopping.store(true, Ordering::Release);
        // A job may take minutes, and there is no other way to end it.
        self.db.cancel_all_background_work(false);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests;
