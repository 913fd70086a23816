//! The table of a run over a delayed link: a row for each load, and a column for each cluster.

use std::path::Path;

use anyhow::Result;

use crate::figures::Summary;
use crate::ratio::Ratio;
use crate::table::{ratio, short};
use crate::trials::Outcome;

/// What was measured of one cluster.
pub(super) struct Column {
    pub(super) name: String,
    /// For each load, the figure of each round.
    pub(super) figures: Vec<Vec<Result<f64>>>,
    pub(super) refused: u64,
    pub(super) elections: Result<u64>,
}

impl Column {
    /// The figures of a load, without the rounds that failed.
    fn values(&self, load: usize) -> impl Iterator<Item = f64> {
        self.figures[load].iter().flatten().copied()
    }

    fn median(&self, load: usize) -> String {
        Summary::of(self.values(load)).map_or("failed".to_owned(), |summary| short(summary.median))
    }

    /// Its figure divided by the other's, over the rounds that both have made.
    fn ratio(&self, other: &Column, load: usize) -> Option<Ratio> {
        let rounds = self.figures[load].iter().zip(&other.figures[load]);
        let pairs = rounds.filter_map(|(ours, theirs)| Some((*ours.as_ref().ok()?, *theirs.as_ref().ok()?)));
        let (ours, theirs): (Vec<f64>, Vec<f64>) = pairs.unzip();
        Ratio::of_pairs(&ours, &theirs)
    }

    /// The rounds that failed, and why.
    fn failures(&self, loads: &[String]) -> Vec<String> {
        let mut all = Vec::new();
        for (load, rounds) in loads.iter().zip(&self.figures) {
            for (round, figure) in (1..).zip(rounds) {
                all.extend(figure.as_ref().err().map(|error| format!("{load}, round {round}: {error:#}")));
            }
        }
        all
    }
}

/// The outcome of the `loads`. A failure or an election fails it only in our cluster.
pub(super) fn outcome(dir: &Path, loads: &[String], ours: &Column, others: &[Column]) -> Outcome {
    let mut header = vec!["load", &ours.name];
    header.extend(others.iter().flat_map(|other| [&other.name, "ratio"]));
    let mut outcome = Outcome::new("delay", dir, &header);
    outcome.legend("medians of the rounds; ratio: our figure divided by the other's, with the 95 % interval");
    for (at, load) in loads.iter().enumerate() {
        let mut row = vec![load.clone(), ours.median(at)];
        outcome.samples.add(load, ours.values(at));
        for other in others {
            row.extend([other.median(at), ratio(ours.ratio(other, at))]);
            outcome.samples.add(format!("{}: {load}", other.name), other.values(at));
        }
        outcome.row(row);
    }
    for column in std::iter::once(ours).chain(others) {
        let Column { name, refused, elections, .. } = column;
        let failures = column.failures(loads);
        let elections = elections.as_ref().map_or("unknown".to_owned(), u64::to_string);
        let failed = failures.len();
        outcome.note(format!("{name}: failed rounds: {failed}; refused writes: {refused}; elections: {elections}"));
        failures.iter().take(3).for_each(|why| outcome.note(format!("{name} failed: {why}")));
    }
    ours.failures(loads).into_iter().for_each(|why| outcome.fail(why));
    match &ours.elections {
        Ok(0) => {}
        Ok(elections) => outcome.fail(format!("elections: {elections}")),
        Err(error) => outcome.fail(format!("elections: unknown: {error:#}")),
    }
    outcome
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;

    use super::*;

    fn column(name: &str, rounds: &[Option<f64>], elections: u64) -> Column {
        let rounds = rounds.iter().map(|figure| figure.context("timed out")).collect();
        Column { name: name.to_owned(), figures: vec![rounds], refused: 0, elections: Ok(elections) }
    }

    /// The row of one load, and the verdict.
    fn judged(ours: &Column, theirs: Column) -> (String, Result<(), String>) {
        let outcome = outcome(&std::env::temp_dir(), &["put, ms".to_owned()], ours, &[theirs]);
        let row = ["ours", "etcd", "ratio"].map(|title| outcome.column(title)[0]).join(" | ");
        (row, outcome.verdict().map_err(|error| error.to_string()))
    }

    #[test]
    fn the_ratio_is_of_the_rounds_that_both_have_made_and_a_rival_may_fail() {
        let ours = column("ours", &[Some(200.0), Some(900.0), Some(400.0)], 0);
        let theirs = column("etcd", &[Some(100.0), None, Some(200.0)], 1);
        assert_eq!(judged(&ours, theirs), ("400 | 150 | 2.00 (2.00 .. 2.00)".to_owned(), Ok(())));
    }

    #[test]
    fn a_failure_or_an_election_of_ours_fails_the_trial() {
        let theirs = || column("etcd", &[Some(100.0)], 0);
        let (row, verdict) = judged(&column("ours", &[None], 0), theirs());
        assert_eq!(row, "failed | 100 | -");
        assert_eq!(verdict, Err("the trial FAILED: put, ms, round 1: timed out".to_owned()));
        let (_, verdict) = judged(&column("ours", &[Some(1.0)], 2), theirs());
        assert_eq!(verdict, Err("the trial FAILED: elections: 2".to_owned()));
    }
}
