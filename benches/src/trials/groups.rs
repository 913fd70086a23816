//! Trials of the library with one or many groups. The program `raft-groups` runs the nodes and measures; this module
//! repeats that, and reports the medians.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use xtask_cluster::flags::{AbsenceArgs, EmbeddedArgs, GroupsArgs, GroupsProgram};

use super::outcome::Outcome;
use super::running::Running;
use super::{GIB, Stage, check_room};
use crate::figures::Summary;
use crate::plot::{Axis, Series};
use crate::table::short;

/// Attempts to run the program, which gives up after an election.
const TRIES: u32 = 3;

/// One measurement, as the program prints it.
#[derive(Debug, Deserialize)]
struct Row {
    /// What was measured, by the titles of the columns.
    labels: Vec<(String, String)>,
    figures: Vec<(String, f64)>,
}

pub(super) async fn groups(GroupsArgs { stage, repetitions, program }: &GroupsArgs) -> Result<Outcome> {
    let defaults = "--groups=1,10,100,1000 --clients=1000 --engine=rocksdb,journal --seconds=2";
    let runs = repeat(program, stage, defaults, *repetitions).await?;
    report(program, "groups", stage, &runs, ("groups", ["writes/s", "p99 us"]))
}

pub(super) async fn embedded(EmbeddedArgs { stage, program }: &EmbeddedArgs) -> Result<Outcome> {
    let runs = repeat(program, stage, "--idle=0 --groups=1 --clients=1,16,64,256,1024 --seconds=3", 5).await?;
    report(program, "embedded", stage, &runs, ("clients", ["writes/s", "p99 us"]))
}

pub(super) async fn absence(AbsenceArgs { stage, gib, repetitions, link, program }: &AbsenceArgs) -> Result<Outcome> {
    ensure!((0.001..=1000.0).contains(gib), "--gib must be at least 0.001 and at most 1000");
    // Three logs, and what their compactions need meanwhile.
    check_room(&stage.dir, ((gib * 6.0 + 2.0) * GIB) as u64, "take a smaller --gib")?;
    let defaults = format!("--idle=0 --groups=1,100,1000 --seconds=5 --away={:.0}", gib * 1024.0);
    let runs = repeat(program, stage, &defaults, *repetitions).await?;
    let mut outcome = report(program, "absence", stage, &runs, ("groups", ["p99 us", "MiB when back"]))?;
    outcome.setting("link", link.description().as_deref().unwrap_or("loopback"));
    let failed = runs.iter().flatten().flat_map(|row| &row.figures).filter(|(name, _)| name == "failed");
    outcome.note(format!("failed writes in all repetitions: {}", failed.map(|(_, count)| count).sum::<f64>()));
    Ok(outcome)
}

/// The rows of each repetition.
async fn repeat(program: &GroupsProgram, stage: &Stage, defaults: &str, repetitions: u32) -> Result<Vec<Vec<Row>>> {
    let (mut runs, mut tries) = (Vec::new(), 1);
    while runs.len() < repetitions as usize {
        match once(program, stage, defaults).await {
            Err(error) if tries < TRIES => {
                eprintln!("{error:#}; again");
                tries += 1;
            }
            rows => {
                runs.push(rows?);
                eprintln!("{} of {repetitions} repetitions", runs.len());
                tries = 1;
            }
        }
    }
    Ok(runs)
}

async fn once(program: &GroupsProgram, stage: &Stage, defaults: &str) -> Result<Vec<Row>> {
    std::fs::create_dir_all(&stage.dir)?;
    let dir = stage.dir.canonicalize()?;
    let (mut command, output) = (xtask_cluster::leashed(&program.example), dir.join("figures.json"));
    // The nodes keep their data in temporary folders.
    command.env("TMPDIR", &dir).args(arguments(defaults, &program.rest));
    command.stdin(Stdio::null()).stdout(std::fs::File::create(&output)?);
    Running::start("raft-groups", &mut command)?.end(Duration::MAX).await?;
    let text = std::fs::read_to_string(output)?;
    // It has printed its help, for example.
    serde_json::from_str(&text).with_context(|| format!("it printed no figures:\n{text}"))
}

/// A table of the rows that are like the last one, a note for each other, and curves of two figures over `x`.
fn report(
    program: &GroupsProgram,
    trial: &str,
    stage: &Stage,
    runs: &[Vec<Row>],
    (x, ys): (&str, [&str; 2]),
) -> Result<Outcome> {
    let rows = runs.first().map_or(&[][..], Vec::as_slice);
    let header = rows.last().context("nothing was measured")?.titles();
    let mut outcome = Outcome::new(trial, &stage.dir, &header);
    outcome.setting("repetitions", runs.len());
    if !program.rest.is_empty() {
        outcome.setting("arguments", program.rest.join(" "));
    }
    let mut points = ys.map(|_| Vec::new());
    for (at, row) in rows.iter().enumerate() {
        let labels: Vec<String> = row.labels.iter().map(|(title, label)| format!("{title} {label}")).collect();
        let mut cells: Vec<String> = row.labels.iter().map(|(_, label)| label.clone()).collect();
        let place = row.labels.iter().find(|(title, _)| title == x).and_then(|(_, label)| label.parse::<f64>().ok());
        for (column, (title, _)) in row.figures.iter().enumerate() {
            let values = || runs.iter().filter_map(|run| Some(run.get(at)?.figures.get(column)?.1));
            let median = Summary::of(values()).map_or(f64::NAN, |summary| summary.median);
            outcome.samples.add(format!("{}, {title}", labels.join(", ")), values());
            cells.push(short(median));
            // The first engine is the one that is measured at every place.
            if let Some(y) = ys.iter().position(|y| y == title) {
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
    for (y, points) in ys.into_iter().zip(points) {
        let axis = Axis::of(x, points.iter().map(|(place, _)| (*place, place.to_string())));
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
        let (program, runs) = (GroupsProgram { example: "x".into(), rest: Vec::new() }, [900.0, 100.0, 500.0].map(run));
        let text = report(&program, "groups", &crate::trials::nowhere(), &runs, ("groups", ["writes/s", "x"]))
            .unwrap()
            .render();
        assert!(text.contains("| 1      |      500 |") && text.contains("idle groups: 9; KiB: 5\n"), "{text}");
    }
}
