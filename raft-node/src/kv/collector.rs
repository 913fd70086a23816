//! Garbage collection for large values.
//!
//! RocksDB keeps large values in *blob files*, apart from their keys, so that compactions need not rewrite them. It
//! removes such a file when all its values are obsolete. Left to itself, it would keep much garbage for long:
//!
//! - It learns that a value is obsolete only from a compaction of the keys, and starts these by the size of the keys'
//!   files. So this module starts one now and then: a *sweep*.
//! - Its own collection rewrites the oldest files in every compaction, also if they have no garbage at all. So it is on
//!   only for one compaction at a time, when there is much garbage: a *relocation*.
//!
//! Neither changes what the database holds, so a crash at any moment is harmless.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use rocksdb::{BottommostLevelCompaction, CompactOptions, DB};

use super::open::KvOptions;

/// Time between two looks at the database while there is nothing to do.
const INTERVAL: Duration = Duration::from_secs(1);
/// Share of waste in all files, in percent, from which values are relocated. If keys are written at random, two fifths
/// mean that half a byte is relocated for each byte that is written.
const MOST_WASTE_PERCENT: u64 = 40;
/// Waste that a blob file counts as, in bytes. So tiny files are merged before there are millions of them: each buffer
/// with a single large value leaves one.
const WASTE_OF_A_FILE: u64 = 256 << 10;
/// Bytes of blob files that one relocation empties for each byte of the keys' files, all of which it rewrites.
///
/// A step is no larger than it must be for that. Other compactions wait for it, it needs room for what it copies, and
/// with the mount option `discard` all syncs wait while its files are removed: 25 ms for 32 MiB.
const EMPTIED_PER_TABLE_BYTE: u64 = 8;
/// Bytes of the keys' files that sweeps rewrite in a second, at most, on average.
const SWEPT_BYTES_PER_SECOND: u64 = 1 << 20;

/// The files of a database. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// Size of the files with the keys and the small values.
    tables: u64,
    /// Size of the blob files.
    blobs: u64,
    /// The part of `blobs` that RocksDB knows to be obsolete.
    garbage: u64,
    blob_files: u64,
}

impl Usage {
    pub(super) fn of(db: &DB) -> Result<Self, rocksdb::Error> {
        let number = |name: &str| db.property_int_value(name).map(Option::unwrap_or_default);
        Ok(Usage {
            tables: number("rocksdb.live-sst-files-size")?,
            blobs: number("rocksdb.live-blob-file-size")?,
            garbage: number("rocksdb.live-blob-file-garbage-size")?,
            blob_files: number("rocksdb.num-blob-files")?,
        })
    }

    /// Bytes of large values that are not known to be obsolete.
    pub(super) fn large_values(&self) -> u64 {
        self.blobs.saturating_sub(self.garbage)
    }

    /// Whether so many bytes would be worth a compaction of all keys.
    fn is_much(&self, bytes: u64, least: u64) -> bool {
        bytes >= least.max(self.most_waste())
    }

    fn most_waste(&self) -> u64 {
        (self.tables + self.blobs) / 100 * MOST_WASTE_PERCENT
    }

    fn waste(&self) -> u64 {
        self.garbage + self.blob_files * WASTE_OF_A_FILE
    }

    /// Share of the blob files that a relocation empties, oldest first, as RocksDB's `age_cutoff`.
    ///
    /// It is a quarter at most, but at least two files: with one, their number would not fall.
    fn cutoff(&self) -> f64 {
        // If relocations fall behind the writes, they become larger.
        let bytes = (EMPTIED_PER_TABLE_BYTE * self.tables).max(self.waste().saturating_sub(self.most_waste()));
        let share = (bytes as f64 / self.blobs.max(1) as f64).min(0.25);
        let files = self.blob_files.max(1) as f64;
        // RocksDB rounds down.
        (((share * files).ceil().max(2.0) + 0.5) / files).min(1.0)
    }

    fn time_between_sweeps(&self) -> Duration {
        Duration::from_secs(self.tables / SWEPT_BYTES_PER_SECOND)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Job {
    Sweep,
    Relocate { cutoff: f64 },
}

impl Job {
    /// Returns when the compaction has ended. If that fails, RocksDB refuses the next write, which ends the store.
    fn run(self, db: &DB) -> Result<(), rocksdb::Error> {
        let compact = |last_level| {
            let mut options = CompactOptions::default();
            options.set_bottommost_level_compaction(last_level);
            db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
        };
        let Job::Relocate { cutoff } = self else {
            compact(BottommostLevelCompaction::Skip);
            return Ok(());
        };
        let on = db.set_options(&[(COLLECT, "true"), ("blob_garbage_collection_age_cutoff", &cutoff.to_string())]);
        if on.is_ok() {
            compact(BottommostLevelCompaction::ForceOptimized);
        }
        // Also after an error: options that could not be written to their file are in force nevertheless.
        on.and(db.set_options(&[(COLLECT, "false")]))
    }
}

const COLLECT: &str = "enable_blob_garbage_collection";

/// Decides what to do next.
#[derive(Debug)]
struct Schedule {
    /// Bytes below which nothing is worth a compaction.
    least: u64,
    /// When the last job began, or the store was opened.
    last: Instant,
    /// The database's sequence number when the last job began. `None`: there was none yet.
    swept: Option<u64>,
}

impl Schedule {
    fn new(options: &KvOptions, now: Instant) -> Self {
        let least = (options.write_buffer_bytes as u64).clamp(4 * WASTE_OF_A_FILE, 64 << 20);
        Schedule { least, last: now, swept: None }
    }

    /// `sequence` is the number of the database's last write. `was_replaced`: all large values are obsolete.
    fn next(&mut self, usage: &Usage, sequence: u64, was_replaced: bool, now: Instant) -> Option<Job> {
        let may_hide_much = self.swept != Some(sequence) && usage.is_much(usage.blobs, self.least);
        let job = if was_replaced && usage.blobs > 0 {
            Job::Sweep
        } else if usage.is_much(usage.waste(), self.least) {
            Job::Relocate { cutoff: usage.cutoff() }
        } else if may_hide_much && now >= self.last + usage.time_between_sweeps().max(INTERVAL) {
            Job::Sweep
        } else {
            return None;
        };
        (self.last, self.swept) = (now, Some(sequence));
        Some(job)
    }

    /// Does the next job, if one is due. Returns the time until the next look.
    fn step(&mut self, db: &DB, was_replaced: bool, now: Instant) -> Result<Duration, rocksdb::Error> {
        let before = Usage::of(db)?;
        let Some(job) = self.next(&before, db.latest_sequence_number(), was_replaced, now) else { return Ok(INTERVAL) };
        job.run(db)?;
        let (after, took) = (Usage::of(db)?, now.elapsed());
        tracing::debug!(?job, ?before, ?after, ?took, "large values were collected");
        // Others get the disk for as long as the job had it.
        Ok(took.clamp(INTERVAL / 20, INTERVAL))
    }
}

/// The thread that collects garbage. Dropping this ends all compactions of the database, and its flushes, for good.
pub(super) struct Collector {
    db: Arc<DB>,
    /// `None` once it is being stopped.
    replaced: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Collector {
    pub(super) fn start(db: Arc<DB>, options: &KvOptions) -> std::io::Result<Self> {
        let (replaced, news) = channel();
        let (shared, mut schedule) = (db.clone(), Schedule::new(options, Instant::now()));
        let thread = Builder::new().name("kv-collector".into()).spawn(move || {
            let mut pause = INTERVAL;
            loop {
                let was_replaced = match news.recv_timeout(pause) {
                    Ok(()) => true,
                    Err(RecvTimeoutError::Timeout) => false,
                    Err(RecvTimeoutError::Disconnected) => return,
                };
                pause = schedule.step(&shared, was_replaced, Instant::now()).unwrap_or_else(|error| {
                    tracing::warn!(%error, "obsolete large values stay on the disk for now");
                    60 * INTERVAL
                });
            }
        })?;
        Ok(Collector { db, replaced: Some(replaced), thread: Some(thread) })
    }

    /// The whole state was replaced, and the old one deleted. Its room is needed soon: for the next snapshot.
    pub(super) fn state_was_replaced(&self) {
        // If the thread has panicked, that has been printed.
        let _ = self.replaced.as_ref().map(|replaced| replaced.send(()));
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.replaced = None;
        // A job may take minutes, and there is no other way to end it.
        self.db.cancel_all_background_work(false);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
#[path = "collector_tests.rs"]
mod tests;
