//! Curves of writes over the size of values, the number of keys, and the number of nodes.

use anyhow::{Result, ensure};
use xtask_cluster::flags::{Extent, KeysArgs, NodesArgs, PayloadArgs};

use super::grid::{Grid, Point};
use super::outcome::Outcome;
use super::{Arena, check_room, remove};
use crate::run::Bench;
use crate::scenario::{Settings, Traffic};
use crate::workload::Workload;

const NODES: u64 = 3;
const KEYS: u64 = 10_000;

/// One repetition with each number of clients at the point `at` of the curve.
async fn measure(extent: &Extent, grid: &mut Grid, bench: &Bench, at: u64, value_size: usize, keys: u64) -> Result<()> {
    let settings = Settings { keys, connections: extent.connections, ..Settings::once(extent.seconds, value_size) };
    for &clients in &extent.clients {
        let point = Point { what: at.to_string(), clients, at: Some(at), beside: None };
        grid.measure(point, bench, Traffic::Writes, &settings).await?;
    }
    Ok(())
}

pub(super) async fn payload(PayloadArgs { stage, extent, sizes }: &PayloadArgs) -> Result<Outcome> {
    /// With large values there are fewer keys, so that the state has at most this many bytes.
    const STATE: u64 = 64 << 20;
    let limit = raft_node::kv::MAX_VALUE_BYTES;
    ensure!(sizes.iter().all(|size| (1..=limit).contains(size)), "--sizes must be from 1 to {limit}");
    let mut grid = Grid::new("payload");
    let (arena, _) = Arena::open(stage, &stage.dir, NODES, "").await?;
    let bench = arena.bench()?;
    for _ in 0..extent.repetitions {
        // Otherwise the smallest values would pay for what the nodes still write of the largest ones.
        arena.idle().await;
        for &size in sizes {
            measure(extent, &mut grid, &bench, size as u64, size, KEYS.min(STATE / size as u64).max(1)).await?;
        }
    }
    bench.close().await;
    arena.close().await;
    Ok(grid.report(stage, "value bytes"))
}

pub(super) async fn keys(KeysArgs { stage, extent, counts, value_size }: &KeysArgs) -> Result<Outcome> {
    ensure!(counts.is_sorted(), "--keys must ascend: a cluster cannot forget keys");
    // The state, twice while it is compacted, and the logs.
    let room = counts.last().copied().unwrap_or(0) * (*value_size as u64 + 64) * 2 * NODES + (4 << 30);
    let clusters = if stage.keep { extent.repetitions.into() } else { 1 };
    check_room(&stage.dir, room.saturating_mul(clusters), "take fewer --keys")?;
    let mut grid = Grid::new("keys");
    for round in 0..extent.repetitions {
        // A new cluster: what remains to be compacted of a large state would slow down the next small one.
        let dir = stage.dir.join(format!("round-{round}"));
        let (arena, _) = Arena::open(stage, &dir, NODES, "").await?;
        let (bench, mut filled) = (arena.bench()?, 0);
        for &keys in counts {
            // A single connection leaves no key out.
            let workload = |_| Workload::ascending(filled, 1, *value_size);
            bench.fill(bench.leadership().await?.leader, (1, 64), keys - filled, workload).await?;
            filled = keys;
            measure(extent, &mut grid, &bench, keys, *value_size, keys).await?;
        }
        bench.close().await;
        arena.close().await;
        if !stage.keep {
            remove(&dir)?;
        }
    }
    Ok(grid.report(stage, "keys"))
}

pub(super) async fn nodes(NodesArgs { stage, extent, counts, value_size }: &NodesArgs) -> Result<Outcome> {
    let (mut grid, mut clusters) = (Grid::new("nodes"), Vec::new());
    for &count in counts {
        let (arena, _) = Arena::open(stage, &stage.dir.join(format!("{count}-nodes")), count, "").await?;
        clusters.push((count, arena.bench()?, arena));
    }
    for _ in 0..extent.repetitions {
        for (count, bench, _) in &clusters {
            measure(extent, &mut grid, bench, *count, *value_size, KEYS).await?;
        }
        clusters.reverse();
    }
    for (_, bench, arena) in clusters {
        bench.close().await;
        arena.close().await;
    }
    let mut outcome = grid.report(stage, "nodes");
    outcome.note("all nodes share the cores of one machine: a further node takes some from the others");
    Ok(outcome)
}
