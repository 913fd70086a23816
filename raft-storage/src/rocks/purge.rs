//! Frees the space of obsolete records, on a background thread.
//!
//! The write that narrowed a log's [`Bounds`] has durably removed these records. It makes no difference whether they are
//! still in the database, so a crash at any moment is harmless.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use raft_core::{GroupId, LogIndex};
use rocksdb::compaction_filter::{CompactionFilter, Decision};
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB};

use super::bounds::Bounds;
use super::catalog::Catalog;
use super::record::{Generation, KEY, Key};
use super::waste::{GenerationRange, Job, Ledger};
use super::{META, Options, RECORDS, column};
use crate::error::StorageError;

/// Shortest and longest time after which the thread looks again without an order. Files may not have been flushed yet at
/// its last look, or the disk may have been full.
const PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_mins(1));

/// What has changed since the last order, and the generation that is being written.
type PurgeOrder = (Ledger, Generation);

/// Handle to the thread that frees space. It is told to do so whenever enough has accumulated.
pub(super) struct Purger {
    /// `None` once it is being stopped.
    queue: Option<Sender<PurgeOrder>>,
    thread: Option<JoinHandle<()>>,
    /// Obsolete bytes from which on the thread gets an order.
    worth: u64,
}

impl Purger {
    pub(super) fn start(db: Arc<DB>, options: &Options) -> std::io::Result<Self> {
        let ((queue, orders), buffer_bytes) = (channel(), options.buffer_limit() as u64);
        let worker =
            Worker { db, ledger: Ledger::default(), current: Generation::default(), buffer_bytes, owes_flush: false };
        let thread = Builder::new().name("raft-purge".into()).spawn(move || worker.run(&orders))?;
        Ok(Purger { queue: Some(queue), thread: Some(thread), worth: buffer_bytes })
    }

    /// Takes `changes` if they are worth it. They must be durable, and in the catalog.
    pub(super) fn offer(&self, changes: &mut Ledger, current: Generation) {
        if changes.released() >= self.worth {
            // If the thread has panicked, that has been printed.
            let _ = self.queue.as_ref().map(|queue| queue.send((std::mem::take(changes), current)));
        }
    }
}

impl Drop for Purger {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.thread.take() {
            // A panic there has been printed, and changes nothing.
            let _ = thread.join();
        }
    }
}

struct Worker {
    db: Arc<DB>,
    ledger: Ledger,
    /// The ledger is complete for the generations before this one.
    current: Generation,
    buffer_bytes: u64,
    /// `meta` has not been flushed since the last order.
    owes_flush: bool,
}

impl Worker {
    fn run(mut self, orders: &Receiver<PurgeOrder>) {
        let mut pause = Duration::MAX;
        loop {
            // Orders go first: what they release need not be copied.
            match orders.recv_timeout(pause) {
                Ok((changes, current)) => {
                    self.ledger.absorb(changes);
                    (self.current, pause, self.owes_flush) = (current, Duration::ZERO, true);
                }
                Err(RecvTimeoutError::Timeout) => {
                    let has_more = self.step().unwrap_or_else(|error| {
                        // If the disk is full or broken, the next write will tell, too.
                        tracing::warn!(%error, "the space of old entries cannot be freed yet");
                        false
                    });
                    pause = if has_more { Duration::ZERO } else { pause.saturating_mul(2).clamp(PAUSES.0, PAUSES.1) };
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Returns whether there may be more to do.
    fn step(&mut self) -> Result<bool, StorageError> {
        let (files, mut emptiest) = (self.files()?, None);
        self.ledger.forget_gaps(files.clone());
        for job in self.ledger.plan(files, self.current, self.buffer_bytes) {
            tracing::debug!(?job, "the space of old entries is freed");
            match job {
                Job::Delete(span) => self.delete(span)?,
                Job::Rewrite(span) => emptiest = Some(span),
            }
        }
        if self.owes_flush {
            // RocksDB keeps every file of the write-ahead log since a column family was last flushed. `meta` has few
            // bytes, and would hardly ever be flushed by itself.
            self.db.flush_cf(column(&self.db, META)?).map_err(|error| StorageError::engine("flush", error))?;
            self.owes_flush = false;
        }
        // Last, since it needs room.
        emptiest.map_or(Ok(false), |span| self.rewrite(span).map(|()| true))
    }

    fn files(&self) -> Result<Vec<GenerationRange>, StorageError> {
        let files = self.db.live_files().map_err(|error| StorageError::engine("list the files of the log", error))?;
        let generation = |key: Option<Vec<u8>>| Key::parse(&key.unwrap_or_default()).map(|key| key.generation);
        let files = files.into_iter().filter(|file| file.column_family_name == RECORDS);
        files.map(|file| Ok(generation(file.start_key)?..=generation(file.end_key)?)).collect()
    }

    /// RocksDB leaves out a file that it has only just flushed; the next plan has it again.
    fn delete(&mut self, span: GenerationRange) -> Result<(), StorageError> {
        let [first, last] = keys(&span);
        self.db
            .delete_file_in_range_cf(column(&self.db, RECORDS)?, first, last)
            .map_err(|error| StorageError::engine("delete old files of the log", error))?;
        self.ledger.cleaned(span);
        Ok(())
    }

    fn rewrite(&mut self, span: GenerationRange) -> Result<(), StorageError> {
        let [first, last] = keys(&span);
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        // The bindings do not return the outcome.
        let errors = || self.db.property_int_value("rocksdb.background-errors").ok().flatten();
        let before = errors();
        self.db.compact_range_cf_opt(column(&self.db, RECORDS)?, Some(first), Some(last), &options);
        if errors() != before {
            return Err(StorageError::engine("rewrite old files of the log", "the file LOG beside them says why"));
        }
        self.ledger.cleaned(span);
        Ok(())
    }
}

/// The lowest and the highest key of these generations.
fn keys(span: &GenerationRange) -> [[u8; KEY]; 2] {
    [(span.start(), 0), (span.end(), u64::MAX)]
        .map(|(generation, n)| Key::new(*generation, GroupId(n), LogIndex(n)).encode())
}

/// Makes compactions leave out obsolete records.
pub(super) struct Sieves(pub(super) Arc<Catalog>);

/// For one compaction. It has a copy of the bounds, so that it never holds up the writer.
pub(super) struct Sieve(BTreeMap<GroupId, Bounds>);

const NAME: &CStr = c"raft.obsolete-records";

impl CompactionFilterFactory for Sieves {
    type Filter = Sieve;

    fn create(&mut self, _: CompactionFilterContext) -> Sieve {
        Sieve(self.0.read().iter().map(|(group, listing)| (*group, listing.bounds.clone())).collect())
    }

    fn name(&self) -> &CStr {
        NAME
    }
}

impl CompactionFilter for Sieve {
    fn filter(&mut self, _level: u32, key: &[u8], _value: &[u8]) -> Decision {
        let is_obsolete = |key: Key| self.0.get(&key.group).is_some_and(|bounds| !bounds.contain(key));
        if Key::parse(key).is_ok_and(is_obsolete) { Decision::Remove } else { Decision::Keep }
    }

    fn name(&self) -> &CStr {
        NAME
    }
}
