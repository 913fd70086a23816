//! The figures of a scenario: what each is called, and how repetitions become one number and its uncertainty.

use crate::scenario::Repetition;

/// One number of a repetition.
pub(crate) struct Figure {
    /// Its name in files.
    pub(crate) name: &'static str,
    /// What it is measured in.
    pub(crate) unit: &'static str,
    /// Takes it out of a repetition.
    pub(crate) of: fn(&Repetition) -> Option<f64>,
}

/// All figures, in the order of the tables.
pub(crate) const FIGURES: &[Figure] = &[
    Figure { name: "throughput", unit: "op/s", of: |r| Some(r.throughput) },
    Figure { name: "p50", unit: "us", of: |r| Some(r.latency.p50) },
    Figure { name: "p99", unit: "us", of: |r| Some(r.latency.p99) },
    Figure { name: "p99.9", unit: "us", of: |r| Some(r.latency.p999) },
    Figure { name: "max", unit: "us", of: |r| Some(r.latency.max) },
    Figure { name: "lateness p99", unit: "us", of: |r| r.lateness.map(|late| late.p99) },
    Figure { name: "node_cpu", unit: "us/op", of: |r| r.node_cpu },
    Figure { name: "loader_cpu", unit: "us/op", of: |r| r.loader_cpu },
    Figure { name: "fsyncs", unit: "/op", of: |r| r.fsyncs },
    Figure { name: "peer_bytes", unit: "B/op", of: |r| r.peer_bytes },
    Figure { name: "client_bytes", unit: "B/op", of: |r| r.client_bytes },
    Figure { name: "log_bytes", unit: "B/op", of: |r| r.log_bytes },
    Figure { name: "disk_bytes", unit: "B/op", of: |r| r.disk_bytes },
    Figure { name: "disk_bytes_read", unit: "B/op", of: |r| r.disk_bytes_read },
    Figure { name: "udp_sends", unit: "/op", of: |r| r.udp_sends },
    Figure { name: "resident", unit: "B", of: |r| r.resident.map(|bytes| bytes as f64) },
    // Memory without mapped files: etcd maps its database into memory, and RocksDB reads it.
    Figure { name: "own_memory", unit: "B", of: |r| r.anonymous.map(|bytes| bytes as f64) },
];

/// Median and range of a figure over repetitions.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Summary {
    /// The middle one, or the mean of the two in the middle.
    pub(crate) median: f64,
    /// The least.
    pub(crate) min: f64,
    /// The greatest.
    pub(crate) max: f64,
}

impl Summary {
    /// `None` when there are no values.
    pub(crate) fn of(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        let (&min, &max) = (values.first()?, values.last()?);
        let middle = values.len() / 2;
        let median =
            if values.len() % 2 == 1 { values[middle] } else { f64::midpoint(values[middle - 1], values[middle]) };
        Some(Summary { median, min, max })
    }

    /// The median of what `figure` takes out of each repetition; `None` unless all have it.
    pub(crate) fn median(repetitions: &[Repetition], figure: impl Fn(&Repetition) -> Option<f64>) -> Option<f64> {
        let values: Option<Vec<f64>> = repetitions.iter().map(figure).collect();
        Summary::of(values?).map(|summary| summary.median)
    }

    /// Half the distance between the extremes, in percent of the median.
    pub(crate) fn spread(&self) -> f64 {
        if self.median == 0.0 { 0.0 } else { (self.max - self.min) / 2.0 / self.median * 100.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_in_the_middle() {
        let odd = Summary::of([3.0, 1.0, 2.0]).unwrap();
        assert_eq!((odd.median, odd.min, odd.max), (2.0, 1.0, 3.0));
        let even = Summary::of([4.0, 1.0, 2.0, 8.0]).unwrap();
        assert_eq!((even.median, odd.spread()), (3.0, 50.0));
        assert_eq!(Summary::of([]), None);
    }

    #[test]
    fn a_figure_that_one_repetition_lacks_is_unknown() {
        let with = Repetition { fsyncs: Some(3.0), ..Repetition::default() };
        assert_eq!(Summary::median(&[with.clone(), with.clone()], |one| one.fsyncs), Some(3.0));
        assert_eq!(Summary::median(&[with, Repetition::default()], |one| one.fsyncs), None);
    }
}
