//! Reads a snapshot file while it is still growing.
//!
//! A snapshot is sent while it is still being made, and staged while it arrives. So a node that has lost its disk waits
//! neither until the sender has written the whole file, nor for long once it has arrived.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use raft_core::{LogIndex, NodeId};
use raft_net::snapshot::SnapshotSource;

use super::directory::Stored;
use super::file::FileHeader;
use super::rate_limiter::RateLimiter;
use super::removal::remove;
use crate::base::threads::background::leave_cache;

/// Why a snapshot was given up: the state machine panicked.
pub(super) const PANICKED: &str = "the state machine panicked while its state was written";

/// The bytes of at most this much time are read at once, and [spread](SnapshotSource::spread) over it by the transport.
///
/// Each read wakes a thread and then the node's loop. But what has been read is sent, even if the rate falls meanwhile.
const AHEAD: Duration = Duration::from_millis(5);

/// Bytes that leave the page cache at a time. As many stay behind a reader: the writer may not have synced them yet.
const STRETCH: u64 = 2 << 20;

/// A snapshot file, and how many of its bytes can be read. Shared by the thread that makes or receives the file and by
/// all its readers.
///
/// Invariant: the writer always ends the file, by [`whole`](Self::whole), [`ends`](Self::ends) or
/// [`give_up`](Self::give_up), even if it panics. So no reader waits for ever.
#[derive(Debug)]
pub(crate) struct Growth {
    pub(super) header: FileHeader,
    /// Path of the file until it is whole and gets its final name.
    pub(super) path: PathBuf,
    /// Size of the file in bytes, once it is known. Not in `state`, because its lock may be held while a thread waits
    /// for the disk.
    size: OnceLock<u64>,
    /// Bytes by which the file has grown. Not in `state`, for the same reason.
    written: AtomicU64,
    state: Mutex<SourceState>,
    changed: Condvar,
}

#[derive(Debug)]
enum SourceState {
    /// Number of bytes that can be read so far.
    Growing(u64),
    /// All bytes can be read, but they have not all been checked yet.
    Ended,
    /// The file is whole and has its final name. Holding the [`Stored`] keeps it from being truncated.
    Whole(Stored),
    /// The file will never be whole, for this reason.
    GivenUp(String),
}

impl Growth {
    fn new(path: PathBuf, header: FileHeader, size: OnceLock<u64>, state: SourceState) -> Arc<Self> {
        Arc::new(Growth {
            header,
            path,
            size,
            written: AtomicU64::new(0),
            state: Mutex::new(state),
            changed: Condvar::new(),
        })
    }

    /// A file that is still empty.
    pub(super) fn begin(path: PathBuf, header: FileHeader) -> Arc<Self> {
        Growth::new(path, header, OnceLock::new(), SourceState::Growing(0))
    }

    /// A file that is whole already.
    pub(super) fn of(stored: Stored) -> Arc<Self> {
        Growth::new(stored.path.clone(), stored.header.clone(), stored.size.into(), SourceState::Whole(stored))
    }

    pub(super) fn index(&self) -> LogIndex {
        self.header.meta.last.index
    }

    /// Size of the file in bytes, once it is known.
    pub(super) fn size(&self) -> Option<u64> {
        self.size.get().copied()
    }

    /// Bytes by which the file has grown so far.
    pub(super) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Announces that `by` more bytes can be read.
    pub(super) fn grows(&self, by: u64) {
        self.written.fetch_add(by, Ordering::Relaxed);
        if let SourceState::Growing(bytes) = &mut *self.state.lock() {
            *bytes += by;
        }
        self.changed.notify_all();
    }

    /// Marks the file as whole. `name` gives it its final name; the lock is held meanwhile, so that no reader opens the
    /// old path.
    pub(super) fn whole<E>(&self, name: impl FnOnce() -> Result<Stored, E>) -> Result<Stored, E> {
        let mut state = self.state.lock();
        let stored = name()?;
        _ = self.size.set(stored.size);
        *state = SourceState::Whole(stored.clone());
        self.changed.notify_all();
        Ok(stored)
    }

    /// Announces that the file has `size` bytes, and that all of them can be read.
    pub(super) fn ends(&self, size: u64) {
        let mut state = self.state.lock();
        if matches!(*state, SourceState::Growing(_)) {
            _ = self.size.set(size);
            *state = SourceState::Ended;
        }
        self.changed.notify_all();
    }

    /// Makes all reads fail, because the file will never be whole, or nobody needs it any more. The first reason is
    /// kept.
    pub(super) fn give_up(&self, why: &str) {
        let mut state = self.state.lock();
        if !matches!(*state, SourceState::GivenUp(_)) {
            *state = SourceState::GivenUp(why.to_owned());
        }
        self.changed.notify_all();
    }

    /// Number of bytes that can be read; `None` once the file no longer grows.
    pub(super) fn reached(&self) -> Option<u64> {
        match *self.state.lock() {
            SourceState::Growing(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Waits until there are bytes after `offset`. Returns the file, opened if need be, and the offset at which the
    /// readable bytes end: `u64::MAX` if the file no longer grows.
    fn wait<'a>(&self, offset: u64, file: &'a mut Option<File>) -> io::Result<(&'a File, u64)> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| matches!(state, SourceState::Growing(bytes) if *bytes <= offset));
        let (path, end) = match &*state {
            SourceState::Growing(bytes) => (&self.path, *bytes),
            SourceState::Ended => (&self.path, u64::MAX),
            SourceState::Whole(stored) => (&stored.path, u64::MAX),
            SourceState::GivenUp(why) => return Err(io::Error::other(why.clone())),
        };
        let file = match file {
            Some(file) => file,
            none => none.insert(File::open(path)?),
        };
        Ok((file, end))
    }

    /// Reads the bytes from `offset` on, and waits for them if need be. Returns 0 only at the end of the file.
    fn read_at(&self, offset: u64, buf: &mut [u8], file: &mut Option<File>) -> io::Result<usize> {
        let (file, end) = self.wait(offset, file)?;
        let most = usize::try_from(end - offset).unwrap_or(usize::MAX).min(buf.len());
        let read = file.read_at(&mut buf[..most], offset)?;
        if read == 0 && self.size().is_none_or(|size| offset < size) {
            // A result of 0 would be taken for the end of the file.
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(read)
    }
}

/// Drops each [`STRETCH`] from the page cache once, when a reader has passed the one after it. Nothing before that:
/// another reader may be there.
fn leave_cache_behind(file: Option<&File>, offset: u64, read: usize) {
    let behind = |offset: u64| (offset / STRETCH).saturating_sub(1) * STRETCH;
    if let Some(file) = file {
        leave_cache(file, behind(offset)..behind(offset + read as u64));
    }
}

/// Reads a growing file from its beginning to its end.
pub(super) struct Reading {
    /// Nobody will read the file again soon, so it leaves the page cache.
    is_last: bool,
    growth: Arc<Growth>,
    file: Option<File>,
    offset: u64,
}

impl Reading {
    pub(super) fn new(growth: Arc<Growth>, is_last: bool) -> Self {
        Reading { is_last, growth, file: None, offset: 0 }
    }
}

impl Read for Reading {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.growth.read_at(self.offset, buf, &mut self.file)?;
        leave_cache_behind(self.file.as_ref().filter(|_| self.is_last), self.offset, read);
        self.offset += read as u64;
        Ok(read)
    }
}

/// When and at which offset a [`Source`] was first read. A transfer may wait for its turn, and may be resumed.
#[derive(Clone, Debug, Default)]
pub(super) struct Outset(Arc<OnceLock<(Instant, u64)>>);

/// How much a transfer has sent, and how fast.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Carried {
    pub(crate) bytes: u64,
    /// Bytes a second.
    pub(crate) rate: u64,
}

impl Outset {
    /// What the transfer has carried, if it has reached `offset` by `now`.
    pub(super) fn carried(&self, offset: u64, now: Instant) -> Carried {
        let Some(&(since, first)) = self.0.get() else { return Carried::default() };
        let bytes = offset.saturating_sub(first);
        Carried { bytes, rate: (bytes as f64 / now.duration_since(since).as_secs_f64()) as u64 }
    }
}

/// The bytes of a snapshot for the transport. Once opened, the file can be read even if it is removed meanwhile.
pub(crate) struct Source {
    growth: Arc<Growth>,
    /// Opened at the first read: many snapshots may wait to be sent, and must not all hold an open file.
    file: Option<File>,
    limiter: Arc<RateLimiter>,
    to: NodeId,
    /// What the transport has last said of the round trip to that node.
    round_trip: Duration,
    /// When the limiter allows the next read.
    due: Instant,
    /// The time that the limiter gives to the bytes of the last read.
    spread: Duration,
    outset: Outset,
}

impl Source {
    pub(super) fn new(growth: Arc<Growth>, limiter: Arc<RateLimiter>, to: NodeId) -> Self {
        Source {
            growth,
            file: None,
            limiter,
            to,
            round_trip: Duration::ZERO,
            due: Instant::now(),
            spread: Duration::ZERO,
            outset: Outset::default(),
        }
    }

    pub(super) fn outset(&self) -> Outset {
        self.outset.clone()
    }
}

impl SnapshotSource for Source {
    fn read_at(&mut self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        // Delaying the read limits the rate at which the snapshot is sent.
        std::thread::sleep(self.due.saturating_duration_since(Instant::now()));
        let rate = self.limiter.rate_to(self.to);
        let most = ((rate * AHEAD.as_secs_f64()) as usize).min(buf.len());
        let read = self.growth.read_at(offset, &mut buf[..most], &mut self.file)?;
        leave_cache_behind(self.file.as_ref(), offset, read);
        self.outset.0.get_or_init(|| (Instant::now(), offset));
        let rest = self.limiter.sends(self.to, read as u64, self.round_trip);
        self.due = Instant::now() + rest;
        // `rest` is shorter if this read came late, which is made up for. It is longer before a pause, and if other
        // snapshots are sent, too.
        self.spread = rest.min(Duration::from_secs_f64(read as f64 / rate));
        Ok(read)
    }

    fn note_round_trip(&mut self, round_trip: Duration) {
        self.round_trip = round_trip;
    }

    fn spread(&self) -> Duration {
        self.spread
    }

    fn size(&self) -> Option<u64> {
        self.growth.size()
    }
}

/// Removes a file when it is dropped; forgotten once the file has its final name.
pub(super) struct Unfinished<'a>(pub(super) &'a Growth);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        // Before the file is removed: its readers are to get this reason, and not to miss the file.
        self.0.give_up(PANICKED);
        remove(&self.0.path);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use raft_core::{GroupId, LogId, Membership, NodeId, SnapshotMeta, Term};

    use super::super::directory::Directory;
    use super::*;

    fn directory() -> (tempfile::TempDir, Directory, SnapshotMeta) {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open(dir.path(), GroupId(1), Arc::default()).unwrap();
        let membership = Membership::of_voters([NodeId(1)]);
        (dir, directory, SnapshotMeta { last: LogId::new(Term(2), LogIndex(50)), membership })
    }

    /// All of it, in pieces of an odd size.
    fn read_all(mut source: Source) -> io::Result<Vec<u8>> {
        let (mut all, mut buf) = (Vec::new(), vec![0; 10_007]);
        loop {
            match source.read_at(all.len() as u64, &mut buf)? {
                0 => return Ok(all),
                n => all.extend_from_slice(&buf[..n]),
            }
        }
    }

    #[test]
    fn the_rate_of_a_transfer_counts_from_its_first_read() {
        let (_dir, directory, meta) = directory();
        let stored = directory.make(meta, |file| file.write_all(&[7; 10_000])).unwrap();
        let mut source = Source::new(Growth::of(stored), Arc::default(), NodeId(2));
        let (outset, before) = (source.outset(), Instant::now());
        assert_eq!(outset.carried(5000, before), Carried::default());
        for offset in [3000, 4000] {
            assert_eq!(source.read_at(offset, &mut [0; 1000]).unwrap(), 1000);
        }
        let &(since, _) = outset.0.get().unwrap();
        assert!(since >= before);
        assert_eq!(outset.carried(5000, since + Duration::from_secs(4)), Carried { bytes: 2000, rate: 500 });
    }

    #[test]
    fn what_is_being_made_is_read_as_it_grows_and_to_its_end() {
        let (_dir, directory, meta) = directory();
        let (sender, read) = channel();
        let made = directory.make(meta, |file| {
            let growth = file.growth.clone();
            assert_eq!(growth.size(), None);
            let mut early = Source::new(growth.clone(), Arc::default(), NodeId(2));
            let late = Source::new(growth, Arc::default(), NodeId(2));
            file.write_all(&vec![7; 1 << 20])?;
            let mut some = vec![0; 600_000];
            assert!(early.read_at(100_000, &mut some)? > 0, "it is not whole yet");
            for source in [early, late] {
                let sender = sender.clone();
                std::thread::spawn(move || sender.send(read_all(source)));
            }
            std::thread::sleep(Duration::from_millis(20));
            assert!(read.try_recv().is_err(), "they wait for the rest");
            file.write_all(&[8; 1000])
        });
        let stored = made.unwrap();
        let expected = std::fs::read(&stored.path).unwrap();
        assert!(expected.len() as u64 == stored.size && expected.len() > (1 << 20) + 1000);
        for _ in 0..2 {
            assert!(read.recv_timeout(testkit::TIMEOUT).unwrap().unwrap() == expected);
        }
        assert!(read_all(Source::new(Growth::of(stored.clone()), Arc::default(), NodeId(2))).unwrap() == expected);
        // The file has been truncated.
        File::options().write(true).open(&stored.path).unwrap().set_len(1000).unwrap();
        let error = read_all(Source::new(Growth::of(stored), Arc::default(), NodeId(2))).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "that is not its end");
    }

    #[test]
    fn what_is_read_is_spread_over_the_time_that_the_rate_gives_it() {
        let (_dir, directory, meta) = directory();
        let stored = directory.make(meta, |file| file.write_all(&vec![7; 300_000])).unwrap();
        let (mut source, mut buf) = (Source::new(Growth::of(stored), RateLimiter::busy(), NodeId(2)), vec![0; 1 << 20]);
        // Another snapshot has used up the rate, so that this one is not behind it.
        source.limiter.sends(NodeId(3), u64::from(u32::MAX), Duration::ZERO);
        let begin = Instant::now();
        assert_eq!(source.read_at(0, &mut buf).unwrap(), 80_000);
        assert_eq!(source.spread(), AHEAD);
        source.read_at(0, &mut buf).unwrap();
        assert!(begin.elapsed() >= AHEAD, "the rate is kept even if the transport sends all at once");
    }

    #[test]
    fn a_full_link_slows_down_snapshots_to_that_node_alone_and_only_beside_clients() {
        let (_dir, directory, meta) = directory();
        let stored = directory.make(meta, |file| file.write_all(&vec![7; 300_000])).unwrap();
        let (limiter, begin, mut buf) = (RateLimiter::busy(), Instant::now(), vec![0; 1 << 20]);
        let mut source = Source::new(Growth::of(stored), limiter.clone(), NodeId(2));
        // A queue that is back at once, whatever the rate.
        let mut round_trips = (0..12).map(|read| Duration::from_millis(read.min(1) * 30)).cycle();
        let mut longest_rest = Duration::ZERO;
        let mut read = || {
            assert!(begin.elapsed() < Duration::from_mins(1), "{limiter:?}");
            source.note_round_trip(round_trips.next().unwrap());
            let asked = source.due.max(Instant::now());
            let read = source.read_at(0, &mut buf).unwrap();
            longest_rest = longest_rest.max(source.due - asked);
            read
        };
        let first = read();
        while read() > first / 2 {}
        assert!(limiter.rate_to(NodeId(3)) >= first as f64 / AHEAD.as_secs_f64());
        // The clients have been gone since the start.
        limiter.serves(raft_core::Instant(0));
        while read() < first {}
        assert!(longest_rest >= Duration::from_millis(60), "the queue gets time to empty: {longest_rest:?}");
    }

    #[test]
    fn nobody_waits_for_what_was_given_up() {
        let (_dir, directory, meta) = directory();
        let (sender, read) = channel();
        let fail = |panics: bool| {
            let (sender, meta) = (sender.clone(), meta.clone());
            directory.make(meta, move |file| {
                let source = Source::new(file.growth.clone(), Arc::default(), NodeId(2));
                std::thread::spawn(move || sender.send(read_all(source)));
                assert!(!panics, "the state machine is broken");
                Err(io::Error::other("no room"))
            })
        };
        assert!(fail(false).is_err());
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| fail(true))).is_err());
        let mut why = [0; 2].map(|_| read.recv_timeout(testkit::TIMEOUT).unwrap().unwrap_err().to_string());
        why.sort();
        assert!(why[0].ends_with("no room") && why[1].contains("panicked"), "{why:?}");
    }

    /// Needs `TMPDIR` on a disk.
    #[cfg(target_os = "linux")]
    mod full {
        use raft_storage::cache_probe::{cache_can_be_watched, uncached};

        use super::*;

        #[test]
        fn what_has_been_sent_or_read_for_the_last_time_leaves_the_page_cache() {
            assert!(cache_can_be_watched());
            let (_dir, directory, meta) = directory();
            let stored = directory.make(meta, |file| file.write_all(&vec![7; 5 * STRETCH as usize])).unwrap();
            assert_eq!(
                read_all(Source::new(Growth::of(stored.clone()), Arc::default(), NodeId(2))).unwrap().len() as u64,
                stored.size
            );
            assert!(uncached(&stored.path) > stored.size / 2);
            for is_last in [false, true] {
                io::copy(&mut Reading::new(Growth::of(stored.clone()), is_last), &mut io::sink()).unwrap();
                assert_eq!(uncached(&stored.path) > stored.size / 2, is_last);
            }
        }
    }
}
