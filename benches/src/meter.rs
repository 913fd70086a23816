//! Counters and latencies of a run. Only one thread uses them, so plain cells suffice.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use hdrhistogram::Histogram;

/// Longest latency in a histogram, in nanoseconds. Longer ones count as this long.
const LONGEST: u64 = 120_000_000_000;

/// Error of a request that the node has refused as busy.
pub(crate) const BUSY: &str = "busy";
/// Error of a request that an open loop has held back, since the node is busy.
pub(crate) const NOT_SENT: &str = "not sent";

/// How many of these errors are refusals. Such a request had no effect, and the client knows that.
pub(crate) fn refusals(errors: &BTreeMap<String, u64>) -> u64 {
    [BUSY, NOT_SENT].into_iter().filter_map(|kind| errors.get(kind)).sum()
}

/// Latencies in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Latency {
    /// Half of the requests were faster.
    pub(crate) p50: f64,
    /// 99 of 100 were faster.
    pub(crate) p99: f64,
    /// 999 of 1000 were faster.
    pub(crate) p999: f64,
    /// The slowest.
    pub(crate) max: f64,
}

/// An empty histogram of nanoseconds with three significant digits.
pub(crate) fn histogram() -> Result<Histogram<u64>> {
    Histogram::new_with_bounds(100, LONGEST, 3).map_err(|error| anyhow!("no histogram: {error}"))
}

/// Reads a histogram of nanoseconds.
pub(crate) fn latency(histogram: &Histogram<u64>) -> Latency {
    let micros = |nanos: u64| nanos as f64 / 1000.0;
    let at = |quantile| micros(histogram.value_at_quantile(quantile));
    Latency { p50: at(0.5), p99: at(0.99), p999: at(0.999), max: micros(histogram.max()) }
}

/// Nanoseconds of a duration.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Counters and latencies of a run, while it goes on.
pub(crate) struct Meter {
    /// Requests done since the beginning, warm-up included.
    done: Cell<u64>,
    /// Whether this is the measured part of the run.
    measuring: Cell<bool>,
    latencies: RefCell<Histogram<u64>>,
    /// Open loop only: how much later than intended requests were sent.
    lateness: RefCell<Histogram<u64>>,
    errors: RefCell<BTreeMap<&'static str, u64>>,
}

impl Meter {
    pub(crate) fn new() -> Result<Self> {
        Ok(Meter {
            done: Cell::new(0),
            measuring: Cell::new(false),
            latencies: RefCell::new(histogram()?),
            lateness: RefCell::new(histogram()?),
            errors: RefCell::default(),
        })
    }

    /// Whether this is the measured part of the run.
    pub(crate) fn is_measuring(&self) -> bool {
        self.measuring.get()
    }

    /// Begins or ends the measured part.
    pub(crate) fn set_measuring(&self, measuring: bool) {
        self.measuring.set(measuring);
    }

    /// Counts a request that is done.
    pub(crate) fn count(&self) {
        self.done.set(self.done.get() + 1);
    }

    /// Requests done since the beginning.
    pub(crate) fn done(&self) -> u64 {
        self.done.get()
    }

    /// Records that a request of the measured part took from `begin` to `end`.
    pub(crate) fn record(&self, begin: Instant, end: Instant) {
        self.latencies.borrow_mut().saturating_record(nanos(end.saturating_duration_since(begin)));
    }

    /// Records how much later than intended a request of the measured part was sent.
    pub(crate) fn record_lateness(&self, late: Duration) {
        self.lateness.borrow_mut().saturating_record(nanos(late));
    }

    /// Counts failed requests. Those of the warm-up count, too: no request is expected to fail.
    pub(crate) fn error(&self, what: &'static str, times: u64) {
        if times > 0 {
            *self.errors.borrow_mut().entry(what).or_default() += times;
        }
    }

    /// Latencies so far.
    pub(crate) fn latency(&self) -> Latency {
        latency(&self.latencies.borrow())
    }

    /// Returns the latencies so far, and begins a new histogram. For measurements with several phases.
    pub(crate) fn take_latencies(&self) -> Result<Histogram<u64>> {
        Ok(self.latencies.replace(histogram()?))
    }

    /// Lateness so far; `None` when nothing was sent by a schedule.
    pub(crate) fn lateness(&self) -> Option<Latency> {
        let lateness = self.lateness.borrow();
        (!lateness.is_empty()).then(|| latency(&lateness))
    }

    /// Failures so far, by kind.
    pub(crate) fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.borrow().iter().map(|(&what, &times)| (what.to_owned(), times)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_come_out_in_microseconds() {
        let meter = Meter::new().unwrap();
        let begin = Instant::now();
        for millis in 1..=1000 {
            meter.record(begin, begin + Duration::from_millis(millis));
        }
        let latency = meter.latency();
        let close = |value: f64, expected: f64| (value / expected - 1.0).abs() < 0.002;
        assert!(close(latency.p50, 500_000.0) && close(latency.p99, 990_000.0), "{latency:?}");
        assert!(close(latency.p999, 999_000.0) && close(latency.max, 1_000_000.0), "{latency:?}");
        assert_eq!(meter.lateness(), None);
    }

    #[test]
    fn what_lasts_longer_than_the_longest_is_not_lost() {
        let meter = Meter::new().unwrap();
        let begin = Instant::now();
        meter.record(begin, begin + Duration::from_secs(1000));
        assert!(meter.latency().max >= 119_000_000.0);
    }

    #[test]
    fn each_phase_has_its_own_latencies() {
        let meter = Meter::new().unwrap();
        let begin = Instant::now();
        meter.record(begin, begin + Duration::from_millis(5));
        let first = latency(&meter.take_latencies().unwrap());
        meter.record(begin, begin + Duration::from_millis(1));
        let second = latency(&meter.take_latencies().unwrap());
        assert!(first.max > 4900.0 && second.max < 1100.0 && second.max > 0.0, "{first:?}, {second:?}");
        assert!(meter.take_latencies().unwrap().is_empty());
    }

    #[test]
    fn failures_are_counted_by_kind() {
        let meter = Meter::new().unwrap();
        meter.error("busy", 2);
        meter.error("busy", 1);
        meter.error("late", 0);
        assert_eq!(meter.errors(), [("busy".to_owned(), 3)].into());
    }
}
