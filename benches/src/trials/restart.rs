//! A long log: how much memory the nodes need for it, and how long it takes until they serve again after they were killed.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use raft_core::NodeId;
use xtask_cluster::flags::{LogSize, RestartArgs};

use super::outcome::{Outcome, millis};
use super::{Arena, GIB, MIB, check_room, remove};
use crate::figures::Summary;
use crate::plot::{Axis, Series};
use crate::probe::Memory;
use crate::table::short;
use crate::workload::Workload;

const NODES: u64 = 3;
/// Clients that fill the log.
const CLIENTS: u32 = 512;
const CONNECTIONS: u32 = 4;
/// Keys that are written. Few: this is about the log.
const KEYS: u64 = 10_000;
/// Bytes of an entry in the log besides its value.
const OVERHEAD: u64 = 64;
/// Interval between two looks at a node that starts.
const LOOK: Duration = Duration::from_millis(5);
/// Time limit for a look: a node that starts does not answer yet.
const LOOK_WITHIN: Duration = Duration::from_millis(200);
/// How long a restart may take.
const PATIENCE: Duration = Duration::from_mins(5);
/// Rest before memory is measured, in which the nodes finish remaining work.
const REST: Duration = Duration::from_secs(1);

/// Results for a log.
struct Found {
    log: LogSize,
    /// Bytes of the records that a node wrote.
    bytes: u64,
    /// Memory in bytes, at that moment and at most so far, of the node that takes most: after the log was filled, and
    /// after the restarts.
    memory: [[u64; 2]; 2],
    /// Times in milliseconds to restart one follower, and all nodes.
    one: Vec<f64>,
    all: Vec<f64>,
}

pub(super) async fn run(args: &RestartArgs) -> Result<Outcome> {
    // Checked for all logs at once: one that does not fit would only fail after the others.
    check_room(&args.stage.dir, room(&args.logs, args.stage.keep), "take shorter --logs")?;
    let (mut found, mut failed) = (Vec::new(), Vec::new());
    for &log in &args.logs {
        let dir = args.stage.dir.join(log.to_string());
        match measure(args, log, &dir).await {
            Ok(one) => found.push(one),
            Err(error) => {
                eprintln!("restart: {log}: {error:#}");
                failed.push((log, error));
            }
        }
        // The next log needs the room.
        if !args.stage.keep
            && let Err(error) = remove(&dir)
        {
            eprintln!("warning: cannot remove {}: {error}", dir.display());
        }
    }
    conclude(args, &found, failed)
}

/// Reports the logs that were measured, and the failures of the others. If none was measured, returns the first
/// failure.
fn conclude(args: &RestartArgs, found: &[Found], failed: Vec<(LogSize, anyhow::Error)>) -> Result<Outcome> {
    let mut outcome = report(args, found);
    for (log, error) in failed {
        if found.is_empty() {
            return Err(error.context(log.to_string()));
        }
        outcome.fail(format!("{log}: {error:#}"));
    }
    Ok(outcome)
}

async fn measure(args: &RestartArgs, log: LogSize, dir: &Path) -> Result<Found> {
    // The log is never compacted.
    let settings = "[snapshot]\nentries = 0\nbytes = 0\n";
    let (mut arena, leadership) = Arena::open(&args.stage, dir, NODES, settings).await?;
    fill(log, &arena, leadership.leader).await?;
    arena.settled().await?;
    tokio::time::sleep(REST).await;
    let status = arena.observer.status_of(leadership.leader).await?;
    let start = status.metrics.get("log.start").copied().unwrap_or(0);
    ensure!(start == 0 && status.last_index >= log.entries, "the log has been compacted up to {start}");
    let bytes = status.metrics.get("log.bytes_written").copied().unwrap_or(0);
    let filled = memory(&arena)?;
    let (mut one, mut all) = (Vec::new(), Vec::new());
    for number in 1..=args.times {
        one.push(millis(restart_one(&mut arena).await?));
        all.push(millis(restart_all(&mut arena).await?));
        let last = |times: &[f64]| short(times.last().copied().unwrap_or_default());
        eprintln!("restart: {number} of {}: one node {} ms, all {} ms", args.times, last(&one), last(&all));
    }
    tokio::time::sleep(REST).await;
    let restarted = memory(&arena)?;
    arena.close().await;
    Ok(Found { log, bytes, memory: [filled, restarted], one, all })
}

async fn fill(log: LogSize, arena: &Arena, leader: NodeId) -> Result<()> {
    let bench = arena.bench()?;
    let workload = |lane: u32| Workload::new(KEYS, log.value_size, u64::from(lane));
    let (done, took) = bench.fill(leader, (CONNECTIONS, CLIENTS), log.entries, workload).await?;
    eprintln!("restart: {done} entries of {} B in {:.0} s", log.value_size, took.as_secs_f64());
    bench.close().await;
    Ok(())
}

/// Kills a follower. Returns the time from its start until it has applied all that was committed, and is ready.
async fn restart_one(arena: &mut Arena) -> Result<Duration> {
    let leadership = arena.settled().await?;
    let follower = arena.nodes.ids().into_iter().find(|id| *id != leadership.leader).context("there is a follower")?;
    let committed = arena.observer.status_of(leadership.leader).await?.commit_index;
    arena.nodes.kill(follower).await?;
    let begin = Instant::now();
    arena.nodes.spawn(follower, false)?;
    loop {
        arena.nodes.check()?;
        if let Ok(Ok(status)) = tokio::time::timeout(LOOK_WITHIN, arena.observer.status_of(follower)).await
            && status.applied_index >= committed
            && status.not_ready.is_empty()
        {
            return Ok(begin.elapsed());
        }
        ensure!(begin.elapsed() < PATIENCE, "node {follower} is not back after {PATIENCE:?}");
        tokio::time::sleep(LOOK).await;
    }
}

/// Kills all nodes. Returns the time from their start until a write is acknowledged.
async fn restart_all(arena: &mut Arena) -> Result<Duration> {
    arena.settled().await?;
    for id in arena.nodes.ids() {
        arena.nodes.kill(id).await?;
    }
    let begin = Instant::now();
    for id in arena.nodes.ids() {
        arena.nodes.spawn(id, false)?;
    }
    let client = arena.nodes.client(|config| config.timeout = PATIENCE)?;
    let written = client.put(b"after the restart", b"").await;
    let took = begin.elapsed();
    client.close().await;
    arena.nodes.check()?;
    written.context("no write is acknowledged")?;
    Ok(took)
}

/// Memory of the node that takes most, in bytes: at present, and at most so far.
fn memory(arena: &Arena) -> Result<[u64; 2]> {
    let mut most = [0; 2];
    for pid in arena.nodes.ids().into_iter().filter_map(|id| arena.nodes.pid(id)) {
        let Memory { resident, peak, .. } = Memory::read(&[pid]);
        let (resident, peak) = resident.zip(peak).context("the memory of a node cannot be read")?;
        most = [most[0].max(resident), most[1].max(peak)];
    }
    Ok(most)
}

fn report(args: &RestartArgs, found: &[Found]) -> Outcome {
    let header = [
        "entries",
        "value B",
        "log GiB",
        "one node ready again, ms",
        "all killed, until a write is acknowledged, ms",
        "MiB filled",
        "at most",
        "MiB restarted",
        "at most",
    ];
    let mut outcome = Outcome::new("restart", &args.stage.dir, &header);
    outcome.setting("times", args.times);
    outcome.note("times: the least and the most; MiB: memory of the node that takes most; nodes are killed; a journal is then read from the disk, other files may be in the system's cache");
    let extremes = |values: &[f64]| {
        let by = |better: fn(f64, f64) -> f64| values.iter().copied().reduce(better).map_or("-".to_owned(), short);
        format!("{} .. {}", by(f64::min), by(f64::max))
    };
    for Found { log, bytes, memory, one, all } in found {
        let mut row = vec![log.entries.to_string(), log.value_size.to_string(), format!("{:.2}", *bytes as f64 / GIB)];
        row.extend([extremes(one), extremes(all)]);
        row.extend(memory.iter().flatten().map(|bytes| short(mib(*bytes))));
        outcome.row(row);
        let name = |what: &str| format!("{log}, {what}");
        outcome.samples.add(name("one_ms"), one.iter().copied());
        outcome.samples.add(name("all_ms"), all.iter().copied());
        outcome.samples.add(name("resident_bytes"), memory.iter().map(|[now, _]| *now as f64));
        outcome.samples.add(name("peak_bytes"), memory.iter().map(|[_, peak]| *peak as f64));
    }
    charts(&mut outcome, found);
    outcome
}

/// Adds charts over the length of the log. They show the logs whose entries are as long as those of the first one.
fn charts(outcome: &mut Outcome, found: &[Found]) {
    let Some(value_size) = found.first().map(|first| first.log.value_size) else { return };
    let alike: Vec<&Found> = found.iter().filter(|found| found.log.value_size == value_size).collect();
    if alike.len() < 2 {
        return;
    }
    let entries = || {
        let ticks = alike.iter().map(|found| (found.log.entries as f64, found.log.entries.to_string()));
        Axis::of(&format!("entries in the log, with values of {value_size} B"), ticks)
    };
    let line = |name: &str, color, figure: &dyn Fn(&Found) -> Option<f64>| {
        let points = alike.iter().filter_map(|found| Some((found.log.entries as f64, figure(found)?)));
        Series::new(name, color, points)
    };
    let median = |values: &[f64]| Summary::of(values.iter().copied()).map(|summary| summary.median);
    let times = vec![
        line("one node, until it is ready", 0, &|found| median(&found.one)),
        line("all nodes, until a write", 1, &|found| median(&found.all)),
    ];
    outcome.chart("restart", entries(), Axis::log("ms"), times);
    let memory = vec![
        line("after the filling", 0, &|found| Some(mib(found.memory[0][0]))),
        line("after the restarts", 1, &|found| Some(mib(found.memory[1][0]))),
        line("at most", 2, &|found| found.memory.iter().map(|[_, peak]| mib(*peak)).reduce(f64::max)),
    ];
    outcome.chart("memory of a node", entries(), Axis::linear("MiB"), memory);
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / MIB
}

/// Bytes on the disk for the logs of three nodes. They are doubled, since RocksDB deletes files late that it has
/// written anew. Each log makes room for the next, unless they are kept.
fn room(logs: &[LogSize], are_kept: bool) -> u64 {
    let each = logs.iter().map(|log| log.entries * (log.value_size as u64 + OVERHEAD) * 2 * NODES);
    let at_once: u64 = if are_kept { each.sum() } else { each.max().unwrap_or(0) };
    at_once + (2 << 30)
}

#[cfg(test)]
mod tests {
    use xtask_cluster::flags::log_size;

    use super::*;

    #[test]
    fn each_log_makes_room_for_the_next_unless_they_are_kept() {
        let logs = ["1000x36", "2000x36", "10x36"].map(|text| log_size(text).unwrap());
        let bytes = [false, true].map(|are_kept| room(&logs, are_kept) - (2 << 30));
        assert_eq!(bytes, [2000 * 600, 3010 * 600]);
    }

    #[test]
    fn a_log_that_fails_leaves_the_others() {
        let failed = || vec![(log_size("9x16").unwrap(), anyhow::anyhow!("the disk is full"))];
        let outcome = conclude(&args(), &[found(1000, 16)], failed()).unwrap();
        let text = outcome.render();
        assert!(text.contains("| 1000 ") && text.contains("200 .. 300"), "{text}");
        assert!(outcome.verdict().unwrap_err().to_string().contains("9x16: the disk is full"));
        assert_eq!(format!("{:#}", conclude(&args(), &[], failed()).unwrap_err()), "9x16: the disk is full");
    }

    fn args() -> RestartArgs {
        let stage = crate::trials::nowhere();
        RestartArgs { stage, logs: Vec::new(), times: 2 }
    }

    fn found(entries: u64, value_size: usize) -> Found {
        Found {
            log: LogSize { entries, value_size },
            bytes: 1 << 30,
            memory: [[64 << 20, 128 << 20], [32 << 20, 64 << 20]],
            one: vec![300.0, 200.0],
            all: vec![12_000.0, 400.0],
        }
    }
}
