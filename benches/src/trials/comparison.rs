//! The short tables of the documentation: rate and p99 of each load, for this build and for another cluster.

use crate::figures::Summary;
use crate::scenario::Repetition;
use crate::table::{ratio, ratio_of, shown};

pub(super) struct Row<'a> {
    pub(super) load: &'a str,
    /// The load sets the rate, so a ratio of the rates would say nothing.
    pub(super) is_rate_given: bool,
    pub(super) ours: &'a [Repetition],
    pub(super) theirs: &'a [Repetition],
}

fn rate(all: &[Repetition]) -> String {
    shown(Summary::median(all, |one| Some(one.throughput)), 0)
}

fn p99(all: &[Repetition]) -> String {
    let Some(millis) = Summary::median(all, |one| Some(one.latency.p99 / 1e3)) else { return "-".to_owned() };
    let digits = if millis < 1.0 { 2 } else { usize::from(millis < 10.0) };
    format!("{millis:.digits$} ms")
}

/// This build beside the cluster that is called `other`, as Markdown.
pub(super) fn table<'a>(other: &str, rows: impl Iterator<Item = Row<'a>>) -> String {
    let mut lines = vec![
        format!("| load | ours, op/s | {other}, op/s | ratio | ours, p99 | {other}, p99 |"),
        "|---|--:|--:|--:|--:|--:|".to_owned(),
    ];
    for Row { load, is_rate_given, ours, theirs } in rows {
        let times = if is_rate_given { ratio(None) } else { ratio_of(ours, theirs, |one| one.throughput) };
        lines.push(format!("| {load} | {} |", [rate(ours), rate(theirs), times, p99(ours), p99(theirs)].join(" | ")));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meter::Latency;

    fn rounds(figures: &[(f64, f64)]) -> Vec<Repetition> {
        let latency = |p99| Latency { p99, ..Latency::default() };
        let round = |&(throughput, p99)| Repetition { throughput, latency: latency(p99), ..Repetition::default() };
        figures.iter().map(round).collect()
    }

    fn line(theirs: &[Repetition]) -> String {
        let ours = &rounds(&[(200.0, 700.0), (400.0, 714.0), (1.0, 9000.0)]);
        let row = Row { load: "put", is_rate_given: false, ours, theirs };
        table("old", [row].into_iter()).lines().last().unwrap().to_owned()
    }

    #[test]
    fn the_ratio_is_of_the_rounds_that_both_have_made() {
        let theirs = rounds(&[(100.0, 12_000.0), (200.0, 14_000.0)]);
        assert_eq!(line(&theirs), "| put | 200 | 150 | 2.00 (2.00 .. 2.00) | 0.71 ms | 13 ms |");
        assert_eq!(line(&[]), "| put | 200 | - | - | 0.71 ms | - |");
    }
}
