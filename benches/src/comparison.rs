//! The short tables of the documentation: rate and p99 of each load, for this build and for another cluster.

use crate::figures::Summary;
use crate::ratio::Ratio;
use crate::table::{ratio, shown};

/// What one cluster has reached in each round of a load.
#[derive(Default)]
pub(crate) struct Rounds {
    /// Operations a second.
    pub(crate) rates: Vec<f64>,
    /// In microseconds.
    pub(crate) p99: Vec<f64>,
}

pub(crate) struct Row {
    pub(crate) load: String,
    /// The load sets the rate, so a ratio of the rates would say nothing.
    pub(crate) is_rate_given: bool,
    pub(crate) ours: Rounds,
    pub(crate) theirs: Rounds,
}

impl Rounds {
    fn rate(&self) -> String {
        shown(median(&self.rates), 0)
    }

    fn p99(&self) -> String {
        let Some(micros) = median(&self.p99) else { return "-".to_owned() };
        let millis = micros / 1e3;
        let digits = if millis < 1.0 { 2 } else { usize::from(millis < 10.0) };
        format!("{millis:.digits$} ms")
    }
}

impl Row {
    /// Our rate divided by theirs, over the rounds that both have made.
    fn ratio(&self) -> Option<Ratio> {
        if self.is_rate_given {
            return None;
        }
        let rounds = self.ours.rates.len().min(self.theirs.rates.len());
        Ratio::of_pairs(&self.ours.rates[..rounds], &self.theirs.rates[..rounds])
    }
}

fn median(values: &[f64]) -> Option<f64> {
    Summary::of(values.iter().copied()).map(|summary| summary.median)
}

/// This build beside the cluster that is called `other`, as Markdown.
pub(crate) fn table(other: &str, rows: impl Iterator<Item = Row>) -> String {
    let mut lines = vec![
        format!("| load | ours, op/s | {other}, op/s | ratio | ours, p99 | {other}, p99 |"),
        "|---|--:|--:|--:|--:|--:|".to_owned(),
    ];
    for row in rows {
        let Row { load, ours, theirs, .. } = &row;
        let cells = [ours.rate(), theirs.rate(), ratio(row.ratio()), ours.p99(), theirs.p99()];
        lines.push(format!("| {load} | {} |", cells.join(" | ")));
    }
    lines.join("\n")
}

/// The same for a run without another cluster.
pub(crate) fn alone(rows: impl Iterator<Item = Row>) -> String {
    let mut lines = vec!["| load | op/s | p99 |".to_owned(), "|---|--:|--:|".to_owned()];
    lines.extend(rows.map(|Row { load, ours, .. }| format!("| {load} | {} | {} |", ours.rate(), ours.p99())));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(theirs: Rounds) -> String {
        let ours = Rounds { rates: vec![200.0, 400.0, 1.0], p99: vec![700.0, 714.0, 9000.0] };
        let row = Row { load: "put".to_owned(), is_rate_given: false, ours, theirs };
        table("old", [row].into_iter()).lines().last().unwrap().to_owned()
    }

    #[test]
    fn the_ratio_is_of_the_rounds_that_both_have_made() {
        let theirs = Rounds { rates: vec![100.0, 200.0], p99: vec![12_000.0, 14_000.0] };
        assert_eq!(line(theirs), "| put | 200 | 150 | 2.00 (2.00 .. 2.00) | 0.71 ms | 13 ms |");
        assert_eq!(line(Rounds::default()), "| put | 200 | - | - | 0.71 ms | - |");
    }
}
