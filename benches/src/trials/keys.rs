//! Few and many keys: what it costs when the state no longer fits into memory, and is written out and compacted while clients write.

use anyhow::{Result, ensure};

use super::outcome::Outcome;
use super::sweep::{Extent, Sweep};
use super::{Arena, Stage, check_room, remove};
use crate::run::Bench;
use crate::workload::Workload;

const NODES: u64 = 3;
/// Connections and clients that write the keys before the measurement. A single connection sends them in order, so that
/// none is left out.
const FILL: (u32, u32) = (1, 64);
/// Bytes on the disk for each key, besides its value; and those of the logs of all nodes.
const OVERHEAD: u64 = 64;
const LOGS: u64 = 4 << 30;

/// Measures writes to few and to many keys, at random.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    #[command(flatten)]
    extent: Extent,
    /// Numbers of keys, from the smallest to the largest
    #[arg(long, value_delimiter = ',', default_value = "10000,100000,1000000,3000000",
          value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    keys: Vec<u64>,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = crate::args::value_size)]
    value_size: usize,
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    ensure!(args.keys.is_sorted(), "--keys must ascend: a cluster cannot forget keys");
    check_room(&args.stage.dir, room(args), "take fewer --keys")?;
    let mut sweep = Sweep::new("keys", &args.extent);
    for round in 0..args.extent.repetitions {
        // Each round has a new cluster. In the same one, what remains to be compacted of a large state would slow down
        // the next small one.
        let dir = args.stage.dir.join(format!("round-{round}"));
        let (arena, _) = Arena::open(&args.stage, &dir, NODES, "").await?;
        let bench = Bench::new(arena.nodes.description(), arena.nodes.tls())?;
        let mut filled = 0;
        for &keys in &args.keys {
            let workload = |_| Workload::ascending(filled, 1, args.value_size);
            bench.fill(bench.leadership().await?.leader, FILL, keys - filled, workload).await?;
            filled = keys;
            sweep.measure(&bench, (keys as f64, &name(keys)), (args.value_size, keys), round).await?;
        }
        bench.close().await;
        arena.close().await;
        // The next cluster needs the room.
        if !args.stage.keep {
            remove(&dir)?;
        }
    }
    let mut outcome = Outcome::new("keys", &args.stage.dir, &Sweep::header("keys"));
    outcome.setting("nodes", NODES.to_string());
    outcome.setting("value bytes", args.value_size.to_string());
    sweep.report(&mut outcome, "keys, each written before");
    Ok(outcome)
}

/// Bytes that three nodes may have on the disk: the state, twice while it is compacted, and their logs.
fn room(args: &Args) -> u64 {
    let keys = args.keys.last().copied().unwrap_or_default();
    let clusters = if args.stage.keep { u64::from(args.extent.repetitions) } else { 1 };
    (keys.saturating_mul(args.value_size as u64 + OVERHEAD).saturating_mul(2 * NODES).saturating_add(LOGS))
        .saturating_mul(clusters)
}

fn name(keys: u64) -> String {
    match keys {
        _ if keys.is_multiple_of(1_000_000) => format!("{} million", keys / 1_000_000),
        10_000..1_000_000 if keys.is_multiple_of(1000) => format!("{} 000", keys / 1000),
        _ => keys.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_easy_to_read() {
        let names = [1000, 10_000, 100_000, 1_500_000, 3_000_000].map(name);
        assert_eq!(names, ["1000", "10 000", "100 000", "1500000", "3 million"]);
    }
}
