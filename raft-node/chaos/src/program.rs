//! The command line: builds an arena, runs a schedule or a measurement in it, and shows the report.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Parser;
use raft_core::sim::schedule::Dice;
use tokio::signal::unix::{SignalKind, signal};

use crate::arena::{Arena, Options};
use crate::clients::Shape;
use crate::journal::{self, Journal};
use crate::report::{Aim, Report};
use crate::scenarios::{self, Scenario};
use crate::schedule::Schedule;
use crate::{disk, disk_app, drop_in, full_disks, nemesis, operator, power, shards};

/// Injects faults into a cluster of real processes, and checks that it keeps its guarantees.
#[derive(Debug, Parser)]
struct Args {
    /// Seed of the faults [default: by the clock]
    #[arg(long)]
    seed: Option<u64>,
    /// How long faults go on, in minutes
    #[arg(long, default_value_t = 2.0)]
    minutes: f64,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=7))]
    nodes: u64,
    /// Instead of the schedule: kill -9 this many times, of the leader, of a follower and of all in turn
    #[arg(long, conflicts_with = "scenario")]
    cycles: Option<u64>,
    /// Instead of the schedule: a measurement
    #[arg(long)]
    scenario: Option<Scenario>,
    /// Leave history off, and use only native clients. Cycles and measurements do, but for `all-disks-full`
    #[arg(long)]
    native: bool,
    /// Print the schedule and do nothing
    #[arg(long)]
    plan: bool,
    /// The `raft-node` program [default: beside this one]
    #[arg(long)]
    program: Option<PathBuf>,
    /// Folder for reports, and for logs and data of a run that failed
    #[arg(long, default_value = "target/chaos")]
    out: PathBuf,
    /// Log level of the nodes
    #[arg(long, default_value = "info")]
    log_level: String,
    /// Election timeout of the nodes in milliseconds [default: theirs]; a machine that is busy with other things needs a longer one
    #[arg(long)]
    election_timeout: Option<u64>,
    /// Keep logs and data in any case
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    power: power::Flags,
    /// Instead of everything else: be a node of the scenario `shards`, with these settings
    #[arg(long, hide = true)]
    shards_node: Option<String>,
}

/// The program.
pub(crate) fn main() -> ExitCode {
    let args = Args::parse();
    if args.plan {
        plan(&args);
        return ExitCode::SUCCESS;
    }
    let outcome = if let Some(settings) = &args.power.disk_app_node {
        disk_app::serve(settings).map(|()| true)
    } else if let Some(settings) = &args.shards_node {
        shards::serve(settings).map(|()| true)
    } else {
        disk::enter_namespace();
        run(&args)
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

impl Args {
    fn length(&self) -> Duration {
        Duration::try_from_secs_f64(self.minutes * 60.0).unwrap_or_default()
    }

    /// Whether the nodes serve the etcd API.
    fn etcd(&self) -> bool {
        self.fills_all_disks() || !self.native && self.cycles.is_none() && self.scenario.is_none()
    }

    fn fills_all_disks(&self) -> bool {
        self.scenario == Some(Scenario::AllDisksFull)
    }

    fn is_over_tcp(&self) -> bool {
        self.scenario == Some(Scenario::Tcp)
    }

    /// Name of this run, for its files.
    fn name(&self, seed: u64) -> String {
        match (self.cycles, self.scenario) {
            (Some(cycles), _) => format!("{cycles}-cycles-{seed}"),
            (None, Some(scenario)) => format!("{scenario:?}-{seed}").to_lowercase(),
            (None, None) if self.etcd() => format!("etcd-seed-{seed}"),
            (None, None) => format!("seed-{seed}"),
        }
    }
}

fn plan(args: &Args) {
    let schedule = Schedule::new(args.seed.unwrap_or(0), args.nodes as usize, args.length());
    let faults = schedule.network.iter().chain(&schedule.processes);
    let faults = faults.map(|event| (event.at, format!("{}, for {}", event.fault, journal::human(event.lasts))));
    let deeds = schedule.deeds.iter().map(|next| (next.at, format!("administrator: {}", next.deed)));
    let mut lines: Vec<(Duration, String)> = faults.chain(deeds).collect();
    lines.sort();
    for (at, line) in lines {
        println!("{:>8.3}  {line}", at.as_secs_f64());
    }
}

fn run(args: &Args) -> Result<bool> {
    let clock = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let seed = args.seed.unwrap_or(clock.as_secs());
    fs::create_dir_all(&args.out).with_context(|| format!("cannot create {}", args.out.display()))?;
    let out = args.out.canonicalize()?;
    let dir = out.join(format!("{}-{}", args.name(seed), std::process::id()));
    fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    // The main thread runs the faults and starts the processes: it lives longest.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let outcome = runtime.block_on(async {
        let (mut interrupt, mut terminate, mut hangup) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
        tokio::select! {
            outcome = torment(args, seed, &dir) => outcome.map(Some),
            _ = interrupt.recv() => Ok(None),
            _ = terminate.recv() => Ok(None),
            _ = hangup.recv() => Ok(None),
        }
    });
    match outcome {
        Ok(Some(report)) => {
            let good = report.is_good();
            // Printed first: if a disk is full, the files cannot be written.
            println!("\n{report}\n");
            let stem = out.join(format!("report-{}", args.name(seed)));
            fs::write(stem.with_extension("json"), serde_json::to_string_pretty(&report)?)
                .and_then(|()| fs::write(stem.with_extension("txt"), format!("{report}\n")))
                .with_context(|| format!("cannot write the report of seed {seed} to {}.json", stem.display()))?;
            println!("the report is in {}.json", stem.display());
            tidy(&dir, good && !args.keep)?;
            Ok(good)
        }
        Ok(None) => {
            tidy(&dir, !args.keep)?;
            bail!("interrupted; all processes are gone")
        }
        Err(error) => {
            tidy(&dir, false)?;
            Err(error.context(format!("seed {seed}")))
        }
    }
}

fn tidy(dir: &Path, remove: bool) -> Result<()> {
    if remove {
        return fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()));
    }
    println!("logs and data are kept in {}", dir.display());
    Ok(())
}

/// Optional sections for every node's configuration file.
fn more(args: &Args, seed: u64) -> String {
    let log = format!("[log]\nlevel = \"{}\"\n", args.log_level);
    let timeout = args.election_timeout.map(|millis| format!("election_timeout_ms = {millis}\n"));
    let raft = format!("[raft]\n{}", timeout.unwrap_or_default());
    let snapshot = (args.scenario.is_none() || args.is_over_tcp()).then(|| {
        // So little of the log is kept that a node needs a snapshot after a few seconds of absence.
        let mut dice = Dice::new(seed, 6);
        let (entries, keep) = (dice.between(50, 500), dice.between(10, 100));
        let bytes = dice.between(16 << 10, 256 << 10);
        // In half of the native runs. In the others, the log is kept for such a node.
        let lag = if dice.chance(1, 2) || args.etcd() { "lag_bytes = 0\n" } else { "" };
        format!("[snapshot]\nentries = {entries}\nkeep_entries = {keep}\nkeep_bytes = {bytes}\n{lag}")
    });
    // The text follows the keys of `[node]`.
    let tcp = if args.is_over_tcp() { "tcp = true\n" } else { "" };
    [tcp.to_owned(), log, raft, snapshot.unwrap_or_default()].concat()
}

async fn torment(args: &Args, seed: u64, dir: &Path) -> Result<Report> {
    let journal = Journal::new(dir)?;
    journal.say(&format!("seed {seed}"));
    let program = match &args.program {
        Some(program) => program.clone(),
        None => std::env::current_exe()?.with_file_name("raft-node"),
    };
    if matches!(args.scenario, Some(Scenario::EtcdMembers | Scenario::Operator)) {
        let timeout = args.election_timeout.map_or_default(|millis| format!("--election-timeout {millis}"));
        let flags = format!("--log-level {} {timeout}", args.log_level);
        if args.scenario == Some(Scenario::Operator) {
            return operator::run(
                dir,
                &program.canonicalize()?,
                flags,
                &more(args, seed),
                seed,
                args.length(),
                journal,
            )
            .await;
        }
        return drop_in::run(dir, &program.canonicalize()?, flags, seed, args.length(), journal).await;
    }
    if args.scenario == Some(Scenario::PowerCuts) {
        let options = power::Options {
            flags: args.power.clone(),
            seed,
            nodes: args.nodes,
            length: args.length(),
            program: program.canonicalize().with_context(|| format!("cannot find {}", program.display()))?,
            more: more(args, seed),
            election_timeout_ms: args.election_timeout,
        };
        return power::run(dir, options, journal).await;
    }
    if args.scenario == Some(Scenario::Shards) {
        let options = shards::Options {
            seed,
            length: args.length(),
            program,
            log_level: args.log_level.clone(),
            election_timeout_ms: args.election_timeout,
        };
        return shards::run(dir, options, journal).await;
    }
    let aim = match (args.cycles, args.scenario) {
        (Some(count), _) => Aim::Cycles(count),
        (None, Some(_)) => Aim::Measurement,
        (None, None) => Aim::Schedule(args.length()),
    };
    let options = Options {
        seed,
        nodes: args.nodes,
        // Only the schedule changes the membership.
        spare: matches!(aim, Aim::Schedule(_)),
        etcd: args.etcd(),
        tcp: args.is_over_tcp(),
        disk_bytes: args.fills_all_disks().then_some(full_disks::DISK_BYTES),
        aim,
        dir: dir.to_owned(),
        program,
        more: more(args, seed),
        shape: Shape::default(),
    };
    let mut arena = Arena::start(options, journal).await?;
    let outcome = match (args.cycles, args.scenario) {
        (Some(count), _) => scenarios::cycles(&mut arena, count, seed).await,
        (None, Some(scenario)) => scenario.run(&mut arena, args.length()).await,
        (None, None) => {
            let schedule = Schedule::new(seed, args.nodes as usize, args.length());
            let restored = if args.etcd() { nemesis::force_restore(&arena).await } else { Ok(()) };
            restored.and(nemesis::run(&mut arena, &schedule).await)
        }
    };
    if let Err(error) = outcome {
        // Whatever failed, clients and nodes are checked all the same.
        arena.journal.say(&format!("broken off: {error:#}"));
        arena.notes.violations.push(format!("broken off: {error:#}"));
    }
    Ok(arena.finish().await)
}
