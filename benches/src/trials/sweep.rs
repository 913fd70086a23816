//! Curves of writes over the size of values, and over the number of keys.

use anyhow::{Result, ensure};
use xtask_cluster::flags::{Extent, KeysArgs, PayloadArgs};

use super::grid::{Grid, Point, clients_name};
use super::outcome::Outcome;
use super::{Arena, Stage, check_room, remove};
use crate::run::Bench;
use crate::scenario::{Load, Settings, Traffic};
use crate::turns;
use crate::workload::Workload;

const NODES: u64 = 3;
const KEYS: u64 = 10_000;

/// A curve with a line for each number of clients.
struct Curve<'a> {
    /// What its positions count.
    unit: &'static str,
    extent: &'a Extent,
    grid: Grid,
}

impl Curve<'_> {
    /// One round at the position `at`, which is the load with the index `load`.
    async fn measure(&mut self, bench: &Bench, round: u32, load: usize, at: u64, settings: &Settings) -> Result<()> {
        for turn in turns::of_load(round, load, self.extent.clients.len()) {
            let clients = self.extent.clients[turn.side];
            let load = format!("{at} {}", self.unit);
            let point = Point { side: clients_name(clients), load, at: Some(at), ..Point::default() };
            self.grid.measure(turn, point, bench, (Traffic::Writes, Load::Closed { clients }), settings).await?;
        }
        Ok(())
    }

    fn outcome(&self, trial: &str, stage: &Stage) -> Outcome {
        let mut outcome = Grid::outcome(trial, stage);
        outcome.setting("rounds", format!("{} of {} s", self.extent.repetitions, self.extent.seconds));
        self.grid.write(self.unit, &mut outcome);
        outcome
    }
}

fn settings(extent: &Extent, value_size: usize, keys: u64) -> Settings {
    Settings { keys, connections: extent.connections, ..Settings::once(extent.seconds, value_size) }
}

pub(super) async fn payload(PayloadArgs { stage, extent, sizes }: &PayloadArgs) -> Result<Outcome> {
    /// With large values there are fewer keys, so that the state has at most this many bytes.
    const STATE: u64 = 64 << 20;
    let limit = raft_node::kv::MAX_VALUE_BYTES;
    ensure!(sizes.iter().all(|size| (1..=limit).contains(size)), "--sizes must be from 1 to {limit}");
    let mut curve = Curve { unit: "bytes", extent, grid: Grid::default() };
    let (arena, _) = Arena::open(stage, &stage.dir, NODES, "").await?;
    let bench = arena.bench()?;
    for round in 0..extent.repetitions {
        // Otherwise the smallest values would pay for what the nodes still write of the largest ones.
        arena.idle().await;
        for (load, &size) in sizes.iter().enumerate() {
            let settings = settings(extent, size, KEYS.min(STATE / size as u64).max(1));
            curve.measure(&bench, round, load, size as u64, &settings).await?;
        }
    }
    bench.close().await;
    arena.close().await;
    Ok(curve.outcome("payload", stage))
}

pub(super) async fn keys(KeysArgs { stage, extent, counts, value_size }: &KeysArgs) -> Result<Outcome> {
    ensure!(counts.is_sorted(), "--keys must ascend: a cluster cannot forget keys");
    // The state, twice while it is compacted, and the logs.
    let room = counts.last().copied().unwrap_or(0) * (*value_size as u64 + 64) * 2 * NODES + (4 << 30);
    let clusters = if stage.keep { extent.repetitions.into() } else { 1 };
    check_room(&stage.dir, room.saturating_mul(clusters), "take fewer --keys")?;
    let mut curve = Curve { unit: "keys", extent, grid: Grid::default() };
    for round in 0..extent.repetitions {
        // A new cluster: what remains to be compacted of a large state would slow down the next small one.
        let dir = stage.dir.join(format!("round-{round}"));
        let (arena, _) = Arena::open(stage, &dir, NODES, "").await?;
        let (bench, mut filled) = (arena.bench()?, 0);
        for (load, &keys) in counts.iter().enumerate() {
            // A single connection leaves no key out.
            let workload = |_| Workload::ascending(filled, 1, *value_size);
            bench.fill(bench.leadership().await?.leader, (1, 64), keys - filled, workload).await?;
            filled = keys;
            curve.measure(&bench, round, load, keys, &settings(extent, *value_size, keys)).await?;
        }
        bench.close().await;
        arena.close().await;
        if !stage.keep {
            remove(&dir)?;
        }
    }
    let mut outcome = curve.outcome("keys", stage);
    outcome.setting("value bytes", value_size);
    Ok(outcome)
}
