//! Background work, such as snapshots: its priority and its throttle, which keep it from delaying writes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::pace::{Lane, Pace};

/// Niceness of background threads: they get a tenth of a processor that other threads want all the time.
///
/// At the maximum of 19 it would be a seventieth, and a snapshot would never be done while clients keep all processors
/// busy.
const NICENESS: i32 = 10;

/// Lowers the priority of the calling thread for good, so that a snapshot of gigabytes does not delay a write.
///
/// Only on Linux: elsewhere priorities belong to processes, and nothing is done.
pub(crate) fn yield_to_others() {
    #[cfg(target_os = "linux")]
    {
        // The whole process may have a higher niceness already.
        let own = rustix::process::getpriority_process(None).unwrap_or(NICENESS);
        if let Err(error) = rustix::process::setpriority_process(None, own.max(NICENESS)) {
            tracing::debug!(%error, "a thread keeps its priority");
        }
    }
}

/// Yields the processor to any thread that waits for it. Even a thread with a high niceness may otherwise keep it until
/// the kernel's next tick, some milliseconds.
pub(crate) fn offer() {
    std::thread::yield_now();
}

/// Bytes of background work between two calls of [`offer`].
pub(crate) const BIT: usize = 16 << 10;

/// Bytes of background work between two rests, and between two syncs of a file that is written.
///
/// Small, because a sync of the log may have to wait until one piece is done. With four times as many bytes, at 32
/// MB/s, the p99 of the log's syncs was 0.75 ms instead of 0.45 on a quiet machine. The effect of the present size has
/// not been measured on a quiet machine.
pub(crate) const PIECE: usize = 64 << 10;
/// Most bytes to which a piece [grows](Breather::new) where small ones would not keep up with the [`Pace`].
const LARGEST_PIECE: u64 = 1 << 20;
/// Longest rest that follows from the time a piece took. The [`Pace`] may ask for a longer one.
const LONGEST: Duration = Duration::from_millis(50);

/// Throttles work that reads or writes gigabytes: it rests after each piece.
///
/// So a sync of the log waits for one piece at most. How long a rest is, the node's [`Pace`] says.
#[derive(Debug)]
pub(crate) struct Breather {
    pace: Arc<Pace>,
    lane: Lane,
    /// Bytes of work that are still to be done [blind](Self::blind).
    blind: u64,
    /// Bytes of a piece, from [`PIECE`] to [`LARGEST_PIECE`].
    piece: u64,
    /// Time and bytes of the present piece so far.
    took: Duration,
    bytes: u64,
}

impl Breather {
    /// For work whose effect on writes is seen: by this node, or by the sender of a snapshot, which throttles itself.
    /// Only the [`Pace`] counts.
    ///
    /// Pieces grow while they take longer than the pace allows for them, and shrink again when half of that is enough.
    /// With a sync after each, small ones would be the limit on a disk whose syncs are slow, and while nobody writes.
    pub(crate) fn new(pace: Arc<Pace>) -> Self {
        Breather::blind_for(0, pace)
    }

    /// For a node that sees no writes by which it could measure the load, such as a follower that restores a snapshot.
    ///
    /// It rests for at least as long as the work took, and so uses the disk for half of the time at most: other
    /// programs may need it, too.
    pub(crate) fn blind(pace: Arc<Pace>) -> Self {
        Breather::blind_for(u64::MAX, pace)
    }

    /// Like [`blind`](Self::blind) for the first `bytes`, and like [`new`](Self::new) after them.
    pub(crate) fn blind_for(bytes: u64, pace: Arc<Pace>) -> Self {
        Breather { pace, lane: Lane::Disk, blind: bytes, piece: PIECE as u64, took: Duration::ZERO, bytes: 0 }
    }

    /// The same, with the rate of another [`Lane`].
    pub(crate) fn in_lane(self, lane: Lane) -> Self {
        Breather { lane, ..self }
    }

    /// Whether so many `bytes` more complete a piece.
    pub(crate) fn completes(&self, bytes: usize) -> bool {
        self.bytes + bytes as u64 >= self.piece
    }

    /// Runs `work`, which handles so many `bytes`. Rests afterwards if a piece is complete.
    pub(crate) fn work<T>(&mut self, bytes: usize, work: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let done = work();
        self.worked(bytes, begun.elapsed());
        done
    }

    /// Notes work that is done: how many bytes it handled, and how long it took. Rests if a piece is complete.
    pub(crate) fn worked(&mut self, bytes: usize, took: Duration) {
        self.took += took;
        self.bytes += bytes as u64;
        if self.bytes >= self.piece {
            // The pace has subtracted the time that the work took.
            let rest = self.pace.rest(self.lane, self.bytes);
            std::thread::sleep(rest.max(self.end_piece(self.pace.rate())));
        }
    }

    /// Chooses the size of the next piece, for a `rate` in bytes a second. Returns the shortest rest before it.
    fn end_piece(&mut self, rate: u64) -> Duration {
        let (took, bytes) = (std::mem::take(&mut self.took), std::mem::take(&mut self.bytes));
        if self.blind > 0 {
            self.blind = self.blind.saturating_sub(bytes);
            return took.min(LONGEST);
        }
        let allowed = Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
        if took > allowed {
            self.piece = (self.piece * 2).min(LARGEST_PIECE);
        } else if took < allowed / 2 {
            self.piece = (self.piece / 2).max(PIECE as u64);
        }
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_a_rest_after_each_piece_and_without_sight_it_is_as_long() {
        let mut breather = Breather::blind(Pace::new());
        let (begun, piece, work) = (Instant::now(), PIECE, Duration::from_millis(20));
        breather.work(piece - 1, || std::thread::sleep(work));
        // Time between two parts of the work does not count.
        std::thread::sleep(work);
        let took = breather.took;
        assert_eq!((breather.work(1, || 7), breather.bytes), (7, 0));
        assert!(took >= work && begun.elapsed() >= took + took.min(LONGEST) + work);
    }

    /// KiB of the pieces after ten of them at `rate`, on a disk that writes 1 GB/s and whose syncs take `sync_us`.
    fn settled(breather: &mut Breather, rate: u64, sync_us: u64) -> u64 {
        for _ in 0..10 {
            breather.bytes = breather.piece;
            breather.took = Duration::from_micros(sync_us) + Duration::from_nanos(breather.piece);
            breather.end_piece(rate);
        }
        breather.piece >> 10
    }

    #[test]
    fn pieces_are_as_small_as_the_rate_allows() {
        let mut breather = Breather::new(Pace::new());
        let cases = [(40_000_000, 500), (24_000_000, 5000), (400_000_000, 500), (u64::MAX, 500), (40_000_000, 500)];
        assert_eq!(cases.map(|(rate, sync_us)| settled(&mut breather, rate, sync_us)), [64, 128, 512, 1024, 64]);
    }

    /// Without sight the pace is soon no limit, however busy the cluster is.
    #[test]
    fn pieces_stay_small_and_are_rested_after_only_as_long_as_the_work_is_blind() {
        let (mut breather, took) = (Breather::blind_for(2 * PIECE as u64, Pace::new()), Duration::from_millis(1));
        let piece = |_| {
            (breather.bytes, breather.took) = (breather.piece, took);
            (breather.end_piece(u64::MAX), breather.piece >> 10)
        };
        assert_eq!([(); 3].map(piece), [(took, 64), (took, 64), (Duration::ZERO, 128)]);
    }

    #[test]
    fn the_pace_is_kept() {
        let pace = Pace::new();
        let mut breather = Breather::new(pace.clone());
        let (begun, rate) = (Instant::now(), pace.rate());
        (0..32).for_each(|_| breather.work(PIECE, || ()));
        let least = Duration::from_secs_f64(32.0 * PIECE as f64 / rate as f64);
        // The rate may have grown meanwhile, since nothing is written: by half in each window of 100 ms.
        assert!(begun.elapsed() >= least / 2, "{:?}, {least:?}", begun.elapsed());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn only_this_thread_becomes_nicer() {
        let own = || rustix::process::getpriority_process(None).unwrap();
        let before = own();
        let other = std::thread::spawn(move || {
            yield_to_others();
            own()
        });
        assert_eq!(other.join().unwrap(), before.max(NICENESS));
        assert_eq!(own(), before);
    }
}
