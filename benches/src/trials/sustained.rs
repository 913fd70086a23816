//! Writes for minutes or hours: whether they go on steadily while the nodes compact, without an election.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use xtask_cluster::flags::{AmplificationArgs, GrowthArgs, SaturationArgs};

use super::outcome::{Outcome, Quantiles};
use super::{Arena, GIB, LAG, MIB, Stage, check_room, size_of};
use crate::lines::Loop;
use crate::meter::{Latency, Meter, latency};
use crate::pace::{Excess, Schedule};
use crate::plot::{Axis, Series};
use crate::probe::{self, Memory};
use crate::scenario::Load;
use crate::table::short;
use crate::workload::Workload;

const CONNECTIONS: u32 = 4;
/// Most requests of an open loop in flight on one connection. Together they are as many as a node takes from a client.
const IN_FLIGHT: usize = 4096;
/// Time between two lines of progress.
const LINE: Duration = Duration::from_secs(30);
/// The trial fails after so many seconds without a write.
const LONGEST_STALL: f64 = 300.0;

pub(super) async fn growth(args: &GrowthArgs) -> Result<Outcome> {
    let &GrowthArgs { gib, clients, value_size, nodes, .. } = args;
    ensure!(gib > 0.0 && gib <= 1000.0, "--gib must be more than 0 and at most 1000");
    // A compaction may make a copy of all of the state. Then there is the log.
    check_room(&args.stage.dir, ((2.0 * gib + 1.0) * GIB) as u64 * nodes, "try a smaller --gib")?;
    let plan = Plan {
        trial: "growth",
        nodes,
        settings: format!("[storage]\n{}\n", args.storage.join("\n")),
        load: Load::Closed { clients },
        keys: None,
        value_size,
        until: Until::Writes(((gib * GIB) as u64 / Workload::command_bytes(value_size)?).max(1)),
        interval: Duration::from_secs(1),
        // Followers may take minutes to apply what they have.
        lag: u64::MAX,
    };
    plan.run(&args.stage).await
}

pub(super) async fn saturation(args: &SaturationArgs) -> Result<Outcome> {
    let plan = Plan {
        trial: "saturation",
        nodes: 3,
        settings: "[metrics]\ntimings = true\n".to_owned(),
        load: Load::Closed { clients: args.clients },
        keys: Some(10_000),
        value_size: args.value_size,
        until: Until::minutes(args.minutes)?,
        interval: Duration::from_secs(5),
        lag: LAG,
    };
    plan.run(&args.stage).await
}

pub(super) async fn amplification(args: &AmplificationArgs) -> Result<Outcome> {
    let &AmplificationArgs { minutes, rate, value_size, snapshot_entries, keep_entries, .. } = args;
    let (until, interval) = (Until::minutes(minutes)?, args.interval.unwrap_or((minutes * 3.0).clamp(1.0, 60.0)));
    ensure!((1.0..=3600.0).contains(&interval), "--interval must be from 1 to 3600 seconds");
    let plan = Plan {
        trial: "amplification",
        nodes: 3,
        settings: format!("[snapshot]\nentries = {snapshot_entries}\nbytes = 0\nkeep_entries = {keep_entries}\n"),
        load: Load::Open { rate },
        keys: Some(args.keys),
        value_size,
        until,
        interval: Duration::from_secs_f64(interval),
        lag: LAG,
    };
    plan.run(&args.stage).await
}

/// When the load ends.
#[derive(Clone, Copy)]
enum Until {
    Writes(u64),
    Time(Duration),
}

impl Until {
    fn minutes(minutes: f64) -> Result<Until> {
        ensure!(minutes > 0.0 && minutes <= 10_000.0, "--minutes must be more than 0 and at most 10000");
        Ok(Until::Time(Duration::from_secs_f64(minutes * 60.0)))
    }
}

/// One of these trials.
struct Plan {
    trial: &'static str,
    nodes: u64,
    /// Part of the nodes' configuration.
    settings: String,
    load: Load,
    /// Keys that are written at random. `None`: each write has a new one.
    keys: Option<u64>,
    value_size: usize,
    until: Until,
    /// Length of a [`Step`].
    interval: Duration,
    /// Entries that a node may lack in the end.
    lag: u64,
}

/// The figures of an interval.
struct Step {
    seconds: f64,
    writes: f64,
    latency: Latency,
    /// Bytes that all nodes wrote to the disk.
    written: f64,
    /// Bytes of all data directories, and of the memory of all nodes, at its end.
    size: f64,
    resident: f64,
}

impl Step {
    fn rate(&self) -> f64 {
        self.writes / self.seconds
    }
}

impl Plan {
    async fn run(&self, stage: &Stage) -> Result<Outcome> {
        let (mut arena, before) = Arena::open(stage, &stage.dir, self.nodes, &self.settings).await?;
        let (bench, meter) = (arena.bench()?, Rc::new(Meter::new()?));
        let workload = |lane: u32| match self.keys {
            Some(keys) => Workload::new(keys, self.value_size, lane.into()),
            None => Workload::scattered(lane.into(), CONNECTIONS.into(), self.value_size),
        };
        let kind = if matches!(self.load, Load::Open { .. }) { Loop::Open } else { Loop::Closed };
        let mut lanes = bench.connect(before.leader, kind, CONNECTIONS, &meter, workload).await?;
        meter.set_measuring(true);
        match self.load {
            Load::Closed { clients } => lanes.begin(clients),
            Load::Open { rate } => lanes.pace(Schedule::endless(rate, Excess::Skip { most: IN_FLIGHT }), &meter),
        }
        let mut steps = Vec::new();
        let error = tokio::select! {
            ended = self.watch(&mut arena, &meter, &mut steps) => ended.err(),
            failure = lanes.failure() => Some(failure),
        };
        let ending = arena.end_load(lanes, &meter, error, (before, self.lag)).await;
        if let Some(last) = steps.last_mut() {
            last.latency.max = last.latency.max.max(meter.latency().max);
        }
        let mut outcome = self.report(stage, &steps)?;
        if let Ok(status) = arena.observer.status().await {
            let sum = |name| status.values().filter_map(|node| node.metrics.get(name)).sum::<u64>();
            let (compactions, snapshots) = (sum("log.compactions"), sum("snapshot.made"));
            outcome.note(format!("compactions of logs: {compactions}; snapshots made: {snapshots}"));
            let timing = |what| format!("timings.{}.{what}_ns", raft_node::Stage::Heartbeat.name());
            let millis = |what| Some(short(*status.get(&before.leader)?.metrics.get(&timing(what))? as f64 / 1e6));
            if let [Some(p50), Some(p99), Some(max)] = ["p50", "p99", "max"].map(millis) {
                outcome.note(format!("round trip of a heartbeat: p50 {p50} ms, p99 {p99} ms, at most {max} ms"));
            }
        }
        outcome.ending("writes", &meter, ending);
        bench.close().await;
        arena.close().await;
        Ok(outcome)
    }

    /// Adds to `steps` until the load is to end.
    async fn watch(&self, arena: &mut Arena, meter: &Meter, steps: &mut Vec<Step>) -> Result<()> {
        let pids = arena.nodes.pids();
        let dirs: Vec<_> = arena.nodes.ids().into_iter().map(|id| arena.nodes.file(id, "data")).collect();
        let look = || (Instant::now(), meter.done(), probe::disk_bytes(&pids).unwrap_or(0));
        let (mut then, mut done, mut written) = look();
        let (begin, mut told) = (then, then);
        loop {
            let (end, share) = match self.until {
                Until::Writes(all) => (then + self.interval, done as f64 / all as f64),
                Until::Time(all) => ((then + self.interval).min(begin + all), (then - begin).div_duration_f64(all)),
            };
            if share >= 1.0 {
                return Ok(());
            }
            if let Some(step) = steps.last().filter(|_| then - told >= LINE) {
                eprintln!("{}: {:.0} %, {:.0} op/s", self.trial, share * 100.0, step.rate());
                told = then;
            }
            tokio::time::sleep_until(end.into()).await;
            arena.nodes.check()?;
            let now = look();
            steps.push(Step {
                seconds: (now.0 - then).as_secs_f64(),
                writes: (now.1 - done) as f64,
                latency: latency(&meter.take_latencies()?),
                written: now.2.saturating_sub(written) as f64,
                size: dirs.iter().map(|dir| size_of(dir)).sum::<u64>() as f64,
                resident: Memory::read(&pids).resident.unwrap_or(0) as f64,
            });
            (then, done, written) = now;
            let stall: f64 = steps.iter().rev().take_while(|step| step.writes < 1.0).map(|step| step.seconds).sum();
            ensure!(stall < LONGEST_STALL, "no write was acknowledged for {stall:.0} s");
        }
    }

    fn report(&self, stage: &Stage, steps: &[Step]) -> Result<Outcome> {
        let header = [
            "when",
            "s",
            "op/s",
            "least op/s",
            "p50 ms",
            "p99 ms",
            "max ms",
            "disk B a byte",
            "MiB on disks",
            "RSS MiB",
        ];
        let mut outcome = Outcome::new(self.trial, &stage.dir, &header);
        outcome.setting("nodes", self.nodes);
        outcome.setting("load", self.load.name());
        outcome.setting("value bytes", self.value_size);
        outcome.setting("keys", self.keys.map_or("all new".to_owned(), |keys| keys.to_string()));
        outcome.setting("interval", format!("{:?}", self.interval));
        outcome.setting("configuration", self.settings.trim().replace('\n', " "));
        let proposed = (Workload::command_bytes(self.value_size)? * self.nodes) as f64;
        let third = |nth: usize| &steps[steps.len() * nth / 3..steps.len() * (nth + 1) / 3];
        let parts = [("first third", third(0)), ("second third", third(1)), ("last third", third(2)), ("all", steps)];
        for (when, steps) in
            parts.into_iter().skip(if steps.len() < 3 { 3 } else { 0 }).filter(|(_, steps)| !steps.is_empty())
        {
            let figures = summary(steps, proposed);
            outcome.row([when.to_owned()].into_iter().chain(figures.map(short)).collect());
            header[1..]
                .iter()
                .zip(figures)
                .for_each(|(name, value)| outcome.samples.add(format!("{when}, {name}"), [value]));
        }
        outcome.note("least op/s: of the slowest interval; p50, p99: of the median one; MiB: of all nodes, at most");
        outcome.note("disk B a byte: what a node writes for each byte of keys and values");
        let line = |name: &str, color, figure: fn(&Step) -> f64| {
            let points = steps.iter().scan(0.0, |end, step| {
                *end += step.seconds;
                Some((*end, figure(step)))
            });
            Series::new(name, color, points)
        };
        let mut chart = |title, y, lines| outcome.chart(title, Axis::linear("seconds"), y, lines);
        chart("throughput", Axis::linear("writes a second"), vec![line("writes", 0, Step::rate)]);
        let latencies =
            vec![line("p50", 0, |step| step.latency.p50 / 1e3), line("p99", 1, |step| step.latency.p99 / 1e3)];
        chart("latency", Axis::log("milliseconds"), latencies);
        let written = line("all nodes", 0, |step| step.written / step.seconds / MIB);
        chart("written to disks", Axis::linear("MiB a second"), vec![written]);
        let sizes = vec![line("on disks", 0, |step| step.size / MIB), line("memory", 1, |step| step.resident / MIB)];
        chart("size of all nodes", Axis::linear("MiB"), sizes);
        Ok(outcome)
    }
}

/// The figures of a row. `proposed` is the bytes of a command times the number of nodes.
fn summary(steps: &[Step], proposed: f64) -> [f64; 9] {
    let sum = |figure: fn(&Step) -> f64| steps.iter().map(figure).sum::<f64>();
    let at = |share, figure: fn(&Step) -> f64| Quantiles::of(steps.iter().map(figure)).at(share);
    // An interval without writes has no latency.
    let median =
        |figure: fn(&Step) -> f64| Quantiles::of(steps.iter().filter(|step| step.writes > 0.0).map(figure)).at(0.5);
    let (seconds, writes) = (sum(|step| step.seconds), sum(|step| step.writes));
    [
        seconds.round(),
        writes / seconds,
        at(0.0, Step::rate),
        median(|step| step.latency.p50 / 1e3),
        median(|step| step.latency.p99 / 1e3),
        at(1.0, |step| step.latency.max / 1e3),
        sum(|step| step.written) / (writes * proposed).max(1.0),
        at(1.0, |step| step.size / MIB),
        at(1.0, |step| step.resident / MIB),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_shows_whatever_the_mean() {
        let step = |(writes, millis): (f64, f64)| {
            let latency = Latency { p50: millis * 1e3, p99: millis * 1e3, max: millis * 1e3, ..Latency::default() };
            Step { seconds: 1.0, writes, latency, written: writes * 30.0, size: MIB, resident: MIB }
        };
        let steps = [(900.0, 5.0), (0.0, 0.0), (0.0, 0.0), (300.0, 2500.0)].map(step);
        assert_eq!(summary(&steps, 10.0).map(short), ["4", "300", "0", "5", "5", "2500", "3", "1", "1"]);
    }
}
