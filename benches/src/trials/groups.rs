//! The library with many groups. The program `raft-groups` runs the nodes and measures; this module
//! repeats that, and reports the medians.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Deserialize;
use xtask_cluster::flags::GroupsArgs;

use super::attempt;
use super::outcome::Outcome;
use super::running::Running;
use crate::figures::Summary;
use crate::plot::{Axis, Series};
use crate::table::short;

/// Arguments of the program, unless the user gives others.
const DEFAULTS: &str = "--groups=1,10,100,1000 --clients=1000 --engine=rocksdb,journal --seconds=2";
/// The label along which the curves go, and their figures.
const X: &str = "groups";
const YS: [&str; 2] = ["writes/s", "p99 us"];

/// One measurement, as the program prints it.
#[derive(Debug, Deserialize)]
struct Row {
    /// What was measured, by the titles of the columns.
    labels: Vec<(String, String)>,
    figures: Vec<(String, f64)>,
}

pub(super) async fn run(args: &GroupsArgs) -> Result<Outcome> {
    let mut runs = Vec::new();
    let mut rejected = Vec::new();
    for round in 1..=args.repetitions {
        // The program gives up after an election.
        runs.push(attempt(&format!("round {round}"), &mut rejected, async || once(args).await).await?);
        eprintln!("{round} of {} rounds", args.repetitions);
    }
    let mut outcome = report(args, &runs)?;
    rejected.into_iter().for_each(|note| outcome.note(note));
    Ok(outcome)
}

async fn once(args: &GroupsArgs) -> Result<Vec<Row>> {
    std::fs::create_dir_all(&args.stage.dir)?;
    let dir = args.stage.dir.canonicalize()?;
    let (mut command, output) = (xtask_cluster::leashed(&args.example), dir.join("figures.json"));
    // The nodes keep their data in temporary folders.
    command.env("TMPDIR", &dir).args(arguments(DEFAULTS, &args.rest));
    command.stdin(Stdio::null()).stdout(std::fs::File::create(&output)?);
    Running::start("raft-groups", &mut command)?.end(Duration::MAX).await?;
    let text = std::fs::read_to_string(output)?;
    // It has printed its help, for example.
    serde_json::from_str(&text).with_context(|| format!("it printed no figures:\n{text}"))
}

/// A table of the rows that are like the last one, a note for each other, and curves.
fn report(args: &GroupsArgs, runs: &[Vec<Row>]) -> Result<Outcome> {
    let rows = runs.first().map_or(&[][..], Vec::as_slice);
    let header = rows.last().context("nothing was measured")?.titles();
    let mut outcome = Outcome::new("groups", &args.stage.dir, &header);
    outcome.setting("repetitions", runs.len());
    if !args.rest.is_empty() {
        outcome.setting("arguments", args.rest.join(" "));
    }
    let mut points = YS.map(|_| Vec::new());
    for (at, row) in rows.iter().enumerate() {
        let labels: Vec<String> = row.labels.iter().map(|(title, label)| format!("{title} {label}")).collect();
        let mut cells: Vec<String> = row.labels.iter().map(|(_, label)| label.clone()).collect();
        let place = row.labels.iter().find(|(title, _)| title == X).and_then(|(_, label)| label.parse::<f64>().ok());
        for (column, (title, _)) in row.figures.iter().enumerate() {
            let values = || runs.iter().filter_map(|run| Some(run.get(at)?.figures.get(column)?.1));
            let median = Summary::of(values()).map_or(f64::NAN, |summary| summary.median);
            outcome.samples.add(format!("{}, {title}", labels.join(", ")), values());
            cells.push(short(median));
            // The first engine is the one that is measured at every place.
            if let Some(y) = YS.iter().position(|y| y == title) {
                points[y].extend(place.map(|place| (place, median)));
                points[y].dedup_by(|next, first| next.0.total_cmp(&first.0).is_eq());
            }
        }
        if row.titles() == header {
            outcome.row(cells);
        } else {
            let named: Vec<_> =
                row.titles().iter().zip(cells).map(|(title, cell)| format!("{title}: {cell}")).collect();
            outcome.note(named.join("; "));
        }
    }
    outcome.note("medians; the clients run inside the nodes, so the rates do not compare with those of other trials");
    for (y, points) in YS.into_iter().zip(points).filter(|(_, points)| !points.is_empty()) {
        let axis = Axis::of(X, points.iter().map(|(place, _)| (*place, place.to_string())));
        outcome.chart(y, axis, Axis::linear(y), vec![Series::new("median", 0, points)]);
    }
    Ok(outcome)
}

impl Row {
    fn titles(&self) -> Vec<&str> {
        self.labels.iter().map(|label| &*label.0).chain(self.figures.iter().map(|figure| &*figure.0)).collect()
    }
}

/// The `given` arguments, after those of the `defaults` that they do not set.
fn arguments<'a>(defaults: &'a str, given: &'a [String]) -> Vec<&'a str> {
    let is_given = |default: &str| given.iter().any(|word| word.split('=').next() == default.split('=').next());
    defaults.split(' ').filter(|default| !is_given(default)).chain(given.iter().map(String::as_str)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_replaces_the_defaults() {
        let given = ["--groups=5", "--seconds", "3"].map(str::to_owned);
        assert_eq!(arguments("--groups=1 --idle=0 --seconds=2", &given), ["--idle=0", "--groups=5", "--seconds", "3"]);
    }

    #[test]
    fn the_median_of_the_repetitions_counts() {
        let run = |rate: f64| -> Vec<Row> {
            let idle = serde_json::json!({"labels": [["idle groups", "9"]], "figures": [["KiB", rate / 100.0]]});
            let load = serde_json::json!({"labels": [["groups", "1"]], "figures": [["writes/s", rate]]});
            serde_json::from_value([idle, load].into()).unwrap()
        };
        let args =
            GroupsArgs { stage: crate::trials::nowhere(), repetitions: 3, example: "x".into(), rest: Vec::new() };
        let text = report(&args, &[900.0, 100.0, 500.0].map(run)).unwrap().render();
        assert!(text.contains("| 1      |      500 |") && text.contains("idle groups: 9; KiB: 5\n"), "{text}");
    }
}
