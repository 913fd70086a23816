//! Writing full buffers to the database, on a thread of its own.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::sync::{Arc, OnceLock};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use raft_core::{GroupId, LogId};
use rocksdb::{DB, ErrorKind, WriteBatch};

use super::backlog::Backlog;
use super::buffer::Buffer;
use super::collector::{Usage, room_for_tables};
use super::eviction::Eviction;
use super::layout::{applied_entry, data_key, session_key, write_options};
use super::monitor::KvMonitor;
use super::open::{KvError, KvOptions};
use super::spread::{Spread, Urgency};
use super::tables::TableError;
use super::{files, ingestion, trickle};
use crate::background::{self, BIT};

/// A buffer that takes no more changes, and the last entry that it contains.
pub(super) struct Full {
    pub(super) space: GroupId,
    pub(super) buffer: Arc<Buffer>,
    pub(super) applied: LogId,
    /// Its large values and its [tail](ingestion) are not to stay in the page cache.
    pub(super) is_cold: bool,
}

/// How long a batch waits for the flush that is under way.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Brake {
    Off,
    /// For this share of the time that the flush has taken so far, at most.
    Share(f64),
    /// Until the flush is done.
    Full,
}

/// The brake for a batch that has filled the next buffer from `before` to `after`, where 1 is full and 2 the most.
///
/// Beyond 1, a batch waits for the share that it has taken of the room that was left. So each half of that room lasts
/// about as long as the flush has taken so far, however slow the disk is. Many writes wait a little, where otherwise
/// those that find no room would wait for all the rest of the flush.
pub(super) fn brake(before: f64, after: f64) -> Brake {
    let before = before.max(1.0);
    if after >= 2.0 {
        Brake::Full
    } else if after > before {
        Brake::Share((after - before) / (2.0 - before))
    } else {
        Brake::Off
    }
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
pub(super) struct Flusher {
    dir: PathBuf,
    /// `None` once it is being stopped.
    queue: Option<Sender<Task>>,
    done: Receiver<Result<(), KvError>>,
    /// Why the thread has ended. The first call after that gets the error itself, all later ones get this.
    failure: Arc<OnceLock<String>>,
    /// When the last flush was begun.
    began: Instant,
    urgency: Arc<Urgency>,
    thread: Option<JoinHandle<()>>,
}

impl Flusher {
    pub(super) fn start(db: Arc<DB>, dir: PathBuf, options: &KvOptions, monitor: KvMonitor) -> std::io::Result<Self> {
        let (queue, tasks) = channel::<Task>();
        let (report, done) = channel();
        let failure = Arc::new(OnceLock::new());
        let urgency = Arc::<Urgency>::default();
        let (place, remember) = (dir.clone(), failure.clone());
        let mut writer = BufferWriter::new(options, urgency.clone());
        let room_for_tables = room_for_tables(options);
        let thread = Builder::new().name("kv-flusher".into()).spawn(move || {
            background::yield_to_others();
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
        Ok(Flusher { dir, queue: Some(queue), done, failure, began: Instant::now(), urgency, thread: Some(thread) })
    }

    pub(super) fn begin(&mut self, full: Full) {
        self.began = Instant::now();
        self.urgency.reset();
        // If the thread is gone, `poll` and `wait` say so.
        let _ = self.queue.as_ref().map(|queue| queue.send(Task::Write(full)));
    }

    /// When the last flush was begun, or else the thread.
    pub(super) fn began(&self) -> Instant {
        self.began
    }

    /// Of the flush that was begun.
    pub(super) fn urgency(&self) -> &Urgency {
        &self.urgency
    }

    /// Drops a buffer that nobody needs any more.
    pub(super) fn forget(&self, buffer: Option<Arc<Buffer>>) {
        let _ = self.queue.as_ref().zip(buffer).map(|(queue, buffer)| queue.send(Task::Forget(buffer)));
    }

    /// Fails if the thread has. For when no flush is under way.
    pub(super) fn check(&self) -> Result<(), KvError> {
        self.failure.get().map_or(Ok(()), |_| self.wait())
    }

    /// The outcome of the flush that was begun, if there is one yet.
    pub(super) fn poll(&self) -> Option<Result<(), KvError>> {
        match self.done.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => Some(Err(self.gone())),
        }
    }

    /// Like [`poll`](Self::poll), but waits up to `share` (0 to 1) of the time that the flush has taken so far.
    pub(super) fn wait_a_while(&self, share: f64) -> Option<Result<(), KvError>> {
        match self.done.recv_timeout(self.began.elapsed().mul_f64(share)) {
            Ok(result) => Some(result),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Err(self.gone())),
        }
    }

    /// Waits for the outcome of the flush that was begun.
    pub(super) fn wait(&self) -> Result<(), KvError> {
        self.urgency.hurry();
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
        self.urgency.hurry();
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
    let backlog = Backlog::of(db);
    loop {
        match tasks.recv_timeout(Duration::from_secs(1)) {
            Ok(Task::Write(full)) => {
                writer.write(db, &full).map_err(|error| ("flushing", error))?;
                backlog.update(db);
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
                backlog.update(db);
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
    urgency: Arc<Urgency>,
    /// Whether the system was found to have what ingestion needs. If not, the disk may just have been full.
    can_ingest: bool,
}

impl BufferWriter {
    fn new(options: &KvOptions, urgency: Arc<Urgency>) -> Self {
        BufferWriter { options: options.clone(), urgency, can_ingest: false }
    }

    fn write(&mut self, db: &DB, full: &Full) -> Result<(), TableError> {
        self.can_ingest = self.can_ingest || (trickle::is_possible() && files::can_be_linked(db.path()));
        let ingests = self.can_ingest && ingestion::suits(db, full);
        tracing::debug!(ingests, self.can_ingest, keys = full.buffer.len(), "a buffer is written out");
        if ingests {
            ingestion::files_of(db, &self.options, full, &self.urgency)?.ingest(db)
        } else {
            Ok(write_batch(db, full, &self.urgency)?)
        }
    }
}

/// Writes the changes, the sessions and the applied index in one batch, so that a crash leaves all of them or none;
/// then flushes, which makes them durable.
fn write_batch(db: &DB, full: &Full, urgency: &Arc<Urgency>) -> Result<(), rocksdb::Error> {
    let mut batch = WriteBatch::with_capacity_bytes(full.buffer.bytes());
    let (mut key, mut offered) = (Vec::new(), 0);
    for (name, change) in full.buffer.in_order(|| urgency.offer_while_sorting()) {
        if batch.size_in_bytes() - offered >= BIT {
            offered = batch.size_in_bytes();
            background::offer();
        }
        data_key(full.space, name, &mut key);
        match change {
            Some(stored) => batch.put(&key, stored),
            None => batch.delete(&key),
        }
    }
    for (session, state) in full.buffer.sessions() {
        let key = session_key(full.space, *session);
        match state {
            Some(bytes) => batch.put(key, bytes),
            None => batch.delete(key),
        }
    }
    let (key, value) = applied_entry(full.space, full.applied);
    batch.put(key, value);
    let eviction = (full.is_cold && full.buffer.had_large_values()).then(|| Eviction::begin(db.path()));
    let _spread = Spread::begin(urgency, batch.len(), batch.size_in_bytes(), eviction);
    db.write_opt(batch, &write_options())?;
    db.flush()
}

#[cfg(test)]
mod tests {
    use rocksdb::Options;

    use super::super::tuning::database_options;
    use super::*;

    /// Batches fill a buffer in 32 steps of 10 ms, beside a flush that takes `flush_ms`. Returns the longest wait, and
    /// when the next flush can begin.
    fn longest_wait(flush_ms: f64) -> (f64, f64) {
        let (mut now, mut longest, mut fill) = (0.0, 0.0f64, 0.0);
        while now < flush_ms || fill < 1.0 {
            now += 10.0;
            let left = (flush_ms - now).max(0.0);
            let wait = match brake(fill, fill + 1.0 / 32.0) {
                Brake::Off => 0.0,
                Brake::Share(share) => (share * now).min(left),
                Brake::Full => left,
            };
            (now, longest, fill) = (now + wait, longest.max(wait), fill + 1.0 / 32.0);
        }
        (longest, now)
    }

    #[test]
    fn a_slow_flush_delays_many_batches_a_little_and_the_next_flush_not_at_all() {
        assert_eq!(longest_wait(300.0), (0.0, 320.0), "a flush that keeps up");
        // Without the brake, one batch would wait for all but 640 ms. The brake helps least with a flush that is only
        // just too slow, where it also delays batches that would have found room, and with one that outlasts all room.
        for (flush_ms, most_ms) in [(700.0, 31.0), (1000.0, 63.0), (2000.0, 220.0), (3000.0, 381.0), (6000.0, 1343.0)] {
            let (longest, next) = longest_wait(flush_ms);
            assert!(longest <= most_ms && most_ms < flush_ms - 640.0, "{longest} of {flush_ms}");
            assert!(next <= flush_ms + 10.0, "{next} after {flush_ms}");
        }
    }

    /// Neither is promised by RocksDB: that a flush asks about each key, nor the name of its thread.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[test]
    fn a_buffer_is_spread_key_by_key_while_it_is_flushed() {
        let dir = tempfile::tempdir().unwrap();
        let options = database_options(&KvOptions::default());
        let (db, mut buffer) = (DB::open(&options, dir.path()).unwrap(), Buffer::default());
        (0..100u8).for_each(|key| buffer.put(&[key], 1, &[key; 5000]));
        let full = Full { space: GroupId::FIRST, buffer: Arc::new(buffer), applied: LogId::ZERO, is_cold: false };
        write_batch(&db, &full, &Arc::default()).unwrap();
        let ended = super::super::spread::ENDED.take();
        assert!(matches!(ended[..], [(101, 101..)]), "the keys and the applied index: {ended:?}");
    }

    #[cfg(target_os = "linux")]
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

    #[test]
    fn the_buffer_never_grows_beyond_twice_its_limit() {
        assert_eq!([brake(0.0, 2.0), brake(1.9, 2.0), brake(3.0, 3.0)], [Brake::Full; 3]);
        assert_eq!([brake(0.0, 1.0), brake(1.5, 1.5), brake(1.5, 1.2)], [Brake::Off; 3]);
        assert_eq!(brake(0.0, 1.5), Brake::Share(0.5));
    }
}
