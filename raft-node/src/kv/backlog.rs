//! Lets compactions rest, as long as few flushed buffers wait for them.
//!
//! At full speed a compaction takes a processor and much of the disk for seconds, and half of the writes meet it. So its
//! thread works in short [`Slices`]. It is asked to rest in the same way as that of a [flush](super::spread).

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_storage::background::{Slices, plenty};
use rocksdb::DB;

use super::tuning::BUFFERS_AT_ONCE;
use crate::lock;

static SLICES: Slices = Slices::new(Duration::from_micros(250), Duration::from_millis(1));
/// A rest as a multiple of the work before it, while no more buffers wait than a compaction begins with.
const RESTS: f64 = 4.0;
/// With so many more, compactions do not rest at all.
///
/// Well above [`BUFFERS_AT_ONCE`]: the buffers that are being compacted count until the end, and by then a compaction
/// that just keeps up has been joined by as many again.
const SPARE: u64 = 18;
/// With so many waiting buffers compactions do all they can, and writes begin to be [slowed down](super::throttle).
pub(super) const NO_RESTS_FROM: u64 = BUFFERS_AT_ONCE as u64 + SPARE;

/// Those of all stores in this process. They share RocksDB's threads, so the largest counts for all.
static BACKLOGS: Backlogs = Backlogs::new();

#[derive(Debug)]
struct Backlogs {
    all: Mutex<Vec<Arc<AtomicU64>>>,
}

impl Backlogs {
    const fn new() -> Self {
        Backlogs { all: Mutex::new(Vec::new()) }
    }

    fn add(&'static self, buffers: u64) -> Backlog {
        let buffers = Arc::new(AtomicU64::new(buffers));
        lock(&self.all).push(buffers.clone());
        Backlog { buffers, among: self }
    }

    /// A rest as a multiple of the work before it.
    fn rests(&self) -> f64 {
        let largest = lock(&self.all).iter().map(|buffers| buffers.load(Relaxed)).max().unwrap_or(0);
        let spare = NO_RESTS_FROM.saturating_sub(largest).min(SPARE);
        RESTS * spare as f64 / SPARE as f64
    }
}

/// A compaction on this thread has written a key. Rests if a slice is over.
pub(super) fn after_key() {
    #[cfg_attr(not(test), expect(unused_variables, reason = "only tests look at it"))]
    let rest = SLICES.after_key(|| BACKLOGS.rests());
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
pub(super) fn waiting(db: &DB) -> u64 {
    db.property_int_value("rocksdb.num-files-at-level0").ok().flatten().unwrap_or(u64::MAX)
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::collector::tests::{open, write};
    use super::super::{Command, KvStore};
    use super::*;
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
        let rest_with = |buffers| (OWN.add(buffers), MS.mul_f64(OWN.rests())).1.as_micros();
        assert_eq!([0, 12, 13, 21, 29, 30, u64::MAX].map(rest_with), [4000, 4000, 3777, 2000, 222, 0, 0]);
        let rests = [Duration::ZERO, Duration::from_hours(1)].map(|work| SLICES.rest_after(work, OWN.rests()));
        assert_eq!(rests, [MS, 4 * MS], "the shortest and the longest; the others are forgotten");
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
