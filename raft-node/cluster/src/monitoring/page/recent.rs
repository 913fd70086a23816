//! This node's rates and latencies over the last minutes. No I/O.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use raft_node_runtime::{Durations, Metrics};

use super::words;

pub(in crate::monitoring) const RECORD_EVERY: Duration = Duration::from_secs(2);
/// The time that a chart shows.
pub(super) const WINDOW: Duration = Duration::from_mins(5);

/// Counters since the node's start.
pub(super) struct Sample {
    pub(super) at: Instant,
    pub(super) entries: u64,
    pub(super) network_bytes: u64,
    pub(super) commits: Histogram,
    pub(super) syncs: Histogram,
}

impl Sample {
    pub(super) fn of(metrics: &Metrics, at: Instant) -> Self {
        let net = metrics.net.as_ref().map(|net| net.snapshot());
        Sample {
            at,
            entries: metrics.storage.as_ref().map_or(0, |log| log.entries()),
            network_bytes: net.map_or(0, |net| net.udp_bytes_sent + net.udp_bytes_received),
            commits: Histogram::of(&metrics.commits),
            syncs: Histogram::of(&metrics.syncs),
        }
    }
}

/// [`Durations`] at one moment.
#[derive(Default)]
pub(super) struct Histogram {
    pub(super) sum: Duration,
    pub(super) buckets: Vec<(Duration, u64)>,
}

impl Histogram {
    fn of(durations: &Durations) -> Self {
        Histogram { sum: durations.sum(), buckets: durations.buckets().collect() }
    }

    fn since(&self, earlier: &Histogram) -> Histogram {
        let buckets = self.buckets.iter().zip(&earlier.buckets);
        let buckets = buckets.map(|((end, now), (_, then))| (*end, now.saturating_sub(*then))).collect();
        Histogram { sum: self.sum.saturating_sub(earlier.sum), buckets }
    }

    fn count(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count).sum()
    }

    /// In seconds.
    fn mean(&self) -> Option<f64> {
        (self.count() > 0).then(|| self.sum.as_secs_f64() / self.count() as f64)
    }

    /// The bound that 99 % keep, as far as the buckets tell.
    fn tail(&self) -> String {
        let (mut above, most) = (self.count(), self.count() / 100);
        let mut passed = Duration::ZERO;
        for (end, count) in self.buckets.iter().filter(|(end, _)| *end != Duration::MAX) {
            (above, passed) = (above - count, *end);
            if above <= most {
                return format!("99 % within {}", words::latency(end.as_secs_f64()));
            }
        }
        format!("over 1 % above {}", words::latency(passed.as_secs_f64()))
    }
}

pub(super) struct Chart {
    pub(super) title: &'static str,
    /// The mean over the whole time, if anything was measured.
    pub(super) mean: Option<String>,
    pub(super) note: String,
    /// The value at the upper edge.
    pub(super) top: String,
    pub(super) bars: Vec<Bar>,
}

/// One interval between two samples. All is in parts of the chart's width or height, from 0 to 1.
pub(super) struct Bar {
    pub(super) left: f64,
    pub(super) right: f64,
    pub(super) height: f64,
}

#[derive(Default)]
pub(super) struct Recent(VecDeque<Sample>);

impl Recent {
    pub(super) fn add(&mut self, sample: Sample) {
        // Counters begin anew when a node is started again within its process.
        if self.0.back().is_some_and(|last| last.network_bytes > sample.network_bytes || last.entries > sample.entries)
        {
            self.0.clear();
        }
        self.0.retain(|old| sample.at - old.at <= WINDOW);
        self.0.push_back(sample);
    }

    pub(super) fn charts(&self, now: Instant) -> [Chart; 4] {
        [
            self.rate("Writes", "entries written to the log", |it| it.entries, words::per_second, now),
            self.latency("Commit latency", "a leader measures it on writes", |it| &it.commits, now),
            self.latency("Disk sync latency", "nothing was written", |it| &it.syncs, now),
            self.rate("Network", "sent and received", |it| it.network_bytes, words::bytes_per_second, now),
        ]
    }

    fn rate(
        &self,
        title: &'static str,
        note: &str,
        counter: fn(&Sample) -> u64,
        unit: fn(f64) -> String,
        now: Instant,
    ) -> Chart {
        let rate = |from: &Sample, to: &Sample| {
            (to.at > from.at).then(|| (counter(to) - counter(from)) as f64 / (to.at - from.at).as_secs_f64())
        };
        Chart { note: note.to_owned(), ..self.chart(title, rate, unit, now) }
    }

    fn latency(&self, title: &'static str, if_none: &str, of: fn(&Sample) -> &Histogram, now: Instant) -> Chart {
        let all = self.0.front().zip(self.0.back()).map(|(first, last)| of(last).since(of(first)));
        let note = all.filter(|all| all.count() > 0).map_or_else(|| if_none.to_owned(), |all| all.tail());
        Chart { note, ..self.chart(title, |from, to| of(to).since(of(from)).mean(), words::latency, now) }
    }

    fn chart(
        &self,
        title: &'static str,
        between: impl Fn(&Sample, &Sample) -> Option<f64>,
        unit: fn(f64) -> String,
        now: Instant,
    ) -> Chart {
        let place = |sample: &Sample| (1.0 - (now - sample.at).div_duration_f64(WINDOW)).max(0.0);
        let bar = |(from, to)| Some(Bar { left: place(from), right: place(to), height: between(from, to)? });
        let mut bars: Vec<Bar> = self.0.iter().zip(self.0.iter().skip(1)).filter_map(bar).collect();
        bars.retain(|bar| bar.height > 0.0);
        let top = bars.iter().map(|bar| bar.height).fold(0.0, f64::max);
        bars.iter_mut().for_each(|bar| bar.height /= top);
        let mean = self.0.front().zip(self.0.back()).and_then(|(first, last)| between(first, last));
        Chart { title, mean: mean.map(unit), note: String::new(), top: unit(top), bars }
    }
}
