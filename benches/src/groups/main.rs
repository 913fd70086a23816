//! What many groups in one node cost: three processes with up to a thousand groups. The load generator runs this
//! program, and reads its figures as JSON.
//!
//! ```text
//! cargo xtask bench groups
//! cargo xtask bench groups --repetitions 1 -- --idle 200   # a short one
//! cargo xtask bench groups -- --awake --groups 1           # what idle groups would cost if they did not sleep
//! cargo xtask bench groups -- --not-prompt                 # state machines that may not work on the loop's thread
//! ```
//!
//! First all groups are idle: memory, CPU time and messages of a process, for each group. Then the same number of clients writes to 1, 10, 100 or more groups, whose leaders
//! are spread over the processes; each client runs in the process that leads its group.
//!
//! This process starts the others (the same program with `--node`) and talks to them over their standard input and output, a line each way.
#![forbid(unsafe_code)]

mod cluster;
mod counter;
mod load;
mod member;

use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Parser;
use raft_node::config::EngineName;
use serde::Serialize;

use cluster::{Cluster, Figures, NODES};

/// Measures many groups in three processes.
#[derive(Parser)]
struct Args {
    /// Idle groups
    #[arg(long, default_value_t = 1000)]
    idle: u64,
    /// Idle groups do not go to sleep
    #[arg(long)]
    awake: bool,
    /// The state machines work on the applier's thread, as those do that may wait for a disk
    #[arg(long)]
    not_prompt: bool,
    /// Groups over which the load is spread, one measurement each
    #[arg(long, value_delimiter = ',', default_value = "1,10,100")]
    groups: Vec<u64>,
    /// Clients, one measurement each: rounded to a multiple of the groups
    #[arg(long, value_delimiter = ',', default_value = "300")]
    clients: Vec<u64>,
    /// Storage engine for the logs, one measurement each. Of several, the journal is measured with a single group only:
    /// it is not made for many
    #[arg(long, value_enum, value_delimiter = ',', default_value = "rocksdb")]
    engine: Vec<EngineName>,
    /// Bytes of a command
    #[arg(long, default_value_t = 256)]
    size: usize,
    /// Length of each measurement
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Run as this node, for the process that started it
    #[arg(long, hide = true)]
    node: Option<u64>,
    /// Where everything is, for a node
    #[arg(long, hide = true)]
    dir: Option<std::path::PathBuf>,
}

impl Args {
    /// The engines to measure with this many groups.
    fn engines(&self, groups: u64) -> impl Iterator<Item = EngineName> {
        let is_only = self.engine.len() == 1;
        self.engine.iter().copied().filter(move |engine| is_only || groups == 1 || *engine != EngineName::Journal)
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    let engine = *args.engine.first().context("no engine is named")?;
    if let (Some(node), Some(dir)) = (args.node, &args.dir) {
        return member::run(node, dir, engine);
    }
    let mut rows = Vec::new();
    if args.idle > 0 {
        rows.push(idle(&args, engine)?);
    }
    for groups in args.groups.iter().map(|groups| *groups.max(&1)) {
        for &clients in &args.clients {
            for engine in args.engines(groups) {
                rows.push(spread(&args, engine, groups, clients)?);
            }
        }
    }
    println!("{}", serde_json::to_string(&rows)?);
    Ok(())
}

/// One measurement: what it is of, and its figures, each with the title of its column.
#[derive(Serialize)]
struct Row {
    labels: Vec<(&'static str, String)>,
    figures: Vec<(&'static str, f64)>,
}

/// By how much a figure has grown, in all processes together.
fn growth(before: &[Figures], after: &[Figures], figure: fn(&Figures) -> f64) -> f64 {
    after.iter().map(figure).sum::<f64>() - before.iter().map(figure).sum::<f64>()
}

/// Measures a cluster whose groups are idle.
fn idle(args: &Args, engine: EngineName) -> Result<Row> {
    let seconds = Duration::from_secs(args.seconds);
    let mut cluster = Cluster::start(engine, !args.not_prompt)?;
    let none = cluster.figures()?;
    let took = cluster.open(1..=args.idle, args.awake)?;
    // The work that follows the elections is not measured.
    std::thread::sleep(seconds.min(Duration::from_secs(5)));
    let before = cluster.figures()?;
    std::thread::sleep(seconds);
    let after = cluster.figures()?;
    cluster.stop()?;
    let (groups, seconds) = ((args.idle * NODES) as f64, seconds.as_secs_f64());
    let figures = vec![
        ("s to open and elect", took.as_secs_f64()),
        ("KiB for each in a process", growth(&none, &after, |one| one.resident as f64) / groups / 1024.0),
        ("CPU us a second for each", growth(&before, &after, |one| one.cpu.as_secs_f64()) * 1e6 / groups / seconds),
        ("messages a second in all", growth(&before, &after, |one| one.frames as f64) / seconds),
    ];
    Ok(Row { labels: vec![("idle groups", args.idle.to_string())], figures })
}

/// Measures the clients' load, spread over this many groups.
fn spread(args: &Args, engine: EngineName, groups: u64, clients: u64) -> Result<Row> {
    let mut cluster = Cluster::start(engine, !args.not_prompt)?;
    cluster.open(1..=groups, false)?;
    cluster.spread_leaders(1..=groups)?;
    let each = (clients / groups).max(1);
    cluster.load(each, args.size, 1).context("warm-up")?;
    let before = cluster.figures()?;
    let loaded = cluster.load(each, args.size, args.seconds)?;
    let after = cluster.figures()?;
    cluster.stop()?;
    let writes = loaded.writes.max(1) as f64;
    let labels = vec![
        ("groups", groups.to_string()),
        ("engine", name(engine).to_owned()),
        ("clients", (each * groups).to_string()),
    ];
    let figures = vec![
        ("writes/s", loaded.writes as f64 / args.seconds as f64),
        ("p50 us", loaded.median as f64),
        ("p99 us", loaded.slowest as f64),
        ("fsyncs/op", growth(&before, &after, |one| one.syncs as f64) / writes),
        ("CPU us/op", growth(&before, &after, |one| one.cpu.as_secs_f64()) * 1e6 / writes),
        ("RSS MiB", mib(after.iter().map(|one| one.resident).sum())),
    ];
    Ok(Row { labels, figures })
}

/// The engine's name on the command line.
fn name(engine: EngineName) -> &'static str {
    match engine {
        EngineName::RocksDb => "rocksdb",
        EngineName::Journal => "journal",
    }
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
