//! Hours of moderate load while logs are purged: what reaches the disks for each byte that clients propose, and whether latency stays flat.

mod report;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use raft_core::NodeId;
use raft_node::client::protocol::NodeStatus;

use self::report::report;
use super::outcome::Outcome;
use super::{Arena, Stage};
use crate::lines::Loop;
use crate::machine;
use crate::meter::{Latency, Meter, histogram, latency};
use crate::pace::{Excess, Schedule};
use crate::probe;
use crate::run::Bench;
use crate::workload::Workload;

const NODES: u64 = 3;
const CONNECTIONS: u32 = 4;
/// Most requests in flight on one connection. On all connections together they are as many as a node accepts from one
/// client.
const IN_FLIGHT: usize = 4096;
/// Load before anything is measured.
const WARM_UP: Duration = Duration::from_secs(2);
/// Interval between two looks at the nodes' counters.
const LOOK: Duration = Duration::from_secs(1);
/// Looks at the nodes that must fail in a row before the trial ends. A busy node may leave a question unanswered, and
/// hours of load should not be lost for that.
const MISSED: u32 = 10;
const MIB: f64 = (1 << 20) as f64;

/// Writes at a fixed rate for a long time with frequent snapshots: bytes on the disks for each byte proposed, and latency, minute by minute.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    /// For how long
    #[arg(long, default_value_t = 60.0)]
    minutes: f64,
    /// Writes a second
    #[arg(long, default_value_t = 4000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rate: u64,
    /// Seconds of an interval, for each of which there is a point [default: 60, or a twentieth of a run that is shorter than 20 minutes]
    #[arg(long)]
    interval: Option<f64>,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = crate::args::value_size)]
    value_size: usize,
    /// Keys that are written, at random
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Entries after which a node makes its state durable and compacts its log (`snapshot.entries`)
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    snapshot_entries: u64,
    /// Entries that stay in the log then (`snapshot.keep_entries`)
    #[arg(long, default_value_t = 10_000)]
    keep_entries: u64,
}

impl Args {
    /// Length of an interval in seconds.
    fn interval(&self) -> f64 {
        self.interval.unwrap_or_else(|| (self.minutes * 3.0).clamp(1.0, 60.0).round())
    }
}

/// Counters of all nodes together: bytes written, snapshots made, and log compactions.
#[derive(Clone, Copy, Debug, Default)]
struct Written {
    log: u64,
    disk: u64,
    snapshots: u64,
    compactions: u64,
}

/// Figures of an interval of the run.
struct Span {
    /// When it ended, in minutes since the measurement began.
    end: f64,
    seconds: f64,
    writes: u64,
    latencies: Histogram<u64>,
    written: Written,
    /// Bytes on the disks at its end, in all data directories.
    size: u64,
    /// Bytes of memory of all nodes at its end.
    resident: u64,
}

impl Written {
    fn since(&self, then: &Written) -> Written {
        Written {
            log: self.log.saturating_sub(then.log),
            disk: self.disk.saturating_sub(then.disk),
            snapshots: self.snapshots.saturating_sub(then.snapshots),
            compactions: self.compactions.saturating_sub(then.compactions),
        }
    }

    fn add(&mut self, more: &Written) {
        self.log += more.log;
        self.disk += more.disk;
        self.snapshots += more.snapshots;
        self.compactions += more.compactions;
    }
}

/// The whole run.
struct Found {
    spans: Vec<Span>,
    /// Latencies of the seconds in which a node made its state durable or compacted its log, and of all others.
    busy: Histogram<u64>,
    quiet: Histogram<u64>,
    /// Number of errors of each kind.
    errors: BTreeMap<String, u64>,
    elections: u64,
    /// Why the load ended early, if it did: a leader that loses leadership closes its connections.
    lost: Option<String>,
    /// First other error that ended the run early, or that left a figure at its end unknown: a node that is gone, for
    /// example.
    failure: Option<String>,
    /// Number of failed looks at the nodes.
    missed: u64,
    /// Size of each data directory after the load, in bytes.
    at_rest: Vec<u64>,
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    ensure!(args.minutes > 0.0 && args.minutes <= 10_000.0, "--minutes must be more than 0 and at most 10000");
    let interval = args.interval();
    ensure!((1.0..=3600.0).contains(&interval), "--interval must be from 1 to 3600 seconds");
    let settings =
        format!("[snapshot]\nentries = {}\nbytes = 0\nkeep_entries = {}\n", args.snapshot_entries, args.keep_entries);
    let (mut arena, before) = Arena::open(&args.stage, &args.stage.dir, NODES, &settings).await?;
    let bench = Bench::new(arena.nodes.description(), arena.nodes.tls())?;
    let meter = Rc::new(Meter::new()?);
    let workload = |lane: u32| Workload::new(args.keys, args.value_size, u64::from(lane));
    let mut lanes = bench.connect(before.leader, Loop::Open, CONNECTIONS, &meter, workload).await?;
    let begin = Instant::now() + WARM_UP;
    let window = begin..begin + Duration::from_secs_f64(args.minutes * 60.0);
    lanes.pace(Schedule { rate: args.rate, window: window.clone(), excess: Excess::Skip { most: IN_FLIGHT } }, &meter);
    let mut found = Found::new()?;
    let ended = tokio::select! {
        ended = watch(args, &mut arena, &meter, &window, &mut found) => ended,
        failure = lanes.failure() => {
            found.lost = Some(format!("{failure:#}"));
            Ok(())
        }
    };
    // Without any figures, the error is all there is to report.
    if found.spans.is_empty() {
        ended?;
    } else {
        found.kept(ended);
    }
    let unanswered = lanes.drain(&meter).await;
    drop(lanes);
    // This prints a warning if the nodes do not become idle. Their data directories are then larger.
    arena.idle().await;
    found.errors = meter.errors();
    found.errors.insert("unanswered".to_owned(), unanswered);
    let elections = arena.elections_since(before, found.lost.is_some()).await;
    found.elections = found.kept(elections);
    found.at_rest = found.kept(sizes(&arena));
    bench.close().await;
    arena.close().await;
    report(args, &found)
}

impl Found {
    fn new() -> Result<Found> {
        Ok(Found {
            spans: Vec::new(),
            busy: histogram()?,
            quiet: histogram()?,
            errors: BTreeMap::new(),
            elections: 0,
            lost: None,
            failure: None,
            missed: 0,
            at_rest: Vec::new(),
        })
    }

    /// Returns the value of `outcome`, or a default one after an error. The first error is kept as `failure`, so that
    /// what was measured until then is still reported.
    fn kept<T: Default>(&mut self, outcome: Result<T>) -> T {
        outcome.unwrap_or_else(|error| {
            self.failure.get_or_insert_with(|| format!("{error:#}"));
            T::default()
        })
    }
}

/// Looks at the nodes every second until `window` is over. Whenever this ends, `found` has the figures until then.
async fn watch(
    args: &Args,
    arena: &mut Arena,
    meter: &Meter,
    window: &std::ops::Range<Instant>,
    found: &mut Found,
) -> Result<()> {
    tokio::time::sleep_until(window.start.into()).await;
    meter.take_latencies()?;
    let (mut at, mut written) = answered(&mut found.missed, LOOK, async || look(arena).await).await?;
    let mut done = meter.done();
    let mut is_over = true;
    while Instant::now() < window.end {
        tokio::time::sleep(LOOK).await;
        let looked = answered(&mut found.missed, LOOK, async || look(arena).await).await;
        // If a node has ended, fail with the end of its log, which says more than that the node does not answer.
        arena.nodes.check()?;
        let (looked_at, written_now) = looked?;
        // The load ends with the window, even if the look took longer.
        let now = (looked_at.min(window.end), written_now, meter.done());
        let second = Span {
            end: now.0.duration_since(window.start).as_secs_f64() / 60.0,
            seconds: now.0.duration_since(at).as_secs_f64(),
            writes: now.2 - done,
            latencies: meter.take_latencies()?,
            written: now.1.since(&written),
            size: sizes(arena)?.into_iter().sum(),
            resident: probe::Memory::read(&arena.nodes.pids()).resident.context("a node is gone")?,
        };
        (at, written, done) = now;
        let works = second.written.snapshots + second.written.compactions > 0;
        (if works { &mut found.busy } else { &mut found.quiet }).add(&second.latencies)?;
        match found.spans.last_mut().filter(|_| !is_over) {
            Some(span) => span.add(&second)?,
            None => found.spans.push(second),
        }
        let Some(span) = found.spans.last() else { continue };
        is_over = span.seconds >= args.interval() || Instant::now() >= window.end;
        if is_over {
            eprintln!("amplification: {}", line(args, span)?);
        }
    }
    Ok(())
}

impl Span {
    /// Joins successive intervals.
    fn of(spans: &[Span]) -> Result<Span> {
        let (latencies, written) = (histogram()?, Written::default());
        let mut all = Span { end: 0.0, seconds: 0.0, writes: 0, latencies, written, size: 0, resident: 0 };
        spans.iter().try_for_each(|span| all.add(span))?;
        Ok(all)
    }

    /// Adds the next interval.
    fn add(&mut self, next: &Span) -> Result<()> {
        self.seconds += next.seconds;
        self.writes += next.writes;
        self.latencies.add(&next.latencies)?;
        self.written.add(&next.written);
        (self.end, self.size, self.resident) = (next.end, next.size, next.resident);
        Ok(())
    }

    /// Bytes of the commands that clients proposed.
    fn proposed(&self, args: &Args) -> Result<u64> {
        Ok(self.writes * Workload::command_bytes(args.value_size)?)
    }

    /// Bytes of log records and bytes on the disk of one node, for each byte proposed.
    fn amplification(&self, args: &Args) -> Result<[f64; 2]> {
        let proposed = self.proposed(args)?.max(1) as f64;
        Ok([self.written.log, self.written.disk].map(|bytes| bytes as f64 / NODES as f64 / proposed))
    }
}

/// Calls `look` until it succeeds, with a `pause` after each failure, and at most [`MISSED`] times. Returns its result,
/// and when that call began. Failed calls are added to `missed`.
async fn answered<T>(missed: &mut u64, pause: Duration, look: impl AsyncFn() -> Result<T>) -> Result<(Instant, T)> {
    for _ in 1..MISSED {
        let begin = Instant::now();
        match look().await {
            Ok(seen) => return Ok((begin, seen)),
            Err(error) => eprintln!("amplification: a look at the nodes failed, and is repeated: {error:#}"),
        }
        *missed += 1;
        tokio::time::sleep(pause).await;
    }
    let begin = Instant::now();
    Ok((begin, look().await.with_context(|| format!("the nodes were asked {MISSED} times in a row"))?))
}

async fn look(arena: &Arena) -> Result<Written> {
    let status = arena.observer.status().await?;
    let sum = |name: &str| status.values().map(|node: &NodeStatus| node.metrics.get(name).copied().unwrap_or(0)).sum();
    let disk = probe::disk_bytes(&arena.nodes.pids()).context("the system does not tell what the nodes write")?;
    let (snapshots, compactions) = (sum("snapshot.made"), sum("log.compactions"));
    Ok(Written { log: sum("log.bytes_written"), disk, snapshots, compactions })
}

/// What the data directories take on the disk, in bytes, node by node.
fn sizes(arena: &Arena) -> Result<Vec<u64>> {
    let size = |id: NodeId| size_of(&arena.nodes.file(id, "data"));
    arena.nodes.ids().into_iter().map(size).collect()
}

/// Bytes on the disk of everything in a folder. Files that are deleted meanwhile do not count.
pub(super) fn size_of(dir: &Path) -> Result<u64> {
    let mut sum = 0;
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        let Ok(metadata) = entry.metadata() else { continue };
        sum += if metadata.is_dir() { size_of(&entry.path()).unwrap_or(0) } else { machine::allocated(&metadata) };
    }
    Ok(sum)
}

fn line(args: &Args, span: &Span) -> Result<String> {
    let ([log, disk], Latency { p50, p99, .. }) = (span.amplification(args)?, latency(&span.latencies));
    Ok(format!(
        "{:.1} min: {:.0} op/s, p50 {p50:.0} us, p99 {p99:.0} us, each node: log x {log:.2}, disk x {disk:.2}; {:.0} MiB on disks, {} compactions",
        span.end,
        span.writes as f64 / span.seconds,
        span.size as f64 / MIB,
        span.written.compactions,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_may_miss_some_questions_but_not_all() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let ask = |misses: u32| {
            let (mut missed, asked) = (0, std::cell::Cell::new(0));
            let look = async || {
                asked.set(asked.get() + 1);
                ensure!(asked.get() > misses, "no answer");
                Ok(asked.get())
            };
            let answer = runtime.block_on(answered(&mut missed, Duration::ZERO, look)).map(|(_, seen)| seen);
            (answer.map_err(|error| format!("{error:#}")), missed)
        };
        assert_eq!(ask(0), (Ok(1), 0));
        assert_eq!(ask(3), (Ok(4), 3));
        let (answer, _) = ask(u32::MAX);
        assert_eq!(answer, Err("the nodes were asked 10 times in a row: no answer".to_owned()));
    }

    #[test]
    fn what_lies_in_folders_counts() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("a")).unwrap();
        fs::write(dir.path().join("a/b"), vec![1; 10_000]).unwrap();
        fs::write(dir.path().join("c"), vec![1; 10_000]).unwrap();
        let size = size_of(dir.path()).unwrap();
        assert!((10_000..100_000).contains(&size), "{size}");
        assert!(size_of(&dir.path().join("d")).is_err());
    }
}
