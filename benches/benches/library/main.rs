//! Our library beside openraft, as programs embed them: three nodes in one process, logs in memory, messages handed over in memory, and clients that await one write
//! after another.
//!
//! This is the shape of openraft's own benchmark of a cluster: no disk, no network, no encoding. Both get the same: 256 bytes made anew for each write, the
//! same state machine, the same runtime threads for the clients, the same timeouts, logs compacted at the same lengths. All nodes are tasks on the runtime of the clients.
//! What differs is how they are built: openraft's nodes share the entries in memory; ours copy each payload once, into
//! the record with a checksum that would go to a disk and over a network.
//!
//! Repetitions alternate, in an order that changes from round to round, and ratios are those of pairs made one right after the other.
#![forbid(unsafe_code)]

mod load;
mod ours;
mod report;
mod sum;
mod theirs;

#[allow(dead_code, unused_imports, reason = "the load generator needs and tests all of it")]
#[path = "../../src/machine.rs"]
mod machine;
#[allow(dead_code, unused_imports, reason = "the load generator needs and tests all of it")]
#[path = "../../src/ratio.rs"]
mod ratio;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;

use crate::load::{Cluster, Measured, Times};
use crate::report::Row;

/// Bytes of a command.
const PAYLOAD: usize = 256;
/// Nodes of each cluster.
const NODES: u64 = 3;
/// Election timeout. Long, so that a leader whose heartbeats are late under load is not taken for dead.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
const HEARTBEAT: Duration = Duration::from_millis(100);
/// Entries after which a log is compacted, and (`KEEP`) those that remain in it.
const COMPACT_AFTER: u64 = 20_000;
const KEEP: u64 = 10_000;
/// Attempts at a repetition before the benchmark gives up. With `--only` there is a single one, since a profiler may be
/// attached.
const TRIES: usize = 3;

/// Measures our library in turn with openraft.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,256,1024", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    clients: Vec<u32>,
    /// Seconds that each repetition measures
    #[arg(long, default_value_t = 0.6)]
    seconds: f64,
    /// Seconds of load before each measurement
    #[arg(long, default_value_t = 0.2)]
    warm_up: f64,
    /// Repetitions with each number of clients. Many short ones: a virtual machine may change its speed between the two of a
    /// pair
    #[arg(long, default_value_t = 21, value_parser = clap::value_parser!(u32).range(1..=1000))]
    repetitions: u32,
    /// Threads of the runtime that the clients share with openraft's nodes [default: one for each core]
    #[arg(long)]
    workers: Option<usize>,
    /// Most entries that openraft sends in one message (its own default is 300). Ours sends up to 256 KiB at once
    #[arg(long, default_value_t = 1024)]
    openraft_entries: u64,
    /// Measure only this library, for example to profile it with perf
    #[arg(long, value_enum)]
    only: Option<Side>,
    /// Ignored: cargo passes it to every benchmark
    #[arg(long, hide = true)]
    bench: bool,
}

/// Library under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Side {
    Ours,
    Openraft,
}

fn main() -> Result<()> {
    let args = Args::parse();
    ensure!(
        args.seconds > 0.0 && args.warm_up >= 0.0 && args.seconds + args.warm_up < 3600.0,
        "less than an hour each"
    );
    let started = machine::now();
    let workers = args.workers.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .enable_all()
        .thread_name("clients")
        .build()
        .context("no runtime")?;
    let rows = runtime.block_on(measure(&args))?;
    runtime.shutdown_timeout(Duration::from_secs(1));
    report::show(&args, &started, workers, &rows)
}

async fn measure(args: &Args) -> Result<Vec<Row>> {
    let (mut ours, mut theirs) = (None, None);
    if args.only != Some(Side::Openraft) {
        ours = Some(ours::start().await.context("our nodes do not start")?);
    }
    if args.only != Some(Side::Ours) {
        theirs = Some(theirs::start(args.openraft_entries).await.context("openraft's nodes do not start")?);
    }
    let times =
        Times { warm_up: Duration::from_secs_f64(args.warm_up), measured: Duration::from_secs_f64(args.seconds) };
    let tries = if args.only.is_some() { 1 } else { TRIES };
    let mut rows: Vec<Row> = args.clients.iter().map(|&clients| Row::new(clients)).collect();
    for round in 0..args.repetitions {
        for row in &mut rows {
            for ours_now in [round % 2 == 0, round % 2 != 0] {
                let clients = row.clients;
                if let Some(ours) = ours.as_ref().filter(|_| ours_now) {
                    row.ours.push(repetition(ours, clients, &times, tries).await?);
                }
                if let Some(theirs) = theirs.as_ref().filter(|_| !ours_now) {
                    row.theirs.push(repetition(theirs, clients, &times, tries).await?);
                }
            }
            eprintln!("library: round {} of {}, {row}", round + 1, args.repetitions);
        }
    }
    if let Some(ours) = ours {
        finish(ours).await?;
    }
    if let Some(theirs) = theirs {
        finish(theirs).await?;
    }
    Ok(rows)
}

/// Makes one repetition. It is made again if it fails, or if there was an election meanwhile.
async fn repetition<C: Cluster>(cluster: &C, clients: u32, times: &Times, tries: usize) -> Result<Measured> {
    for _ in 0..tries {
        let term = cluster.term().await?;
        match load::run(cluster.client().await?, clients, times).await {
            Ok(measured) if cluster.term().await? == term => return Ok(measured),
            Ok(_) => eprintln!("library: {}: there was an election; again", C::NAME),
            Err(error) => eprintln!("library: {}: {error:#}; again", C::NAME),
        }
    }
    anyhow::bail!("{}: {tries} repetitions in a row were of no use", C::NAME)
}

/// Stops a cluster, and fails unless all nodes have the same state and every acknowledged write: otherwise its figures
/// would mean nothing.
async fn finish<C: Cluster>(cluster: C) -> Result<()> {
    let acknowledged = load::acknowledged::<C>();
    let sums = cluster.finish().await?;
    let first = sums.first().context("no nodes")?;
    ensure!(sums.iter().all(|sum| sum == first), "{}: the nodes differ: {sums:?}", C::NAME);
    ensure!(first.commands >= acknowledged, "{}: {acknowledged} acknowledged, but {first:?} applied", C::NAME);
    Ok(())
}
