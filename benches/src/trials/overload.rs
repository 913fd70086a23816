//! More load than the cluster can carry: what it still serves, and what that costs.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use xtask_cluster::flags::OverloadArgs;

use super::outcome::Outcome;
use super::{Arena, LAG, MIB, repeat};
use crate::lines::Loop;
use crate::meter::{BUSY, Latency, Meter, NOT_SENT};
use crate::pace::{Excess, Schedule};
use crate::probe::Memory;
use crate::scenario::{Load, Settings, Traffic};
use crate::table::short;
use crate::workload::Workload;

/// Most requests in flight on one connection. On all connections together they are more than a node accepts from one
/// client.
const IN_FLIGHT: usize = 4096;
/// Interval between two looks at the nodes' memory.
const LOOK: Duration = Duration::from_millis(50);
/// Load before anything is measured.
const WARM_UP: Duration = Duration::from_secs(1);

pub(super) async fn run(args: &OverloadArgs) -> Result<Outcome> {
    ensure!(args.times > 0.0 && args.times <= 1000.0, "--times must be more than 0 and at most 1000");
    let (mut arena, before) = Arena::open(&args.stage, &args.stage.dir, args.nodes, "").await?;
    let bench = arena.bench()?;
    let settings = Settings { connections: args.connections, ..Settings::once(args.seconds, args.value_size) };
    let mut closed = Vec::new();
    for (number, &clients) in (0..).zip(&args.clients) {
        let load = Load::Closed { clients };
        closed.push((load, repeat("overload", &bench, (Traffic::Writes, load), &settings, number).await?));
    }
    let best = closed.into_iter().max_by(|one, other| one.1.throughput.total_cmp(&other.1.throughput));
    let (load, best) = best.context("no number of clients is given")?;
    let (leader, pids) = (arena.settled().await?.leader, arena.nodes.pids());
    let rate = (best.throughput * args.times) as u64;
    eprintln!("overload: {:.0} op/s, {}; now {rate}/s", best.throughput, load.name());

    let meter = Rc::new(Meter::new()?);
    let workload = |lane: u32| Workload::new(settings.keys, args.value_size, 1000 + u64::from(lane));
    let mut lanes = bench.connect(leader, Loop::Open, args.connections, &meter, workload).await?;
    let begin = Instant::now() + WARM_UP;
    let window = begin..begin + Duration::from_secs_f64(args.seconds * 4.0);
    lanes.pace(Schedule { rate, window: window.clone(), excess: Excess::Skip { most: IN_FLIGHT } }, &meter);
    let count = || {
        let errors = meter.errors();
        let [busy, not_sent] = [BUSY, NOT_SENT].map(|kind| errors.get(kind).copied().unwrap_or(0));
        (Instant::now(), [meter.done(), busy, not_sent])
    };
    let (mut first, mut resident) = (count(), 0);
    let watched = async {
        tokio::time::sleep_until(window.start.into()).await;
        first = count();
        while Instant::now() < window.end {
            resident = Memory::read(&pids).resident.context("a node is gone")?.max(resident);
            tokio::time::sleep(LOOK).await;
        }
        anyhow::Ok(())
    };
    let error = tokio::select! {
        watched = watched => watched.err(),
        failure = lanes.failure() => Some(failure),
    };
    let last = count();
    let ending = arena.end_load(lanes, &meter, error, (before, LAG)).await;
    bench.close().await;
    arena.close().await;

    let header = ["load", "served/s", "busy/s", "not sent/s", "p50 ms", "p99 ms", "max ms", "RSS MiB, all nodes"];
    let mut outcome = Outcome::new("overload", &args.stage.dir, &header);
    outcome.setting("nodes", args.nodes);
    outcome.setting("value bytes", args.value_size);
    outcome.setting("connections", args.connections);
    let mut row = |load: Load, rates: [f64; 3], Latency { p50, p99, max, .. }, resident: u64| {
        let figures = rates.into_iter().chain([p50 / 1e3, p99 / 1e3, max / 1e3, resident as f64 / MIB]);
        outcome.row([load.name()].into_iter().chain(figures.map(short)).collect());
    };
    let busy = best.refusals() as f64 / (best.seconds + settings.warm_up_seconds);
    row(load, [best.throughput, busy, 0.0], best.latency, best.resident.unwrap_or(0));
    let seconds = (last.0 - first.0).as_secs_f64().max(1e-3);
    let rates = [0, 1, 2].map(|at| (last.1[at] - first.1[at]) as f64 / seconds);
    row(Load::Open { rate }, rates, meter.latency(), resident);
    outcome.note(format!("served under overload: {:.0} % of the best", rates[0] / best.throughput * 100.0));
    outcome.samples.add("best_per_second", [best.throughput]);
    outcome.samples.add("served_per_second", [rates[0]]);
    outcome.ending("writes", &meter, ending);
    Ok(outcome)
}
