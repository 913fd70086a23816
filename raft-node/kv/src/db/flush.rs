//! Writing full buffers to the database, on a thread of its own.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::sync::{Arc, OnceLock};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use raft_core::{GroupId, LogId};
use raft_node_runtime::Reserve;
use raft_storage::background::yield_to_others;
use rocksdb::{DB, ErrorKind, WriteBatch};

use super::collector::{Usage, room_for_tables};
use super::layout::{BEFORE_SESSIONS, VALUE, applied_entry, data_key, session_key, tagged_key, write_options};
use super::open::KvOptions;
use super::tables::TableError;
use super::tuning::{first_level_bytes, level_bytes};
use super::{files, ingestion};
use crate::base::error::KvError;
use crate::base::monitor::KvMonitor;
use crate::buffer::{Buffer, LARGE_VALUE_BYTES};

/// A buffer that takes no more changes, and the last entry that it contains.
pub(crate) struct Full {
    pub(crate) space: GroupId,
    pub(crate) buffer: Arc<Buffer>,
    pub(crate) applied: LogId,
}

enum Task {
    Write(Full),
    /// Drops the buffer. To give so much memory back to the kernel takes milliseconds, for which the store does not
    /// have to wait.
    Forget(#[expect(dead_code, reason = "it is dropped")] Arc<Buffer>),
}

/// Hands full buffers to the thread that writes them, one at a time. The thread ends when a buffer cannot be written. A
/// later one must not be written then, since its applied index would include the changes that are missing. It also ends
/// after a [compaction has failed](check_compactions).
pub(crate) struct Flusher {
    dir: PathBuf,
    /// `None` once it is being stopped.
    queue: Option<Sender<Task>>,
    done: Receiver<Result<(), KvError>>,
    /// Why the thread has ended. The first call after that gets the error itself, all later ones get this.
    failure: Arc<OnceLock<String>>,
    /// When the last flush was begun.
    began: Instant,
    /// Lifts the rate limit of that flush.
    is_urgent: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Flusher {
    pub(crate) fn start(db: Arc<DB>, dir: PathBuf, options: &KvOptions, monitor: KvMonitor) -> std::io::Result<Self> {
        let (queue, tasks) = channel::<Task>();
        let (report, done) = channel();
        let failure = Arc::new(OnceLock::new());
        let is_urgent = Arc::<AtomicBool>::default();
        let (place, remember) = (dir.clone(), failure.clone());
        let mut writer = BufferWriter::new(options, is_urgent.clone());
        let room_for_tables = room_for_tables(options);
        let thread = Builder::new().name("kv-flusher".into()).spawn(move || {
            yield_to_others();
            let written = || {
                // Before the buffer stops counting.
                Usage::tell(&db, &monitor, room_for_tables);
                drop(report.send(Ok(())));
            };
            if let Err((doing, error)) = serve(&db, &tasks, &mut writer, written) {
                remember.get_or_init(|| error.to_string());
                let _ = report.send(Err(monitor.fail(error.of_store(&place, doing))));
            }
        })?;
        Ok(Flusher { dir, queue: Some(queue), done, failure, began: Instant::now(), is_urgent, thread: Some(thread) })
    }

    pub(crate) fn begin(&mut self, full: Full) {
        self.began = Instant::now();
        self.is_urgent.store(false, Relaxed);
        // If the thread is gone, `poll` and `wait` say so.
        let _ = self.queue.as_ref().map(|queue| queue.send(Task::Write(full)));
    }

    /// When the last flush was begun, or else the thread.
    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// Lets the flush that was begun go on at full speed.
    pub(crate) fn hurry(&self) {
        self.is_urgent.store(true, Relaxed);
    }

    #[cfg(test)]
    pub(crate) fn is_urgent(&self) -> bool {
        self.is_urgent.load(Relaxed)
    }

    /// Drops a buffer that nobody needs any more.
    pub(crate) fn forget(&self, buffer: Option<Arc<Buffer>>) {
        let _ = self.queue.as_ref().zip(buffer).map(|(queue, buffer)| queue.send(Task::Forget(buffer)));
    }

    /// Fails if the thread has. For when no flush is under way.
    pub(crate) fn check(&self) -> Result<(), KvError> {
        self.failure.get().map_or(Ok(()), |_| self.wait())
    }

    /// The outcome of the flush that was begun, if there is one yet.
    pub(crate) fn poll(&self) -> Option<Result<(), KvError>> {
        match self.done.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => Some(Err(self.gone())),
        }
    }

    /// Like [`poll`](Self::poll), but waits up to `share` (0 to 1) of the time that the flush has taken so far.
    pub(crate) fn wait_a_while(&self, share: f64) -> Option<Result<(), KvError>> {
        match self.done.recv_timeout(self.began.elapsed().mul_f64(share)) {
            Ok(result) => Some(result),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Err(self.gone())),
        }
    }

    /// Waits for the outcome of the flush that was begun.
    pub(crate) fn wait(&self) -> Result<(), KvError> {
        self.hurry();
        self.done.recv().unwrap_or_else(|_| Err(self.gone()))
    }

    fn gone(&self) -> KvError {
        let why = self.failure.get().map_or("its thread has ended", String::as_str);
        KvError::FlushFailed { dir: self.dir.clone(), why: why.to_owned() }
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        self.queue = None;
        self.hurry();
        if let Some(thread) = self.thread.take() {
            // If it panicked, `poll` and `wait` have said so.
            let _ = thread.join();
        }
    }
}

/// Writes buffers until the store is closed, and calls `written` after each. An error comes with what was being done.
fn serve(
    db: &DB,
    tasks: &Receiver<Task>,
    writer: &mut BufferWriter,
    written: impl Fn(),
) -> Result<(), (&'static str, TableError)> {
    loop {
        match tasks.recv_timeout(Duration::from_secs(1)) {
            Ok(Task::Write(full)) => {
                writer.write(db, &full).map_err(|error| ("flushing", error))?;
                written();
            }
            Ok(Task::Forget(_)) => {}
            Err(RecvTimeoutError::Timeout) => {
                check_compactions(db).map_err(|error| ("compacting", error.into()))?;
                // Files that are open could be read for a long time yet.
                if db.path().join("CURRENT").try_exists().is_ok_and(|exists| !exists) {
                    let gone = std::io::Error::other("its files have been deleted or moved while the node ran");
                    return Err(("running", gone.into()));
                }
            }
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

/// Fails if a compaction has put the database out of service. RocksDB only tells that to somebody who writes.
fn check_compactions(db: &DB) -> Result<(), rocksdb::Error> {
    if db.property_int_value("rocksdb.background-errors")? == Some(0) {
        return Ok(());
    }
    let mut options = write_options();
    options.set_no_slowdown(true);
    match db.write_opt(WriteBatch::default(), &options) {
        Err(error) if !passes(&error) => {
            tracing::error!(%error, "a compaction has failed: no more entries can be applied");
            Err(error)
        }
        _ => Ok(()),
    }
}

/// Whether RocksDB gets over this reason for refusing a write by itself: a backlog, or a full disk.
fn passes(error: &rocksdb::Error) -> bool {
    error.kind() == ErrorKind::Incomplete || error.as_ref().contains("No space left on device")
}

/// Chooses how each buffer is written.
struct BufferWriter {
    options: KvOptions,
    is_urgent: Arc<AtomicBool>,
    /// Whether the file system was found to have hard links. If not, the disk may just have been full.
    can_ingest: bool,
    /// What the database has been told as the size of its first level.
    first_level_bytes: u64,
}

impl BufferWriter {
    fn new(options: &KvOptions, is_urgent: Arc<AtomicBool>) -> Self {
        BufferWriter { options: options.clone(), is_urgent, can_ingest: false, first_level_bytes: level_bytes(options) }
    }

    fn write(&mut self, db: &DB, full: &Full) -> Result<(), TableError> {
        self.can_ingest = self.can_ingest || files::can_be_linked(db.path());
        // A batch will do if the free space is unknown.
        let free = Reserve::least(db.path()).and_then(|reserve| reserve.room(db.path())).unwrap_or(0);
        let ingests = self.can_ingest && ingestion::suits(db, full, free);
        tracing::debug!(ingests, self.can_ingest, keys = full.buffer.len(), "a buffer is written out");
        let bytes_apart = if ingests {
            ingestion::files_of(db, &self.options, full, &self.is_urgent)?.ingest(db)?;
            ingestion::value_tail_of(&full.buffer).map_or(0, |(_, bytes)| bytes)
        } else {
            write_batch(db, full)?
        };
        self.fit_first_level(db, full.buffer.bytes(), bytes_apart);
        Ok(())
    }

    /// Sizes the first level for buffers like this one, of whose `bytes` some have gone into files apart from the keys.
    fn fit_first_level(&mut self, db: &DB, bytes: usize, bytes_apart: usize) {
        // A small buffer says little of the load.
        if bytes < ingestion::LEAST_WITH_TAIL {
            return;
        }
        let wanted = first_level_bytes(&self.options, 1.0 - bytes_apart as f64 / bytes as f64);
        if std::mem::replace(&mut self.first_level_bytes, wanted) != wanted
            && let Err(error) = db.set_options(&[("max_bytes_for_level_base", &wanted.to_string())])
        {
            // Options that could not be written to their file are in force nevertheless.
            tracing::warn!(%error, "RocksDB has not saved the new size of its first level");
        }
    }
}

/// Writes the changes, the sessions and the applied index in one batch, so that a crash leaves all of them or none;
/// then flushes, which makes them durable. Returns the bytes of the large values, which go into blob files.
fn write_batch(db: &DB, full: &Full) -> Result<usize, rocksdb::Error> {
    let mut large_bytes = 0;
    let mut count_if_large = |change: Option<&[u8]>| {
        large_bytes += change.map(<[u8]>::len).filter(|length| *length >= LARGE_VALUE_BYTES).unwrap_or(0);
    };
    let mut batch = WriteBatch::with_capacity_bytes(full.buffer.bytes());
    let mut key = Vec::new();
    for (name, change) in full.buffer.in_order() {
        data_key(full.space, name, &mut key);
        count_if_large(change);
        match change {
            Some(stored) => batch.put(&key, stored),
            None => batch.delete(&key),
        }
    }
    for tag in BEFORE_SESSIONS.into_iter().chain([VALUE]) {
        for (name, change) in full.buffer.tagged.in_order(tag) {
            tagged_key(full.space, tag, name, &mut key);
            count_if_large(change);
            match change {
                Some(stored) => batch.put(&key, stored),
                None => batch.delete(&key),
            }
        }
    }
    for (id, state) in full.buffer.sessions() {
        match state {
            Some(bytes) => batch.put(session_key(full.space, *id), bytes),
            None => batch.delete(session_key(full.space, *id)),
        }
    }
    let (key, value) = applied_entry(full.space, full.applied);
    batch.put(key, value);
    db.write_opt(batch, &write_options())?;
    db.flush()?;
    Ok(large_bytes)
}

#[cfg(test)]
mod tests {
    use rocksdb::Options;

    use super::super::tuning::database_options;
    use super::*;

    /// The size of the first level in MiB, as RocksDB has saved it last.
    fn first_level_mib(db: &DB) -> u64 {
        let paths = std::fs::read_dir(db.path()).unwrap().map(|file| file.unwrap().path());
        let newest = paths.filter(|path| path.to_string_lossy().contains("/OPTIONS-")).max().unwrap();
        let saved = std::fs::read_to_string(newest).unwrap();
        let bytes = saved.lines().find_map(|line| line.trim().strip_prefix("max_bytes_for_level_base="));
        bytes.unwrap().parse::<u64>().unwrap() >> 20
    }

    #[test]
    fn the_first_level_is_sized_by_the_share_of_a_buffer_that_is_compacted() {
        let dir = tempfile::tempdir().unwrap();
        let options = KvOptions::default();
        let db = DB::open(&database_options(&options).unwrap(), dir.path()).unwrap();
        let mut writer = BufferWriter::new(&options, Arc::new(true.into()));
        let mut revisions = 0u64..;
        // Each change has a value under its key, as without history, and one under its revision.
        let mut mib_after = |changes: u64, under_key: usize, under_revision: usize| {
            let mut buffer = Buffer::default();
            for key in 0..changes {
                buffer.put(&key.to_be_bytes(), 1, &vec![0; under_key]);
                buffer.tagged.append(VALUE, &revisions.next().unwrap().to_be_bytes(), &[&vec![0; under_revision]]);
            }
            let full = Full { space: GroupId::FIRST, buffer: Arc::new(buffer), applied: LogId::ZERO };
            writer.write(&db, &full).unwrap();
            first_level_mib(&db)
        };
        assert_eq!(mib_after(2000, 0, 3000), 32, "values in a tail");
        assert_eq!(mib_after(10, 3000, 0), 32, "a small buffer changes nothing");
        assert_eq!(mib_after(2000, 3000, 0), 256, "values beside their keys");
        assert_eq!(mib_after(50, 100_000, 0), 32, "values in blob files");
        assert_eq!(mib_after(1000, 3000, 5000), 128, "values of both kinds");
    }

    #[test]
    fn a_full_disk_passes_and_other_errors_of_the_disk_do_not() {
        let options = Options::default();
        let error_with = |path: &std::path::Path| {
            let mut file = rocksdb::SstFileWriter::create(&options);
            file.open(path).and_then(|()| file.put(b"k", b"v")).and_then(|()| file.finish()).unwrap_err()
        };
        // Through a link, since RocksDB removes a file that it cannot finish.
        let dir = tempfile::tempdir().unwrap();
        let full = dir.path().join("full");
        std::os::unix::fs::symlink("/dev/full", &full).unwrap();
        assert_eq!([&full, dir.path()].map(|path| passes(&error_with(path))), [true, false]);
    }
}
