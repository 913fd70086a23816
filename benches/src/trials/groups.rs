//! Many groups in three processes: what an idle one costs, and how load spreads over them. The example `groups` of
//! raft-node measures; this module runs it and reports its figures.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::mpsc;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use super::Stage;
use super::absence::Absence;
use super::onlooker::{self, Taken};
use super::outcome::{Better, Outcome, short};
use crate::figures::Summary;
use crate::leash::Leash;
use crate::plot::{Axis, Scale, Series};

/// Processes of the example.
pub(super) const NODES: usize = 3;
/// Attempts to run the example, which gives up after an election.
const TRIES: u32 = 3;
/// Arguments of the example, unless the command line sets them. There are as many clients as there are groups at most,
/// so that each group has one.
///
/// RocksDB, the default, is measured with all numbers of groups. The journal suits a node with one group, and is only
/// measured with that: it is a single point in the charts.
const DEFAULTS: [(&str, &str); 4] =
    [("--groups", "1,10,100,1000"), ("--clients", "1000"), ("--engine", "rocksdb,journal"), ("--seconds", "2")];

/// Measures idle groups and groups under load with the example `groups` of raft-node, which is the program and the nodes at once.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    /// How often everything is measured, one after the other: the medians count
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    repetitions: u32,
    #[command(flatten)]
    example: Example,
}

/// The example `groups` of raft-node, which measures.
#[derive(Debug, clap::Args)]
pub(super) struct Example {
    /// The program of the example `groups`
    #[arg(long, value_name = "FILE")]
    example: PathBuf,
    /// Arguments for the example
    #[arg(last = true)]
    rest: Vec<String>,
}

/// The figures that the example prints.
#[derive(Debug, Deserialize)]
pub(super) struct Found {
    pub(super) size: usize,
    pub(super) seconds: u64,
    idle: Option<Idle>,
    pub(super) spread: Vec<Spread>,
    #[serde(default)]
    pub(super) absences: Vec<Absence>,
}

/// Groups in which nothing happens; one figure for each process.
#[derive(Debug, Deserialize)]
struct Idle {
    groups: u64,
    awake: bool,
    opened_seconds: f64,
    /// Bytes of memory for a group.
    bytes_each: Vec<f64>,
    /// CPU time for a group, in microseconds a second.
    cpu_each: Vec<f64>,
    messages_per_second: Vec<f64>,
}

/// Figures with the load spread over a number of groups.
#[derive(Debug, Deserialize)]
pub(super) struct Spread {
    /// Storage engine of the logs.
    engine: String,
    groups: u64,
    pub(super) clients: u64,
    pub(super) writes_per_second: f64,
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
    syncs_per_second: f64,
    pub(super) writes_per_sync: f64,
    /// CPU time of all nodes, in percent of one core.
    pub(super) cpu_percent: f64,
    /// Memory and traffic of the nodes, measured from outside.
    #[serde(skip)]
    pub(super) taken: Option<Taken>,
}

impl Found {
    /// The median of each figure over some runs with the same arguments, without their absences.
    pub(super) fn median(runs: &[Found]) -> Found {
        let (size, seconds) = runs.first().map_or((0, 0), |run| (run.size, run.seconds));
        let spread = |at| Spread::median(&runs.iter().filter_map(|run| run.spread.get(at)).collect::<Vec<_>>());
        let idle = Idle::median(&runs.iter().filter_map(|run| run.idle.as_ref()).collect::<Vec<_>>());
        Found { size, seconds, idle, spread: (0..).map_while(spread).collect(), absences: Vec::new() }
    }

    /// Adds memory and traffic of each measurement. The idle groups were the first, if there were any, and get none.
    fn add(&mut self, taken: &[Taken]) {
        let loaded = taken.get(usize::from(self.idle.is_some())..).unwrap_or_default();
        if loaded.len() == self.spread.len() {
            self.spread.iter_mut().zip(loaded).for_each(|(one, taken)| one.taken = Some(*taken));
        }
    }
}

impl Idle {
    /// `None` when there are none.
    fn median(all: &[&Idle]) -> Option<Idle> {
        let first = all.first()?;
        let each = |figure: fn(&Idle) -> &[f64]| -> Vec<f64> {
            let of = |process: usize| Summary::of(all.iter().filter_map(|one| figure(one).get(process).copied()));
            (0..).map_while(of).map(|summary| summary.median).collect()
        };
        Some(Idle {
            groups: first.groups,
            awake: first.awake,
            opened_seconds: Summary::of(all.iter().map(|one| one.opened_seconds))?.median,
            bytes_each: each(|one| &one.bytes_each),
            cpu_each: each(|one| &one.cpu_each),
            messages_per_second: each(|one| &one.messages_per_second),
        })
    }
}

impl Spread {
    /// `None` when there are none.
    fn median(all: &[&Spread]) -> Option<Spread> {
        let median = |figure: fn(&Spread) -> f64| Some(Summary::of(all.iter().map(|one| figure(one)))?.median);
        let taken: Option<Vec<Taken>> = all.iter().map(|one| one.taken).collect();
        let taken = |figure: fn(&Taken) -> f64| Some(Summary::of(taken.as_ref()?.iter().map(figure))?.median);
        let taken = taken(|one| one.resident).zip(taken(|one| one.bytes_per_second));
        Some(Spread {
            engine: all.first()?.engine.clone(),
            groups: all.first()?.groups,
            clients: all.first()?.clients,
            writes_per_second: median(|one| one.writes_per_second)?,
            p50_us: median(|one| one.p50_us)?,
            p99_us: median(|one| one.p99_us)?,
            syncs_per_second: median(|one| one.syncs_per_second)?,
            writes_per_sync: median(|one| one.writes_per_sync)?,
            cpu_percent: median(|one| one.cpu_percent)?,
            taken: taken.map(|(resident, bytes_per_second)| Taken { resident, bytes_per_second }),
        })
    }

    /// Bytes between nodes for a write.
    pub(super) fn wire(&self) -> Option<f64> {
        Some(self.taken?.bytes_per_second / self.writes_per_second.max(1.0))
    }

    /// CPU time of all nodes for a write, in microseconds.
    pub(super) fn cpu_us(&self) -> f64 {
        self.cpu_percent * 1e4 / self.writes_per_second.max(1.0)
    }
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    let mut runs = Vec::new();
    for number in 1..=args.repetitions {
        runs.push(args.example.run(&args.stage, &DEFAULTS).await?);
        eprintln!("groups: {number} of {}", args.repetitions);
    }
    Ok(report(args, &runs))
}

/// Adds all figures of one measurement for the file, with the values of every run. `at` is its index in each run.
pub(super) fn samples(outcome: &mut Outcome, name: &str, runs: &[Found], at: usize) {
    let mut add = |what: &str, better, figure: fn(&Spread) -> Option<f64>| {
        let values = runs.iter().filter_map(|run| figure(run.spread.get(at)?));
        outcome.samples(format!("{name}, {what}"), better, values);
    };
    add("writes_per_second", Better::More, |one| Some(one.writes_per_second));
    add("p50_us", Better::Less, |one| Some(one.p50_us));
    add("p99_us", Better::Less, |one| Some(one.p99_us));
    add("writes_per_sync", Better::More, |one| Some(one.writes_per_sync));
    add("cpu_us_per_write", Better::Less, |one| Some(one.cpu_us()));
    add("sent_bytes_per_write", Better::Less, Spread::wire);
    add("resident_bytes", Better::Less, |one| Some(one.taken?.resident));
}

impl Example {
    /// Adds the settings that its figures do not show.
    pub(super) fn describe(&self, outcome: &mut Outcome) {
        if self.rest.iter().any(|word| word == "--not-prompt") {
            outcome.setting("state machines", "not prompt");
            outcome.variant("not-prompt");
        }
    }

    /// Runs the example with these arguments, unless its own say otherwise.
    ///
    /// It gives up when a leader was elected meanwhile, and is then run again, at most [`TRIES`] times in all.
    pub(super) async fn run(&self, stage: &Stage, defaults: &[(&str, &str)]) -> Result<Found> {
        for left in (1..TRIES).rev() {
            match self.once(stage, defaults).await {
                Err(error) => eprintln!("{error:#}; again, {left} more at most"),
                found => return found,
            }
        }
        self.once(stage, defaults).await
    }

    async fn once(&self, stage: &Stage, defaults: &[(&str, &str)]) -> Result<Found> {
        std::fs::create_dir_all(&stage.dir)?;
        let dir = stage.dir.canonicalize()?;
        let mut command = Leash::find().command(&self.example);
        // The example's nodes keep their data there.
        command.env("TMPDIR", &dir).arg("--json").args(arguments(defaults, &self.rest));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit());
        let child = command.spawn().with_context(|| format!("cannot start {}", self.example.display()))?;
        let (id, (stop, stopped)) = (child.id(), mpsc::channel());
        let mut running = Running(child);
        let mut output = running.0.stdout.take().context("it has no output")?;
        let looks = tokio::task::spawn_blocking(move || onlooker::watch(id, NODES, &stopped));
        let read = move || {
            let mut text = Vec::new();
            output.read_to_end(&mut text).map(|_| text)
        };
        let text = tokio::task::spawn_blocking(read).await??;
        drop(stop);
        let (status, looks) = (running.0.wait()?, looks.await?);
        ensure!(status.success(), "{} failed ({status})", self.example.display());
        let mut found: Found = serde_json::from_slice(&text).context("its figures make no sense")?;
        found.add(&onlooker::taken(&looks, found.seconds as f64));
        Ok(found)
    }
}

/// The process of the example. It is killed when this is dropped, and its nodes end when they hear nothing more from
/// it.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Usually it has ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn arguments<'a>(defaults: &[(&'a str, &'a str)], given: &'a [String]) -> Vec<&'a str> {
    let is_given = |flag: &str| given.iter().any(|word| word.split('=').next() == Some(flag));
    let defaults = defaults.iter().filter(|(flag, _)| !is_given(flag)).flat_map(|&(flag, value)| [flag, value]);
    defaults.chain(given.iter().map(String::as_str)).collect()
}

fn report(args: &Args, runs: &[Found]) -> Outcome {
    let header = [
        "groups",
        "engine",
        "clients",
        "writes/s",
        "p50 us",
        "p99 us",
        "syncs/s, all nodes",
        "writes a sync",
        "CPU %, all nodes",
    ];
    let found = &Found::median(runs);
    let mut outcome = Outcome::new("groups", &args.stage.dir, &header);
    args.example.describe(&mut outcome);
    outcome.setting("bytes of a command", found.size.to_string());
    outcome.setting("seconds", format!("median of {} x {}", runs.len(), found.seconds));
    for (at, one) in found.spread.iter().enumerate() {
        let Spread { engine, groups, clients, writes_per_second, .. } = one;
        let mut row = vec![groups.to_string(), engine.clone(), clients.to_string(), format!("{writes_per_second:.0}")];
        row.extend([one.p50_us, one.p99_us, one.syncs_per_second, one.writes_per_sync, one.cpu_percent].map(short));
        outcome.row(row);
        samples(&mut outcome, &format!("{groups} groups, {engine}"), runs, at);
    }
    if let Some(idle) = &found.idle {
        about_idle(&mut outcome, idle, runs);
    }
    outcome.note("engine: what keeps the logs; by default RocksDB");
    outcome.note("clients run in the processes of the nodes: no client network, so these rates do not compare with those of the other tables");
    charts(&mut outcome, &found.spread);
    outcome
}

fn about_idle(outcome: &mut Outcome, idle: &Idle, runs: &[Found]) {
    let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len().max(1) as f64;
    outcome.note(format!(
        "{} idle groups{}, opened and led after {:.1} s; for each of them a process has {:.1} KiB of memory and {:.2} us of CPU time a second; \
         a process sends {:.1} messages a second for all of them",
        idle.groups,
        if idle.awake { ", kept awake" } else { "" },
        idle.opened_seconds,
        mean(&idle.bytes_each) / 1024.0,
        mean(&idle.cpu_each),
        mean(&idle.messages_per_second),
    ));
    let mut add = |name: &str, figure: fn(&Idle) -> &[f64]| {
        outcome.samples(name, Better::Less, runs.iter().filter_map(|run| run.idle.as_ref()).flat_map(figure).copied());
    };
    add("idle_bytes_each", |one| &one.bytes_each);
    add("idle_cpu_us_per_second_each", |one| &one.cpu_each);
    add("idle_messages_per_second", |one| &one.messages_per_second);
}

/// One line for each engine.
fn charts(outcome: &mut Outcome, spread: &[Spread]) {
    let engines: BTreeSet<&str> = spread.iter().map(|one| one.engine.as_str()).collect();
    let lines = |what: &str, figure: fn(&Spread) -> f64| -> Vec<Series> {
        let line = |(color, engine): (usize, &&str)| {
            let own = spread.iter().filter(|one| one.engine == **engine);
            Series::new(format!("{engine}{what}"), color, own.map(|one| (one.groups as f64, figure(one))))
        };
        engines.iter().rev().enumerate().map(line).collect()
    };
    let axis = || Axis::of("groups", spread.iter().map(|one| (one.groups as f64, one.groups.to_string())));
    let linear = |label: &str| Axis::new(label, Scale::Linear);
    outcome.chart(
        "the same clients, spread over groups",
        axis(),
        linear("writes a second"),
        lines("", |one| one.writes_per_second),
    );
    let p99 = lines(", p99", |one| one.p99_us).into_iter().map(|line| Series { dashed: true, ..line });
    let both = lines(", p50", |one| one.p50_us).into_iter().chain(p99).collect();
    outcome.chart("latency", axis(), Axis::new("microseconds", Scale::Log), both);
    outcome.chart(
        "one log for all groups",
        axis(),
        linear("writes for each sync"),
        lines("", |one| one.writes_per_sync),
    );
    outcome.chart("CPU time of all nodes", axis(), linear("microseconds a write"), lines("", Spread::cpu_us));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_replaces_the_defaults() {
        let given = ["--groups=5", "--seconds", "3"].map(str::to_owned);
        let expected = ["--clients", "1000", "--engine", "rocksdb,journal", "--groups=5", "--seconds", "3"];
        assert_eq!(arguments(&DEFAULTS, &given), expected);
        assert_eq!(arguments(&DEFAULTS, &[]).len(), 8);
    }

    #[test]
    fn one_bad_run_of_three_does_not_count() {
        let run = |rates: [f64; 2], bytes: Option<f64>| {
            let spread = rates.into_iter().zip([1, 16]).map(|(writes_per_second, clients)| Spread {
                engine: "journal".to_owned(),
                groups: 1,
                clients,
                writes_per_second,
                p50_us: 1e6 / writes_per_second,
                p99_us: 0.0,
                syncs_per_second: 0.0,
                writes_per_sync: 1.0,
                cpu_percent: 100.0,
                taken: bytes.map(|bytes_per_second| Taken { resident: 1.0, bytes_per_second }),
            });
            Found { size: 256, seconds: 5, idle: None, spread: spread.collect(), absences: Vec::new() }
        };
        let runs = [run([5000.0, 90.0], Some(3.0)), run([10.0, 50.0], Some(1.0)), run([4000.0, 70.0], Some(2.0))];
        let median = Found::median(&runs);
        let found: Vec<_> = median.spread.iter().map(|one| (one.clients, one.writes_per_second, one.p50_us)).collect();
        assert_eq!(found, [(1, 4000.0, 250.0), (16, 70.0, 1e6 / 70.0)]);
        assert_eq!(median.spread[0].taken.map(|taken| taken.bytes_per_second), Some(2.0));
        let partly = [run([1.0, 1.0], Some(3.0)), run([1.0, 1.0], None)];
        assert!(Found::median(&partly).spread[0].taken.is_none(), "not known of all");
        assert!(Found::median(&[]).spread.is_empty());
    }

    #[test]
    fn what_the_example_prints_is_understood() {
        let json = r#"{"size": 256, "seconds": 3,
            "idle": {"groups": 10, "awake": false, "opened_seconds": 1.5, "bytes_each": [2048.0, 1024.0], "cpu_each": [0.1, 0.3], "messages_per_second": [1.0, 0.0]},
            "spread": [{"engine": "rocksdb", "groups": 1, "clients": 300, "writes_per_second": 5e4, "p50_us": 900, "p99_us": 4000, "syncs_per_second": 3000,
                "writes_per_sync": 50, "cpu_percent": 150}]}"#;
        let run = |json: &str| -> Found { serde_json::from_str(json).unwrap() };
        // With idle groups there is one measurement more. Memory and traffic of all of them were once lost for that.
        let mut found = run(json);
        found.add(&[1.0, 2.0].map(|resident| Taken { resident, bytes_per_second: 0.0 }));
        assert_eq!(found.spread[0].taken.map(|taken| taken.resident), Some(2.0));
        // Of three the one in the middle counts, and all are in the file.
        let more = json.replace("2048.0, 1024.0", "4096.0, 9999.0").replace("5e4", "9e4");
        let less = json.replace("2048.0, 1024.0", "0.0, 0.0").replace("5e4", "1e4").replace(": 900", ": 800");
        let runs = [run(&more), run(&less), run(json)];
        let stage = Stage::nowhere();
        let example = Example { example: "x".into(), rest: Vec::new() };
        let outcome = report(&Args { stage, repetitions: 3, example }, &runs);
        let text = outcome.render();
        assert!(text.contains("| 1      | rocksdb |     300 |    50000 |    900 |"), "{text}");
        assert!(text.contains("has 1.5 KiB of memory and 0.20 us"), "{text}");
        let json = serde_json::to_value(&outcome).unwrap();
        assert_eq!(json["samples"]["1 groups, rocksdb, p50_us"], serde_json::json!([900.0, 800.0, 900.0]));
        assert_eq!(json["samples"]["idle_bytes_each"].as_array().unwrap().len(), 6);
        assert_eq!(json["charts"][0]["series"][0]["name"], "rocksdb");
    }
}
