//! Lets a thread of RocksDB work in short slices, with a rest after each.
//!
//! Within a slice it offers its processor to other threads. The time that they take is a part of its rest. A low priority
//! would not do: it cannot be raised again when the work falls behind.

use std::cell::Cell;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Time between two offers of the processor by a thread that has the usual priority, as RocksDB's have.
///
/// A write wakes threads about ten times, and each time one may have to wait this long for its processor.
pub const OFFERS_AFTER: Duration = Duration::from_micros(30);
/// Most time that other threads have taken beyond a rest, and by which the next ones are shorter.
const MOST_SURPLUS: Duration = Duration::from_millis(20);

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

/// The slices of one kind of work, in all databases of the process. A thread does only one kind.
#[derive(Debug)]
pub struct Slices {
    length: Duration,
    longest: Duration,
    /// Held during a rest or an offer. If several threads do this work, the others go on: databases share them.
    resting: Mutex<()>,
}

impl Slices {
    /// Slices of this `length`. No rest is for more work than `longest`, which must not be less: a longer time since the
    /// last key was spent waiting, for the disk or for work.
    pub const fn new(length: Duration, longest: Duration) -> Self {
        Slices { length, longest, resting: Mutex::new(()) }
    }

    /// This thread has written a key. Rests if its slice is over, and returns for how long.
    ///
    /// `rests` gives a rest as a multiple of the work before it. With zero, the processor is not offered either.
    pub fn after_key(&self, rests: impl FnOnce() -> f64) -> Duration {
        self.after_key_at(Instant::now(), rests, || {
            std::thread::yield_now();
            Instant::now()
        })
    }

    /// The rest that is due for a slice with so much `work`.
    pub fn rest_after(&self, work: Duration, rests: f64) -> Duration {
        work.clamp(self.length, self.longest).mul_f64(rests)
    }

    /// `offer` leaves the processor to other threads, and returns the time at which this one has it again.
    fn after_key_at(&self, now: Instant, rests: impl FnOnce() -> f64, offer: impl FnOnce() -> Instant) -> Duration {
        let slice = PRESENT.get();
        if now < slice.offers_at {
            return Duration::ZERO;
        }
        let work = now.saturating_duration_since(slice.began + slice.yielded);
        let alone = self.resting.try_lock();
        let due = if alone.is_ok() { self.rest_after(work, rests()) } else { Duration::ZERO };
        let rested = slice.surplus + slice.yielded;
        let rest = due.saturating_sub(rested);
        if work < self.length {
            let back = if rest.is_zero() { now } else { offer() };
            PRESENT.set(Slice { offers_at: back + OFFERS_AFTER, yielded: slice.yielded + (back - now), ..slice });
            return Duration::ZERO;
        }
        std::thread::sleep(rest);
        PRESENT.set(Slice { surplus: rested.saturating_sub(due).min(MOST_SURPLUS), ..Slice::begin() });
        rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLICE: Duration = Duration::from_micros(250);
    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_thread_rests_after_a_slice_unless_another_does() {
        let (slices, rests) = (Slices::new(SLICE, MS), Cell::new(4.0));
        let after = |work| {
            let now = PRESENT.get().began + work;
            slices.after_key_at(now, || rests.get(), || now)
        };
        let before = Instant::now();
        assert_eq!([SLICE / 2, SLICE].map(after), [Duration::ZERO, MS]);
        assert!(PRESENT.get().began >= before + MS, "the next slice begins after the rest");
        assert_eq!(after(Duration::from_hours(1)), 4 * MS, "it was idle");
        let _resting = slices.resting.lock().unwrap();
        assert_eq!(after(SLICE), Duration::ZERO);
    }

    #[test]
    fn what_other_threads_take_during_a_slice_is_a_part_of_the_rest() {
        let (slices, rests) = (Slices::new(SLICE, MS), Cell::new(4.0));
        // Keys take 10 µs each, and other threads take `taken` µs of each offer. Returns offers and rest.
        let slice = |taken: u64| {
            let (mut now, mut offers, mut rest) = (PRESENT.get().began, 0, Duration::ZERO);
            for _ in 0..27 {
                now += Duration::from_micros(10);
                let at = now;
                rest += slices.after_key_at(
                    at,
                    || rests.get(),
                    || {
                        offers += 1;
                        now += Duration::from_micros(taken);
                        now
                    },
                );
            }
            (offers, rest.as_micros())
        };
        assert_eq!([0, 100, 500, 5000].map(slice), [(8, 1080), (8, 280), (2, 80), (1, 0)]);
        assert_eq!([0; 4].map(slice), [(0, 0), (0, 0), (0, 0), (8, 400)], "5 ms were the rests of further slices");
        let resting = slices.resting.lock().unwrap();
        assert_eq!(slice(0), (0, 0));
        drop(resting);
        rests.set(0.0);
        assert_eq!(slice(0), (0, 0));
        rests.set(4.0);
        slice(1_000_000);
        assert_eq!(PRESENT.get().surplus, MOST_SURPLUS, "one stall does not cost it the rests of a second");
    }
}
