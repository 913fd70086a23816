//! What many groups in one node cost: three processes with up to a thousand groups. The load generator runs this
//! program, and reads its figures as JSON.
//!
//! ```text
//! cargo xtask bench groups
//! cargo xtask bench groups --repetitions 1 -- --idle 200   # a short one
//! cargo xtask bench groups -- --awake --groups 1           # what idle groups would cost if they did not sleep
//! cargo xtask bench groups -- --not-prompt                 # state machines that may not work on the loop's thread
//! cargo xtask bench groups -- --idle 0 --groups 1 --shards 0,10,100   # typed shards beside one `Replica`
//! cargo xtask bench groups -- --busy 32                    # only quiet shards beside a busy one
//! ```
//!
//! First all groups are idle: memory, CPU time and messages of a process, for each group. Then the same number of clients writes to 1, 10, 100 or more groups, whose leaders
//! are spread over the processes; each client runs in the process that leads its group.
//!
//! The same follows for a typed application: idle shards and their restart, and then one `Replica` and `Shards` under load. Those clients are spread evenly over the
//! processes, so two thirds of the commands are forwarded.
//!
//! This process starts the others (the same program with `--node`) and talks to them over their standard input and output, a line each way.
#![forbid(unsafe_code)]

mod cluster;
mod counter;
mod load;
mod member;
mod threads;
mod typed;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use clap::Parser;
use raft_node::config::EngineName;
use serde::Serialize;

use cluster::{Cluster, Figures, Layer, Loaded, NODES};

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
    /// Idle typed shards. By default as many as idle groups
    #[arg(long)]
    idle_shards: Option<u32>,
    /// Typed shards over which the load is spread, one measurement each. 0 stands for one `Replica`
    #[arg(long, value_delimiter = ',', default_value = "0,100")]
    shards: Vec<u32>,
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
    /// Measure only quiet shards beside a busy one with so many writers, one measurement each
    #[arg(long, value_delimiter = ',')]
    busy: Vec<u64>,
    /// Bytes of a command in the busy shard
    #[arg(long, default_value_t = 1_000_000)]
    busy_size: usize,
    /// Length of each measurement
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Run as this node, for the process that started it
    #[arg(long, hide = true)]
    node: Option<u64>,
    /// The node runs so many typed shards
    #[arg(long, hide = true)]
    typed_node: Option<u32>,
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
        return match args.typed_node {
            Some(shards) => typed::run(node, dir, engine, shards),
            None => member::run(node, dir, engine),
        };
    }
    let rows = if args.busy.is_empty() {
        all_rows(&args, engine)?
    } else {
        args.busy.iter().map(|writers| busy_shard(&args, engine, *writers)).collect::<Result<_>>()?
    };
    println!("{}", serde_json::to_string(&rows)?);
    Ok(())
}

/// Measures idle groups and groups under load, and then the same for typed shards.
fn all_rows(args: &Args, engine: EngineName) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    if args.idle > 0 {
        rows.push(idle(args, engine)?);
    }
    for groups in args.groups.iter().map(|groups| *groups.max(&1)) {
        for &clients in &args.clients {
            for engine in args.engines(groups) {
                rows.push(spread(args, engine, groups, clients)?);
            }
        }
    }
    let idle = args.idle_shards.unwrap_or(args.idle.try_into()?);
    if idle > 0 {
        rows.push(idle_shards(args, engine, idle)?);
    }
    for &shards in &args.shards {
        for &clients in &args.clients {
            rows.extend(typed_load(args, engine, shards, clients)?);
        }
    }
    Ok(rows)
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
    let mut cluster = Cluster::start(engine, Layer::Bytes { prompt: !args.not_prompt })?;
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
    let mut cluster = Cluster::start(engine, Layer::Bytes { prompt: !args.not_prompt })?;
    cluster.open(1..=groups, false)?;
    cluster.spread_leaders(1..=groups)?;
    let each = (clients / groups).max(1);
    cluster.load(each, args.size, 1).context("warm-up")?;
    let before = cluster.figures()?;
    let loaded = cluster.load(each, args.size, args.seconds)?;
    let after = cluster.figures()?;
    cluster.stop()?;
    let labels = load_labels(groups.to_string(), engine, each * groups);
    Ok(Row { labels, figures: load_figures(args, &loaded, &before, &after) })
}

/// Measures typed shards while they are idle, and then their restart.
fn idle_shards(args: &Args, engine: EngineName, shards: u32) -> Result<Row> {
    /// Shorter times are too coarse for a process that hardly runs.
    const LEAST_TIME: Duration = Duration::from_secs(5);
    let time = Duration::from_secs(args.seconds).max(LEAST_TIME);
    let mut cluster = Cluster::start(engine, Layer::Typed { shards })?;
    let start = Instant::now();
    cluster.create()?;
    let created = start.elapsed();
    // The work that follows the elections is not measured.
    std::thread::sleep(LEAST_TIME);
    let before = cluster.figures()?;
    std::thread::sleep(time);
    let after = cluster.figures()?;
    let restarted = cluster.restart()?;
    cluster.stop()?;
    let cpu = before.iter().zip(&after).map(|(before, after)| after.cpu.saturating_sub(before.cpu)).max();
    let figures = vec![
        ("s to create", created.as_secs_f64()),
        ("RSS MiB of the largest node", mib(after.iter().map(|one| one.resident).max().unwrap_or(0))),
        ("% of a core at the busiest node", 100.0 * cpu.unwrap_or_default().div_duration_f64(time)),
        ("messages a second in all", growth(&before, &after, |one| one.frames as f64) / time.as_secs_f64()),
        ("s to serve after a kill of all nodes", restarted.as_secs_f64()),
    ];
    Ok(Row { labels: vec![("idle shards", shards.to_string())], figures })
}

/// Measures the clients' load on typed shards, or on one `Replica`. The first row has the processor time of each kind of
/// thread, at the node where that is highest.
fn typed_load(args: &Args, engine: EngineName, shards: u32, clients: u64) -> Result<[Row; 2]> {
    let mut cluster = Cluster::start(engine, Layer::Typed { shards })?;
    cluster.create()?;
    cluster.load(clients, args.size, 1).context("warm-up")?;
    let (before, threads_before) = (cluster.figures()?, cluster.thread_times()?);
    let loaded = cluster.load(clients, args.size, args.seconds)?;
    let (after, threads_after) = (cluster.figures()?, cluster.thread_times()?);
    cluster.stop()?;
    let what = if shards == 0 { "one Replica".to_owned() } else { format!("{shards} shards") };
    let of_kind = |(kind, (title, _)): (usize, (&'static str, &str))| {
        let nodes = threads_before.iter().zip(&threads_after);
        let millis = nodes.map(|(before, after)| after[kind].saturating_sub(before[kind])).max().unwrap_or(0);
        (title, millis as f64 / 10.0 / args.seconds as f64)
    };
    let threads = Row {
        labels: vec![("% of a core at the busiest node, with", what.clone()), ("clients", clients.to_string())],
        figures: threads::KINDS.into_iter().enumerate().map(of_kind).collect(),
    };
    Ok([
        threads,
        Row { labels: load_labels(what, engine, clients), figures: load_figures(args, &loaded, &before, &after) },
    ])
}

/// Measures the latency of quiet shards beside one with so many `writers` of large commands. The writers are spread over the
/// nodes, and each node has a client for each quiet shard.
fn busy_shard(args: &Args, engine: EngineName, writers: u64) -> Result<Row> {
    /// Each node leads two of them.
    const QUIET_SHARDS: u32 = 6;
    let mut cluster = Cluster::start(engine, Layer::Typed { shards: 1 + QUIET_SHARDS })?;
    cluster.create()?;
    cluster.busy(writers, args.busy_size, args.size, 1).context("warm-up")?;
    let [busy, quiet] = cluster.busy(writers, args.busy_size, args.size, args.seconds)?;
    cluster.stop()?;
    let figures = vec![
        ("busy writes/s", busy.writes as f64 / args.seconds as f64),
        ("busy p50 us", busy.median as f64),
        ("busy p99 us", busy.slowest as f64),
        ("quiet p50 us", quiet.median as f64),
        ("quiet p99 us", quiet.slowest as f64),
        ("busy p99 / quiet p99", busy.slowest as f64 / quiet.slowest.max(1) as f64),
    ];
    let labels = vec![("writers in the busy shard", writers.to_string()), ("engine", name(engine).to_owned())];
    Ok(Row { labels, figures })
}

fn load_labels(groups: String, engine: EngineName, clients: u64) -> Vec<(&'static str, String)> {
    vec![("groups", groups), ("engine", name(engine).to_owned()), ("clients", clients.to_string())]
}

fn load_figures(args: &Args, loaded: &Loaded, before: &[Figures], after: &[Figures]) -> Vec<(&'static str, f64)> {
    let writes = loaded.writes.max(1) as f64;
    vec![
        ("writes/s", loaded.writes as f64 / args.seconds as f64),
        ("p50 us", loaded.median as f64),
        ("p99 us", loaded.slowest as f64),
        ("fsyncs/op", growth(before, after, |one| one.syncs as f64) / writes),
        ("CPU us/op", growth(before, after, |one| one.cpu.as_secs_f64()) * 1e6 / writes),
        ("RSS MiB", mib(after.iter().map(|one| one.resident).sum())),
    ]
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
