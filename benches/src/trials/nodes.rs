//! Clusters of several sizes on the same machine: what a further follower costs. They run side by side, and take turns.

use anyhow::Result;

use super::outcome::Outcome;
use super::sweep::{Extent, Sweep};
use super::{Arena, Stage};
use crate::run::Bench;

const KEYS: u64 = 10_000;

/// Measures writes to clusters of several sizes, in turn, with few and with many clients.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    #[command(flatten)]
    extent: Extent,
    /// Numbers of nodes
    #[arg(long, value_delimiter = ',', default_value = "1,3,5,7", value_parser = clap::value_parser!(u64).range(1..=31))]
    nodes: Vec<u64>,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = crate::args::value_size)]
    value_size: usize,
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    let mut sweep = Sweep::new("nodes", &args.extent);
    let mut clusters = Vec::new();
    for &count in &args.nodes {
        let dir = args.stage.dir.join(format!("{count}-nodes"));
        let (arena, _) = Arena::open(&args.stage, &dir, count, "").await?;
        let bench = Bench::new(arena.nodes.description(), arena.nodes.tls())?;
        clusters.push((count, arena, bench));
    }
    for round in 0..args.extent.repetitions {
        // The order is reversed in each round: the cluster that is next to the largest one is measured right after it in
        // every other round only.
        clusters.reverse();
        for (count, _, bench) in &clusters {
            sweep.measure(bench, (*count as f64, &count.to_string()), (args.value_size, KEYS), round).await?;
        }
    }
    for (_, arena, bench) in clusters {
        bench.close().await;
        arena.close().await;
    }
    let mut outcome = Outcome::new("nodes", &args.stage.dir, &Sweep::header("nodes"));
    outcome.setting("value bytes", args.value_size.to_string());
    outcome.note(
        "all nodes and the load generator share the cores of one machine: a further node takes some from the others; the clusters take turns, and those that wait are idle",
    );
    sweep.report(&mut outcome, "nodes");
    Ok(outcome)
}
