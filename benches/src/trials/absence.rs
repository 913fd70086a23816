//! A node with many groups is killed, misses much in all of them, and comes back: the memory that the others need
//! meanwhile, and what clients notice of its catching up. The example `groups` of raft-node measures.

use anyhow::{Result, ensure};
use serde::Deserialize;

use super::catchup::NOTICED;
use super::groups::Example;
use super::outcome::{Better, Outcome, short};
use super::{GIB, Stage, check_room};
use crate::figures::Summary;
use crate::plot::{Axis, Scale, Series};

const MIB: f64 = (1 << 20) as f64;
/// Target for the memory of any process, in MiB: that for a node with a long log.
const MEMORY: f64 = 1024.0;

/// Has a node miss writes in many groups and catch up, with the example `groups` of raft-node.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    /// GiB of commands that the node misses, in all groups together
    #[arg(long, default_value_t = 1.0)]
    gib: f64,
    /// How often everything is measured, one after the other: the medians count
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    repetitions: u32,
    /// Description of the nodes' network, for the report; `cargo xtask bench absence --link` makes one [default: the
    /// loopback device]
    #[arg(long)]
    link: Option<String>,
    #[command(flatten)]
    example: Example,
}

/// Figures of one absence, as the example prints them.
#[derive(Debug, Deserialize)]
pub(super) struct Absence {
    groups: u64,
    /// Bytes of commands.
    missed: f64,
    /// Writes a second by clients.
    rate: u64,
    seconds: f64,
    quiet: Latency,
    catching_up: Latency,
    /// Most bytes of any process: before the node is killed, while it is away, and while it catches up.
    resident: [f64; 3],
}

#[derive(Debug, Deserialize)]
struct Latency {
    p50_us: f64,
    p99_us: f64,
    failures: u64,
    /// Of the time of all processors.
    busy_percent: f64,
    stolen_percent: f64,
}

/// A column of the table: its heading, its name in the file, and the figure. Less is better in all.
type Column = (&'static str, &'static str, fn(&Absence) -> f64);

const SECONDS: Column = ("s to catch up", "seconds", |one| one.seconds);
const QUIET_P99: Column = ("quiet p99 us", "quiet_p99_us", |one| one.quiet.p99_us);
const P99: Column = ("p99 us meanwhile", "p99_us", |one| one.catching_up.p99_us);
const BEFORE: Column = ("MiB before", "resident_mib_before", |one| one.resident[0] / MIB);
const AWAY: Column = ("MiB while away", "resident_mib_away", |one| one.resident[1] / MIB);
const BACK: Column = ("MiB when back", "resident_mib_back", |one| one.resident[2] / MIB);
const COLUMNS: [Column; 8] = [
    SECONDS,
    ("quiet p50 us", "quiet_p50_us", |one| one.quiet.p50_us),
    ("p50 us meanwhile", "p50_us", |one| one.catching_up.p50_us),
    QUIET_P99,
    P99,
    BEFORE,
    AWAY,
    BACK,
];

/// The repetitions with one number of groups.
struct Row<'a> {
    groups: u64,
    all: Vec<&'a Absence>,
}

impl Row<'_> {
    fn values(&self, (.., figure): Column) -> impl Iterator<Item = f64> {
        self.all.iter().map(move |one| figure(one))
    }

    fn median(&self, column: Column) -> f64 {
        Summary::of(self.values(column)).map_or(f64::NAN, |summary| summary.median)
    }
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    ensure!((0.001..=1000.0).contains(&args.gib), "--gib must be at least 0.001 and at most 1000");
    // Three logs, and what their compactions need meanwhile.
    check_room(&args.stage.dir, ((args.gib * 6.0 + 2.0) * GIB) as u64, "take a smaller --gib")?;
    let away = format!("{:.0}", args.gib * 1024.0);
    let defaults = [("--idle", "0"), ("--groups", "1,100,1000"), ("--seconds", "5"), ("--away", away.as_str())];
    let mut runs = Vec::new();
    for number in 1..=args.repetitions {
        runs.push(args.example.run(&args.stage, &defaults).await?.absences);
        eprintln!("absence: {number} of {}", args.repetitions);
    }
    report(args, &runs)
}

fn report(args: &Args, runs: &[Vec<Absence>]) -> Result<Outcome> {
    let row = |at: usize| {
        let all: Vec<&Absence> = runs.iter().filter_map(|run| run.get(at)).collect();
        Some(Row { groups: all.first()?.groups, all })
    };
    let rows: Vec<Row<'_>> = (0..).map_while(row).collect();
    ensure!(!rows.is_empty(), "the example has measured no absence");
    let header: Vec<&str> = ["groups"].into_iter().chain(COLUMNS.map(|(heading, ..)| heading)).collect();
    let mut outcome = Outcome::new("absence", &args.stage.dir, &header);
    args.example.describe(&mut outcome);
    let first = rows[0].all[0];
    outcome.setting("missed GiB", format!("{:.2}", first.missed / GIB));
    outcome.setting("writes a second", first.rate.to_string());
    outcome.setting("repetitions", runs.len().to_string());
    if let Some(link) = &args.link {
        outcome.setting("link", link.clone());
        outcome.variant("link");
    }
    for row in &rows {
        let cells = COLUMNS.map(|column| short(row.median(column)));
        outcome.row([row.groups.to_string()].into_iter().chain(cells).collect());
        for column @ (_, name, _) in COLUMNS {
            outcome.samples(format!("{} groups, {name}", row.groups), Better::Less, row.values(column));
        }
        aim(&mut outcome, row);
    }
    let failures = runs.iter().flatten().map(|one| one.catching_up.failures).sum::<u64>();
    outcome.at_most("writes that failed while the node caught up", "", failures as f64, 0.0);
    outcome.note("medians; latency and memory are those of the process where they are highest");
    charts(&mut outcome, &rows);
    Ok(outcome)
}

fn aim(outcome: &mut Outcome, row: &Row<'_>) {
    let groups = if row.groups == 1 { "1 group".to_owned() } else { format!("{} groups", row.groups) };
    let most = row.values(AWAY).chain(row.values(BACK)).fold(0.0, f64::max);
    outcome.at_most(format!("{groups}: memory of any process"), "MiB", most, MEMORY);
    let what = format!("{groups}: p99 while the node catches up, as a multiple of the quiet one");
    let median = |figure| row.median(("", "", figure));
    outcome.at_most(what, "", row.median(P99) / row.median(QUIET_P99).max(1.0), NOTICED).because(format!(
        "it got {:.0} MB/s; the processors worked for {:.0} % of the time instead of {:.0}, \
         and the host took {:.1} % instead of {:.1}",
        median(|one| one.missed / one.seconds / 1e6),
        median(|one| one.catching_up.busy_percent),
        median(|one| one.quiet.busy_percent),
        median(|one| one.catching_up.stolen_percent),
        median(|one| one.quiet.stolen_percent),
    ));
}

fn charts(outcome: &mut Outcome, rows: &[Row<'_>]) {
    let axis = || Axis::of("groups", rows.iter().map(|row| (row.groups as f64, row.groups.to_string())));
    let lines = |columns: &[(&str, Column)]| -> Vec<Series> {
        let points = |column| rows.iter().map(move |row| (row.groups as f64, row.median(column)));
        columns.iter().enumerate().map(|(color, (name, column))| Series::new(*name, color, points(*column))).collect()
    };
    let memory = lines(&[("before", BEFORE), ("a node is away", AWAY), ("it catches up", BACK)]);
    outcome.chart("memory of a process", axis(), Axis::new("MiB", Scale::Linear), memory);
    let latency = lines(&[("before", QUIET_P99), ("it catches up", P99)]);
    outcome.chart("p99 of writes", axis(), Axis::new("microseconds", Scale::Log), latency);
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::trials::Command;

    fn args(more: &str) -> Args {
        let words = "raft-load absence --program x --dir . --example x".split(' ').chain(more.split_whitespace());
        let crate::Cli::Trial(Command::Absence(args)) = crate::Cli::parse_from(words) else { panic!("it is a trial") };
        args
    }

    fn absence(groups: u64, p99_us: u64, mib: u64) -> Absence {
        let latency = |p99_us: u64| {
            serde_json::json!({"p50_us": 500, "p99_us": p99_us, "failures": 0,
            "busy_percent": p99_us / 100, "stolen_percent": p99_us / 1000})
        };
        let json = serde_json::json!({"groups": groups, "missed": 1 << 29, "rate": 2000, "seconds": 30.0,
            "quiet": latency(1000), "catching_up": latency(p99_us), "resident": [50 << 20, mib << 20, 60 << 20]});
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn latency_is_judged_by_the_median_and_memory_by_the_worst_run() {
        let run = |p99_us, mib| vec![absence(1, 2500, 100), absence(100, p99_us, mib)];
        let outcome = report(&args(""), &[run(9000, 200), run(1500, 1500), run(1200, 300)]).unwrap();
        let json = serde_json::to_value(&outcome).unwrap();
        let found: Vec<_> = json["targets"].as_array().unwrap().iter().map(|goal| goal["found"].as_f64()).collect();
        assert_eq!(found, [100.0, 2.5, 1500.0, 1.5, 0.0].map(Some));
        assert_eq!(json["samples"]["100 groups, resident_mib_away"], serde_json::json!([200.0, 1500.0, 300.0]));
        assert_eq!(json["settings"]["missed GiB"], "0.50");
        let why = json["targets"][1]["why"].as_str().unwrap();
        assert!(
            ["18 MB/s", "25 % of the time instead of 10,", "2.0 % instead of 1.0"]
                .iter()
                .all(|part| why.contains(part)),
            "{why}"
        );
    }

    #[test]
    fn a_run_without_an_absence_is_an_error() {
        assert!(report(&args("-- --away 0"), &[Vec::new()]).is_err());
    }
}
