//! Spreads a flush over the time that is left until the next one.
//!
//! RocksDB writes a buffer as fast as it can. For that tenth of a second, each step of a sync of the log finds the disk
//! busy with another piece. So RocksDB's thread rests after each [`PIECE`], unless the flush is [needed](Urgency) sooner.
//! Within a piece it offers its processor to other threads, until the time for that piece is over.
//!
//! RocksDB's rate limiter is no way to do that: its rate is fixed, and it waits by the wall clock. But a flush asks the
//! *prefix extractor* about each key that it writes. The one of this module finds no prefix in any key, and takes its
//! time to say so.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use raft_storage::background::Work;
use rocksdb::{Options, SliceTransform};

use super::eviction::Eviction;
use crate::background::{OFFERS_AFTER, PIECE, offer};
use crate::lock;

/// Rate of a flush that nothing waits for, in bytes of the buffer a second.
const BYTES_PER_SECOND: f64 = 24e6;
/// A buffer so large that it would take longer than this is written faster: the log's compaction waits for it.
const LONGEST: Duration = Duration::from_secs(5);
/// A flush is to be done when the next buffer is this full. The rest is a reserve for a disk that stalls.
const DONE_AT: f64 = 2.0 / 3.0;
/// The part of the time for a flush in which the sorting of its keys gives way to other threads.
const SORTED_AT: f64 = 1.0 / 16.0;
/// A flush is late when it lacks this part of its keys, of those that should be written by now.
const LATE_BY: f64 = 1.0 / 4.0;
/// Longest time for which a resting flush does not notice that it is needed.
const NAP: Duration = Duration::from_millis(3);
/// Parts of a flush, in which [`Urgency`] counts.
const PARTS: u32 = 1 << 16;

/// The flushes of all stores in this process. The bindings let a prefix extractor have no state of its own.
static FLUSHES: Mutex<Flushes> = Mutex::new(Flushes(Vec::new()));

#[cfg(test)]
thread_local! {
    /// For each [`Spread`] that ended on this thread: the keys that it was begun for, and those that were flushed
    /// meanwhile. Other tests can only add to the latter.
    pub(super) static ENDED: std::cell::RefCell<Vec<(usize, usize)>> = const { std::cell::RefCell::new(Vec::new()) };
}

/// How much of a store's present flush should be done by now. Up to there it does not rest.
#[derive(Debug, Default)]
pub(super) struct Urgency(AtomicU32);

impl Urgency {
    /// A new flush begins.
    pub(super) fn reset(&self) {
        self.0.store(0, Relaxed);
    }

    /// Notes how full the next buffer is; 1 is full.
    pub(super) fn next_is(&self, fill: f64) {
        self.0.fetch_max((fill / DONE_AT * f64::from(PARTS)) as u32, Relaxed);
    }

    /// Somebody waits for the flush.
    pub(super) fn hurry(&self) {
        self.0.fetch_max(PARTS, Relaxed);
    }

    /// Offers the processor to other threads, unless the keys should be sorted by now.
    pub(super) fn offer_while_sorting(&self) {
        if self.share() < SORTED_AT {
            offer();
        }
    }

    /// From 0 on; 1 is all of it, and more means that it is overdue.
    pub(super) fn share(&self) -> f64 {
        f64::from(self.0.load(Relaxed)) / f64::from(PARTS)
    }
}

/// Has a lock of its own: its system calls must not hold up the flushes of other stores.
type SharedEviction = Arc<Mutex<Eviction>>;

/// The progress of one flush. Only keys can be counted, so all are taken to have values of the same size.
#[derive(Debug)]
struct Flush {
    urgency: Arc<Urgency>,
    keys: usize,
    written: usize,
    keys_per_piece: usize,
    time_per_piece: Duration,
    /// When the present piece was begun.
    piece_began: Instant,
    /// When the last offer of the processor to other threads ended.
    offered: Instant,
    bytes_per_piece: usize,
    eviction: Option<SharedEviction>,
}

impl Flush {
    fn new(urgency: Arc<Urgency>, keys: usize, bytes: usize, now: Instant) -> Self {
        let bytes_per_key = (bytes / keys.max(1)).max(1);
        let keys_per_piece = PIECE.div_ceil(bytes_per_key);
        let rate = BYTES_PER_SECOND.max(bytes as f64 / LONGEST.as_secs_f64());
        let bytes_per_piece = keys_per_piece * bytes_per_key;
        let time_per_piece = Duration::from_secs_f64(bytes_per_piece as f64 / rate);
        let (written, piece_began, offered, eviction) = (0, now, now, None);
        Flush {
            urgency,
            keys,
            written,
            keys_per_piece,
            time_per_piece,
            piece_began,
            offered,
            bytes_per_piece,
            eviction,
        }
    }

    fn ends_piece(&self) -> bool {
        self.written.is_multiple_of(self.keys_per_piece)
    }

    /// Within a piece: whether to offer the processor now.
    fn offers(&self, clock: impl FnOnce() -> Instant) -> bool {
        self.is_ahead() && (self.offered + OFFERS_AFTER..self.piece_began + self.time_per_piece).contains(&clock())
    }

    /// After a piece: how long to sleep before asking again. `None`: the next piece begins. Time that a piece took too
    /// long is not made up for.
    fn nap(&mut self, now: Instant) -> Option<Duration> {
        let left = (self.piece_began + self.time_per_piece).saturating_duration_since(now);
        if left.is_zero() || !self.is_ahead() {
            self.piece_began = now;
            return None;
        }
        Some(left.min(NAP))
    }

    fn is_ahead(&self) -> bool {
        self.written < self.keys && self.written as f64 > self.urgency.share() * self.keys as f64
    }
}

/// Flushes that are under way. RocksDB may have one thread for all, so none rests while there is another.
#[derive(Debug)]
struct Flushes(Vec<Flush>);

impl Flushes {
    /// Counts a key, for each flush that it may belong to. Returns whether it ends a piece of the only one.
    fn count(&mut self) -> bool {
        self.0.iter_mut().for_each(|flush| flush.written += 1);
        matches!(&self.0[..], [flush] if flush.ends_piece())
    }

    /// Whether the only flush [offers](Flush::offers) the processor now.
    fn offers(&self, clock: impl FnOnce() -> Instant) -> bool {
        matches!(&self.0[..], [flush] if flush.offers(clock))
    }

    /// The eviction of the only flush, and the bytes of its pieces.
    fn eviction(&self) -> Option<(SharedEviction, usize)> {
        let [flush] = &self.0[..] else { return None };
        Some((flush.eviction.clone()?, flush.bytes_per_piece))
    }

    /// The next [nap](Flush::nap) of the only flush.
    fn nap(&mut self, now: Instant) -> Option<Duration> {
        let [flush] = &mut self.0[..] else { return None };
        flush.nap(now)
    }
}

fn flushes() -> MutexGuard<'static, Flushes> {
    lock(&FLUSHES)
}

/// A flush is spread as long as this lives.
pub(super) struct Spread {
    urgency: Arc<Urgency>,
    /// So that it is dropped after [`FLUSHES`] is unlocked.
    _eviction: Option<SharedEviction>,
}

impl Spread {
    /// For a flush of so many `keys`, which have so many `bytes` with their values. The `eviction` follows it piece by piece.
    pub(super) fn begin(urgency: &Arc<Urgency>, keys: usize, bytes: usize, eviction: Option<Eviction>) -> Self {
        let eviction = eviction.map(|eviction| Arc::new(Mutex::new(eviction)));
        let flush = Flush::new(urgency.clone(), keys, bytes, Instant::now());
        flushes().0.push(Flush { eviction: eviction.clone(), ..flush });
        Spread { urgency: urgency.clone(), _eviction: eviction }
    }

    /// For flushes that the caller waits for. They do not rest, nor does that of another store, which may be in their
    /// way.
    pub(super) fn none() -> Self {
        Spread::begin(&Arc::default(), 0, 0, None)
    }
}

impl Drop for Spread {
    fn drop(&mut self) {
        let mut flushes = flushes();
        let is_ours = |flush: &Flush| Arc::ptr_eq(&flush.urgency, &self.urgency);
        #[cfg(test)]
        ENDED.with_borrow_mut(|all| {
            all.extend(flushes.0.iter().filter(|it| is_ours(it)).map(|it| (it.keys, it.written)));
        });
        flushes.0.retain(|flush| !is_ours(flush));
    }
}

/// Spreads a buffer that this thread writes [by itself](super::ingestion). It is in the way of no other flush.
pub(super) struct OwnFlush(Flush);

impl OwnFlush {
    /// For so many `keys`, which have so many `bytes` with their values, and then up to so many more `pieces`.
    pub(super) fn begin(urgency: &Arc<Urgency>, keys: usize, bytes: usize, pieces: usize) -> Self {
        let flush = Flush::new(urgency.clone(), keys, bytes, Instant::now());
        OwnFlush(Flush { keys: keys + keys.min(pieces * flush.keys_per_piece), ..flush })
    }

    pub(super) fn after_key(&mut self) {
        self.0.written += 1;
        if self.0.ends_piece() {
            self.rest();
        } else if self.0.offers(Instant::now) {
            offer();
            self.0.offered = Instant::now();
        }
    }

    /// Whether writes will have to wait for this flush if it goes on like this.
    pub(super) fn is_late(&self) -> bool {
        (self.0.written as f64) < (self.0.urgency.share() - LATE_BY) * self.0.keys as f64
    }

    /// For the pieces behind the last key. Each is as much progress as the keys of a piece.
    pub(super) fn after_piece(&mut self) {
        self.0.written += self.0.keys_per_piece;
        self.rest();
    }

    fn rest(&mut self) {
        std::iter::from_fn(|| self.0.nap(Instant::now())).for_each(std::thread::sleep);
    }
}

/// Lets the flushes and [compactions](super::backlog) of a database be spread.
pub(super) fn enable(options: &mut Options) {
    options.set_prefix_extractor(SliceTransform::create("raft.NoPrefix", |key| key, Some(has_prefix)));
}

fn has_prefix(_key: &[u8]) -> bool {
    match Work::here() {
        Work::Flush => after_key(&FLUSHES),
        Work::Compaction => super::backlog::after_key(),
        Work::Other => {}
    }
    false
}

fn after_key(flushes: &Mutex<Flushes>) {
    let mut all = lock(flushes);
    if !all.count() {
        if all.offers(Instant::now) {
            drop(all);
            offer();
            lock(flushes).0.iter_mut().for_each(|flush| flush.offered = Instant::now());
        }
        return;
    }
    let eviction = all.eviction();
    drop(all);
    if let Some((eviction, bytes)) = eviction {
        lock(&eviction).follow(bytes);
    }
    let next_nap = || lock(flushes).nap(Instant::now());
    while let Some(nap) = next_nap() {
        std::thread::sleep(nap);
    }
}

/// A flush that knows of no others, and never rests. Each call is for a key with so many `bytes`.
#[cfg(all(test, target_os = "linux"))]
pub(super) fn flush_alone(bytes: usize, eviction: Eviction) -> impl FnMut() {
    let eviction = Some(Arc::new(Mutex::new(eviction)));
    let flushes = Mutex::new(Flushes(vec![Flush { eviction, ..Flush::new(Arc::default(), 1, bytes, Instant::now()) }]));
    move || after_key(&flushes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Writes the first of the flushes, each of `keys` values of 4000 bytes, in virtual time and at 400 MB/s. Before each
    /// step, `meanwhile` gets the time so far. Returns the milliseconds that it took, and the most keys between two rests.
    fn run(flushes: usize, keys: usize, meanwhile: impl Fn(Duration, &Urgency)) -> (u128, usize) {
        let (urgency, begin) = (Arc::<Urgency>::default(), Instant::now());
        let mut flushes =
            Flushes((0..flushes).map(|_| Flush::new(urgency.clone(), keys, keys * 4000, begin)).collect());
        let (mut time, mut row, mut longest_row) = (Duration::ZERO, 0, 0);
        for _ in 0..keys {
            (time, row) = (time + MS / 100, row + 1);
            longest_row = longest_row.max(row);
            meanwhile(time, &urgency);
            let is_piece = flushes.count();
            while is_piece && let Some(nap) = flushes.nap(begin + time) {
                (time, row) = (time + nap, 0);
                meanwhile(time, &urgency);
            }
        }
        (time.as_millis(), longest_row)
    }

    #[test]
    fn an_own_flush_rests_after_its_keys_and_between_the_pieces_behind_them() {
        let begin = Instant::now();
        let mut flush = OwnFlush::begin(&Arc::default(), 40, 10 * PIECE, 10);
        (0..40).for_each(|_| flush.after_key());
        (0..10).for_each(|_| flush.after_piece());
        assert!(begin.elapsed().as_secs_f64() > 18.0 * PIECE as f64 / BYTES_PER_SECOND);
    }

    #[test]
    fn a_flush_that_is_not_needed_rests_after_each_piece_but_not_for_ever() {
        let (took, row) = run(1, 6000, |_, _| {});
        assert!((990..=1000).contains(&took) && row == 17, "24 MB in {took} ms, {row} keys in a row");
        let (took, _) = run(1, 300_000, |_, _| {});
        assert!((4990..=5000).contains(&took), "1200 MB in {took} ms");
    }

    #[test]
    fn a_flush_is_done_before_the_next_buffer_is_full() {
        let filled_in = |full: Duration| run(1, 6000, |time, urgency| urgency.next_is(time.div_duration_f64(full)));
        let (took, row) = filled_in(600 * MS);
        assert!((390..=405).contains(&took) && row <= 4 * 17, "{took} ms, {row} keys in a row");
        assert_eq!(filled_in(80 * MS), (60, 6000), "the disk only just keeps up");
    }

    #[test]
    fn a_flush_does_not_rest_while_somebody_waits_for_it_or_for_its_thread() {
        let (took, _) = run(1, 6000, |time, urgency| {
            if time >= 100 * MS {
                urgency.hurry();
            }
            urgency.next_is(0.0);
        });
        assert!((150..=160).contains(&took), "{took} ms");
        assert_eq!(run(2, 6000, |_, _| {}), (60, 6000));
    }

    #[test]
    fn a_flush_offers_its_processor_only_while_it_has_time_to_spare() {
        let (urgency, begin) = (Arc::<Urgency>::default(), Instant::now());
        let offers = |flushes: usize| {
            let mut all = Flushes((0..flushes).map(|_| Flush::new(urgency.clone(), 1000, 1 << 20, begin)).collect());
            all.count();
            [10, 30, 2000, 10_000].map(|micros| all.offers(|| begin + Duration::from_micros(micros)))
        };
        assert_eq!(offers(1), [false, true, true, false], "in the end, others have had the time of its piece");
        assert_eq!(offers(2), [false; 4]);
        urgency.hurry();
        assert_eq!(offers(1), [false; 4]);
    }

    #[test]
    fn the_time_until_the_next_offer_counts_from_the_last() {
        let flush = || Flush::new(Arc::default(), 1000, 1 << 20, Instant::now());
        let slow = || Flush { time_per_piece: Duration::from_hours(1), ..flush() };
        let (flushes, mut own) = (Mutex::new(Flushes(vec![slow()])), OwnFlush(slow()));
        std::thread::sleep(OFFERS_AFTER);
        let before = Instant::now();
        after_key(&flushes);
        assert_eq!(crate::background::OFFERS.get(), 1);
        own.after_key();
        assert_eq!(crate::background::OFFERS.get(), 2);
        assert!(lock(&flushes).0[0].offered >= before && own.0.offered >= before);
    }

    /// One that stayed would keep all later ones from resting.
    #[test]
    fn a_flush_that_has_ended_is_forgotten() {
        let urgency = Arc::default();
        let dir = tempfile::tempdir().unwrap();
        let spread = Spread::begin(&urgency, 0, 0, Some(Eviction::begin(dir.path())));
        assert!(flushes().0.iter().any(|flush| Arc::ptr_eq(&flush.urgency, &urgency) && flush.eviction.is_some()));
        drop(spread);
        assert_eq!(Arc::strong_count(&urgency), 1);
    }
}
