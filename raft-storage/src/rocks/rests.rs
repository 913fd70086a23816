//! Lets the flush of a write buffer rest, as long as the next one has much room.
//!
//! At full speed a flush keeps the disk busy for some tens of milliseconds, in which each step of each sync waits behind
//! another piece. A flush asks the *prefix extractor* about each key that it writes. That of this module finds no prefix,
//! and takes its time to say so. (RocksDB's rate limiter has a fixed rate, and waits by the wall clock.)
//!
//! The extractor sees no values, and records differ too much in size to count them. So rests follow the time worked.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use rocksdb::{BlockBasedOptions, SliceTransform};

use super::record::{Generation, Key};
use crate::background::{Slices, Work};

/// Work between two rests.
const SLICE: Duration = Duration::from_micros(150);
static SLICES: Slices = Slices::new(SLICE, Duration::from_micros(500));
/// A rest as a multiple of the work before it, while the next buffer is empty.
const RESTS: f64 = 16.0;
/// Rests become shorter while the next buffer fills, and end when it is this full.
const DONE_AT: f64 = 0.75;
/// They also end so long after the flush was ordered: other databases of the process may wait for its thread.
const LONGEST: Duration = Duration::from_secs(1);

/// Those of all logs in this process. The bindings let a prefix extractor have no state of its own.
static LEAVES: Leaves = Leaves::new();

/// Permission to rest, for the newest flush of a log. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Leave {
    /// Those in the buffer. Other logs of the process may have the same, and their flushes cannot be told apart:
    /// all get the shortest rests of any leave, even one whose own has ended.
    generations: Range<Generation>,
    until: Instant,
    /// How full the next buffer is, as the bits of an `f64`.
    next: AtomicU64,
}

impl Leave {
    /// For the flush of these `generations`, which is about to be ordered.
    pub(super) fn grant(generations: Range<Generation>) -> Arc<Self> {
        LEAVES.grant(generations, Instant::now())
    }

    /// Notes how full the next buffer is, from 0 to 1.
    pub(super) fn next_is(&self, fill: f64) {
        self.next.store(fill.to_bits(), Relaxed);
    }

    fn rests(&self) -> f64 {
        let spare = 1.0 - f64::from_bits(self.next.load(Relaxed)) / DONE_AT;
        RESTS * spare.max(0.0)
    }
}

#[derive(Debug)]
struct Leaves {
    all: Mutex<Vec<Weak<Leave>>>,
}

impl Leaves {
    const fn new() -> Self {
        Leaves { all: Mutex::new(Vec::new()) }
    }

    fn all(&self) -> MutexGuard<'_, Vec<Weak<Leave>>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn grant(&self, generations: Range<Generation>, now: Instant) -> Arc<Leave> {
        let leave = Arc::new(Leave { generations, until: now + LONGEST, next: AtomicU64::new(0f64.to_bits()) });
        let mut all = self.all();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&leave));
        leave
    }

    /// A rest as a multiple of the work before it, on this `generation`.
    fn rests(&self, generation: Generation, now: Instant) -> f64 {
        let fits = |leave: &Arc<Leave>| leave.generations.contains(&generation) && now < leave.until;
        let all = self.all();
        all.iter().filter_map(Weak::upgrade).filter(fits).map(|leave| leave.rests()).reduce(f64::min).unwrap_or(0.0)
    }
}

/// Lets the flushes of a column family rest. Its database must have `prefix_seek_opt_in_only`.
pub(super) fn enable(family: &mut rocksdb::Options, blocks: &mut BlockBasedOptions) {
    // Only the builder of a filter asks for prefixes. This one gets neither those nor keys, and stays empty.
    blocks.set_bloom_filter(1.0, false);
    blocks.set_whole_key_filtering(false);
    family.set_prefix_extractor(SliceTransform::create("raft.NoPrefix", |key| key, Some(has_prefix)));
}

fn has_prefix(key: &[u8]) -> bool {
    if Work::here() == Work::Flush
        && let Ok(key) = Key::parse(key)
    {
        #[cfg_attr(not(test), expect(unused_variables, reason = "only tests look at it"))]
        let rest = SLICES.after_key(|| LEAVES.rests(key.generation, Instant::now()));
        #[cfg(test)]
        tests::note(key, rest);
    }
    false
}

#[cfg(test)]
mod tests {
    use raft_core::{GroupId, NodeId};

    use super::super::buffer::Buffer;
    use super::*;
    use crate::{Identity, Options, RocksStorage, Storage as _};

    /// No other test has this group.
    const WATCHED: GroupId = GroupId(0x7e57);
    /// Rests after its keys.
    static TAKEN: AtomicU64 = AtomicU64::new(0);

    pub(super) fn note(key: Key, rest: Duration) {
        TAKEN.fetch_add(u64::from(key.group == WATCHED && !rest.is_zero()), Relaxed);
    }

    #[test]
    fn rests_end_when_the_next_buffer_fills_or_the_time_is_up() {
        let (leaves, now) = (Leaves::new(), Instant::now());
        let leave = leaves.grant(Generation(3)..Generation(5), now);
        let rest = |generation, at| SLICE.mul_f64(leaves.rests(Generation(generation), at)).as_micros();
        assert_eq!([2, 3, 4, 5].map(|generation| rest(generation, now)), [0, 2400, 2400, 0]);
        assert_eq!(rest(3, now + LONGEST), 0);
        let longest = SLICES.rest_after(Duration::from_hours(1), leaves.rests(Generation(3), now));
        assert_eq!(longest.as_millis(), 8, "the thread was idle");
        let _of_another_log = leaves.grant(Generation(3)..Generation(4), now);
        assert_eq!([0.375, 0.75, 1.0].map(|fill| (leave.next_is(fill), rest(3, now)).1), [1200, 0, 0]);
        drop(leave);
        leaves.grant(Generation(5)..Generation(6), now);
        assert_eq!(leaves.all().len(), 2, "the first is forgotten");
    }

    #[test]
    fn only_the_newest_flush_of_an_open_log_may_rest_and_only_beside_another_thread() {
        let (dir, now) = (tempfile::tempdir().unwrap(), Instant::now());
        let storage = RocksStorage::open(dir.path(), &Identity::new("test", NodeId(1)), &Options::default()).unwrap();
        // No other test gets so far.
        let generation = |number: u64| Generation((1 << 40) + number);
        let records = storage.db.cf_handle(super::super::RECORDS).unwrap();
        let flush = |buffer: &mut Buffer, next| buffer.flush(&storage.db, records, generation(next));
        let rests = || [0, 1].map(|number| SLICE.mul_f64(LEAVES.rests(generation(number), now)).as_micros());
        let mut buffer = Buffer::new(NodeId(1), &Options::default(), generation(0));
        flush(&mut buffer, 1);
        assert_eq!(rests(), [2400, 0]);
        buffer.fill(6 << 20, 0, 0);
        assert_eq!(rests(), [1200, 0]);
        flush(&mut buffer, 2);
        assert_eq!(rests(), [0, 2400]);
        buffer = Buffer::new(NodeId(1), &Options { background_jobs: 3, ..Options::default() }, generation(0));
        flush(&mut buffer, 1);
        assert_eq!(rests(), [0, 0]);
    }

    #[test]
    #[cfg_attr(not(target_env = "gnu"), ignore = "RocksDB does not name its threads")]
    fn rocksdb_asks_while_it_flushes() {
        let (dir, begun) = (tempfile::tempdir().unwrap(), Instant::now());
        let options = Options { write_buffer_bytes: 1 << 20, ..Options::default() };
        let mut storage = RocksStorage::open(dir.path(), &Identity::new("test", NodeId(1)), &options).unwrap();
        for index in (1..).take_while(|_| TAKEN.load(Relaxed) == 0) {
            assert!(begun.elapsed() < Duration::from_secs(30), "no flush has rested");
            storage.write(&[(WATCHED, crate::testing::append(index, 32 << 10))]).unwrap();
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
