//! Latency histograms, for monitoring.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the buckets (inclusive), in microseconds. One more bucket is for everything above.
const ENDS: [u64; 14] =
    [100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000];

/// A latency histogram with fixed buckets, which any thread may read at any time.
///
/// It is always kept, since a measurement costs only two atomic additions. [`Timings`](crate::Timings) tell more, and
/// cost more.
#[derive(Debug, Default)]
pub struct Durations {
    counts: [AtomicU64; ENDS.len() + 1],
    nanos: AtomicU64,
}

impl Durations {
    /// Counts one duration.
    pub fn add(&self, took: Duration) {
        let bucket = ENDS.partition_point(|end| Duration::from_micros(*end) < took);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.nanos.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The sum of all measured durations.
    pub fn sum(&self) -> Duration {
        Duration::from_nanos(self.nanos.load(Ordering::Relaxed))
    }

    /// The buckets: upper bound, and number of durations that are within it and above the bound before. The last bound
    /// is [`Duration::MAX`].
    pub fn buckets(&self) -> impl Iterator<Item = (Duration, u64)> {
        let ends = ENDS.into_iter().map(Duration::from_micros).chain([Duration::MAX]);
        ends.zip(&self.counts).map(|(end, count)| (end, count.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_in_the_first_bucket_that_it_does_not_exceed() {
        let durations = Durations::default();
        let micros = [0, 100, 101, 2_500_000, 2_500_001, 9_000_000];
        micros.into_iter().for_each(|micros| durations.add(Duration::from_micros(micros)));
        let counts: Vec<u64> = durations.buckets().map(|(_, count)| count).collect();
        assert_eq!(counts, [2, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(durations.sum(), Duration::from_micros(micros.iter().sum()));
    }
}
