//! Lets compactions rest, as long as few flushed buffers wait for them.
//!
//! At full speed a compaction takes a processor and much of the disk for seconds, and half of the writes meet it. So its
//! thread works in short [slices](SLICE). It is asked to rest in the same way as that of a [flush](super::spread).
//! Within a slice it offers its processor to other threads. The time that they take is a part of its rest.
//!
//! A low priority would not do: it cannot be raised again when compactions fall behind.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use raft_storage::background::plenty;
use rocksdb::DB;

use super::open::BUFFERS_AT_ONCE;
use crate::background::{OFFERS_AFTER, offer};
use crate::lock;

/// Work between two rests.
const SLICE: Duration = Duration::from_micros(250);
/// Most work that one rest is for. A longer time since the last key was spent waiting: for the disk, or for a compaction.
const LONGEST_SLICE: Duration = Duration::from_millis(1);
/// Most time that other threads have taken beyond a rest, and by which the next ones are shorter.
const MOST_SURPLUS: Duration = Duration::from_millis(20);
/// A rest as a multiple of the work before it, while no more buffers wait than a compaction begins with.
const RESTS: f64 = 4.0;
/// With so many more, compactions do not rest at all. RocksDB slows writes down at three times as many more.
const SPARE: u64 = 8;

/// Those of all stores in this process. They share RocksDB's threads, so the largest counts for all.
static BACKLOGS: Backlogs = Backlogs::new();

thread_local! {
    static PRESENT: Cell<Slice> = Cell::new(Slice::begin());
}

/// A thread's work since its last rest.
#[derive(Clone, Copy, Debug)]
struct Slice {
    began: Instant,
    /// When to think of other threads next.
    offers_at: Instant,
    /// Time for which it has left the processor to them.
    yielded: Duration,
    /// What they took beyond the rests of earlier slices: a busy thread keeps the processor for milliseconds.
    surplus: Duration,
}

impl Slice {
    fn begin() -> Self {
        let began = Instant::now();
        Slice { began, offers_at: began + OFFERS_AFTER, yielded: Duration::ZERO, surplus: Duration::ZERO }
    }
}

#[derive(Debug)]
struct Backlogs {
    all: Mutex<Vec<Arc<AtomicU64>>>,
    /// Held during a rest or an offer. If several compactions run, one goes on: a log in RocksDB shares their threads.
    resting: Mutex<()>,
}

impl Backlogs {
    const fn new() -> Self {
        Backlogs { all: Mutex::new(Vec::new()), resting: Mutex::new(()) }
    }

    fn add(&'static self, buffers: u64) -> Backlog {
        let buffers = Arc::new(AtomicU64::new(buffers));
        lock(&self.all).push(buffers.clone());
        Backlog { buffers, among: self }
    }

    /// The rest that is due after so much `work`.
    fn rest_after(&self, work: Duration) -> Duration {
        let largest = lock(&self.all).iter().map(|buffers| buffers.load(Relaxed)).max().unwrap_or(0);
        let spare = (u64::from(BUFFERS_AT_ONCE.unsigned_abs()) + SPARE).saturating_sub(largest).min(SPARE);
        work.min(LONGEST_SLICE).mul_f64(RESTS * spare as f64 / SPARE as f64)
    }

    /// Rests if the present slice is over by `now`, and returns for how long. Before that, offers the processor now
    /// and then, and asks the `clock` when it has it again.
    fn after_key(&self, now: Instant, clock: impl FnOnce() -> Instant) -> Duration {
        let slice = PRESENT.get();
        if now < slice.offers_at {
            return Duration::ZERO;
        }
        let work = now.saturating_duration_since(slice.began + slice.yielded);
        let alone = self.resting.try_lock();
        let due = if alone.is_ok() { self.rest_after(work.max(SLICE)) } else { Duration::ZERO };
        let rested = slice.surplus + slice.yielded;
        let rest = due.saturating_sub(rested);
        if work < SLICE {
            let back = if rest.is_zero() {
                now
            } else {
                offer();
                clock()
            };
            PRESENT.set(Slice { offers_at: back + OFFERS_AFTER, yielded: slice.yielded + (back - now), ..slice });
            return Duration::ZERO;
        }
        std::thread::sleep(rest);
        PRESENT.set(Slice { surplus: rested.saturating_sub(due).min(MOST_SURPLUS), ..Slice::begin() });
        rest
    }
}

/// A compaction on this thread has written a key. Rests if a slice is over.
pub(super) fn after_key() {
    #[cfg_attr(not(test), expect(unused_variables, reason = "only tests look at it"))]
    let rest = BACKLOGS.after_key(Instant::now(), Instant::now);
    #[cfg(test)]
    tests::count_key(rest);
}

/// The flushed buffers of a store that have not been compacted. They count as long as this lives.
#[derive(Debug)]
pub(super) struct Backlog {
    buffers: Arc<AtomicU64>,
    among: &'static Backlogs,
}

impl Backlog {
    /// That of `db`, as it is now.
    pub(super) fn of(db: &DB) -> Self {
        BACKLOGS.add(counted(db))
    }

    /// For a compaction that the caller waits for. It does not rest, nor does another one, which may be in its way.
    pub(super) fn urgent() -> Self {
        BACKLOGS.add(u64::MAX)
    }

    /// To be called after each flush, and now and then.
    pub(super) fn update(&self, db: &DB) {
        self.buffers.store(counted(db), Relaxed);
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        lock(&self.among.all).retain(|buffers| !Arc::ptr_eq(buffers, &self.buffers));
    }
}

/// On a disk with little room any backlog is too large: compactions free space.
fn counted(db: &DB) -> u64 {
    plenty(db.path()).map_or(u64::MAX, |_| waiting(db))
}

/// The files of level 0. If RocksDB does not tell, there are taken to be too many.
fn waiting(db: &DB) -> u64 {
    db.property_int_value("rocksdb.num-files-at-level0").ok().flatten().unwrap_or(u64::MAX)
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::collector::tests::{open, write};
    use super::super::{Command, KvStore};
    use super::*;
    use crate::background::OFFERS;
    use crate::testing::wait_until;

    const MS: Duration = Duration::from_millis(1);

    /// Keys that compactions have written: all, and those while one was urgent. Other tests can only add to them.
    pub(in super::super) static KEYS: [AtomicU64; 2] = [const { AtomicU64::new(0) }; 2];

    pub(super) fn count_key(rest: Duration) {
        KEYS[0].fetch_add(1, Relaxed);
        KEYS[1].fetch_add(u64::from(rest.is_zero() && is_listed(u64::MAX)), Relaxed);
    }

    fn is_listed(buffers: u64) -> bool {
        lock(&BACKLOGS.all).iter().any(|backlog| backlog.load(Relaxed) == buffers)
    }

    #[test]
    fn rests_become_shorter_with_the_largest_backlog() {
        static OWN: Backlogs = Backlogs::new();
        let _other = OWN.add(3);
        let rest_with = |buffers| (OWN.add(buffers), OWN.rest_after(MS)).1.as_micros();
        assert_eq!([0, 12, 13, 16, 19, 20, u64::MAX].map(rest_with), [4000, 4000, 3500, 2000, 500, 0, 0]);
        assert_eq!(OWN.rest_after(Duration::from_hours(1)), 4 * MS, "it was idle, and the others are forgotten");
    }

    #[test]
    fn a_compaction_rests_after_a_slice_unless_another_does() {
        static OWN: Backlogs = Backlogs::new();
        let after = |work| {
            let now = PRESENT.get().began + work;
            OWN.after_key(now, || now)
        };
        let before = Instant::now();
        assert_eq!([SLICE / 2, SLICE].map(after), [Duration::ZERO, MS]);
        assert!(PRESENT.get().began >= before + MS, "the next slice begins after the rest");
        let _resting = lock(&OWN.resting);
        assert_eq!(after(SLICE), Duration::ZERO);
    }

    #[test]
    fn what_other_threads_take_during_a_slice_is_a_part_of_the_rest() {
        static OWN: Backlogs = Backlogs::new();
        // Keys take 10 µs each, and other threads take `taken` µs of each offer. Returns offers and rest.
        let slice = |taken: u64| {
            let (mut now, mut rest) = (PRESENT.get().began, Duration::ZERO);
            for _ in 0..27 {
                now += Duration::from_micros(10);
                let at = now;
                rest += OWN.after_key(at, || {
                    now += Duration::from_micros(taken);
                    now
                });
            }
            (OFFERS.take(), rest.as_micros())
        };
        assert_eq!([0, 100, 500, 5000].map(slice), [(8, 1080), (8, 280), (2, 80), (1, 0)]);
        assert_eq!([0; 4].map(slice), [(0, 0), (0, 0), (0, 0), (8, 400)], "5 ms were the rests of further slices");
        let resting = lock(&OWN.resting);
        assert_eq!(slice(0), (0, 0));
        drop(resting);
        let urgent = OWN.add(u64::MAX);
        assert_eq!(slice(0), (0, 0));
        drop(urgent);
        slice(1_000_000);
        assert_eq!(PRESENT.get().surplus, MOST_SURPLUS, "one stall does not cost it the rests of a second");
    }

    /// Flushes buffers with the same 100 keys.
    pub(in super::super) fn flush(store: &mut KvStore, buffers: u64) {
        for _ in 0..buffers {
            write(store, (0..100u64).map(|key| Command::Put { key: &key.to_be_bytes(), value: b"v" }.encode()));
        }
    }

    #[test]
    fn a_store_tells_its_backlog_after_each_flush_and_its_compactions_ask() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path());
        store.db.set_options(&[("disable_auto_compactions", "true")]).unwrap();
        flush(&mut store, 60);
        assert!(waiting(&store.db) >= 60 && is_listed(counted(&store.db)));
        let large = waiting(&store.db);
        let before = KEYS[0].load(Relaxed);
        store.db.set_options(&[("disable_auto_compactions", "false")]).unwrap();
        wait_until("compacted", || waiting(&store.db) < 12);
        wait_until("noticed without a flush", || !is_listed(large));
        assert!(KEYS[0].load(Relaxed) >= before + 100 || !cfg!(all(target_os = "linux", target_env = "gnu")));
    }
}
