//! Reads beside writes, in the same run: at the leader by a round of heartbeats (ReadIndex) and by its lease, at followers, stale ones, and reads mixed with writes.

use std::path::Path;

use anyhow::Result;
use raft_node::Consistency;

use super::grid::{Grid, Point};
use super::outcome::Outcome;
use super::rival::Rival;
use super::{Arena, Stage};
use crate::network::Network;
use crate::peers::etcd;
use crate::report::ETCD;
use crate::run::Bench;
use crate::scenario::{Place, Settings, Traffic};
use crate::suite::quiet;

const NODES: u64 = 3;
/// Settings of the nodes.
const LEASES: &str = "[raft]\nlease_drift_per_mille = 100\n";

/// Kinds of requests. The others are compared with the first.
const KINDS: [(&str, Traffic); 7] = [
    ("writes", Traffic::Writes),
    ("ReadIndex, leader", reads(100, Consistency::Linearizable, Place::Leader)),
    ("lease, leader", reads(100, Consistency::Lease, Place::Leader)),
    ("ReadIndex, followers", reads(100, Consistency::Linearizable, Place::Followers)),
    ("stale, followers", reads(100, Consistency::Stale, Place::Followers)),
    ("mix, 90 % ReadIndex", reads(90, Consistency::Linearizable, Place::Leader)),
    ("mix, 50 % ReadIndex", reads(50, Consistency::Linearizable, Place::Leader)),
];

const fn reads(percent: u32, consistency: Consistency, at: Place) -> Traffic {
    Traffic::Reads { percent, consistency, at }
}

/// Measures each kind of read beside writes, in turn, with the same clients.
///
/// The nodes have leases; a read that asks for ReadIndex makes no use of them.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,16,256,1024", value_parser = clap::value_parser!(u32).range(1..=16_000))]
    clients: Vec<u32>,
    /// Seconds that each repetition measures
    #[arg(long, default_value_t = 0.7, value_parser = crate::args::positive)]
    seconds: f64,
    /// Repetitions of each kind with each number of clients; all take turns, since a machine changes from minute to minute more than within a second
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(2..=1000))]
    repetitions: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = crate::args::value_size)]
    value_size: usize,
    /// Number of keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Connections, at most; a measurement uses no more than it has clients
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1000))]
    connections: u32,
    /// Compare the reads with those of another cluster instead of with writes: `etcd`, or a `raft-node` program as NAME=FILE
    #[arg(long, value_name = "WHAT", value_parser = Rival::parse)]
    against: Option<Rival>,
}

impl Rival {
    /// Whether this kind of request is compared with it.
    fn takes(&self, traffic: Traffic) -> bool {
        matches!(traffic, Traffic::Reads { consistency, .. } if consistency != Consistency::Lease || *self != Rival::Etcd)
    }

    /// Starts it, and gives each key a value. Also returns what must be known to judge its figures.
    async fn start(&self, args: &Args) -> Result<(Option<Arena>, Bench, String)> {
        let dir = args.stage.dir.join("theirs");
        match self {
            Rival::Build { name, program } => {
                let (arena, bench) =
                    filled(args, &Stage { program: program.clone(), ..args.stage.clone() }, &dir).await?;
                Ok((Some(arena), bench, format!("{name}, the program {}", crate::shorten(program).display())))
            }
            Rival::Etcd => {
                let etcd = etcd::Etcd::start(&etcd::program(None)?, &dir, NODES as usize, Network::Loopback)?;
                let about =
                    etcd.about() + "; gRPC costs the load generator more than our protocol, so compare CPU, too";
                let bench = Bench::of(crate::target::Target::Etcd(etcd.into()));
                bench.fill_keys(args.keys, args.value_size).await?;
                Ok((None, bench, about))
            }
        }
    }
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    let (arena, ours) = filled(args, &args.stage, &args.stage.dir.join("ours")).await?;
    let (mut arenas, mut benches, mut about) = (vec![arena], vec![ours], None);
    // For each row: which cluster, its name, its requests, and the row that it is compared with.
    let mut rows = Vec::new();
    if let Some(rival) = &args.against {
        let (arena, bench, text) = rival.start(args).await?;
        arenas.extend(arena);
        benches.push(bench);
        about = Some(text);
        for (name, traffic) in KINDS.into_iter().filter(|(_, traffic)| rival.takes(*traffic)) {
            let theirs = format!("theirs: {name}");
            rows.extend([(0, name.to_owned(), traffic, Some(theirs.clone())), (1, theirs, traffic, None)]);
        }
    } else {
        let beside = |traffic| (traffic != Traffic::Writes).then(|| KINDS[0].0.to_owned());
        rows.extend(KINDS.map(|(name, traffic)| (0, name.to_owned(), traffic, beside(traffic))));
    }
    Bench::introduce(&mut benches);
    let settings =
        Settings { keys: args.keys, connections: args.connections, ..Settings::once(args.seconds, args.value_size) };
    let mut grid = Grid::new("reads");
    for _ in 0..args.repetitions {
        for &clients in &args.clients {
            for (side, what, traffic, beside) in rows.clone() {
                if benches.len() > 1 {
                    quiet(benches.iter()).await;
                }
                grid.measure(Point { what, clients, at: None, beside }, &benches[side], traffic, &settings).await?;
            }
        }
        rows.reverse();
    }
    for bench in benches {
        bench.close().await;
    }
    for arena in arenas {
        arena.close().await;
    }
    let mut outcome = grid.report(&args.stage, "requests");
    if let Some(about) = about {
        outcome.variant(if args.against == Some(Rival::Etcd) { ETCD } else { "against" });
        outcome.note(format!("theirs: {about}"));
    }
    Ok(outcome)
}

/// Starts a cluster in `dir`, and waits until all its nodes have a value for each key.
async fn filled(args: &Args, stage: &Stage, dir: &Path) -> Result<(Arena, Bench)> {
    let (mut arena, _) = Arena::open(stage, dir, NODES, LEASES).await?;
    let bench = arena.bench()?;
    bench.fill_keys(args.keys, args.value_size).await?;
    arena.settled_within(0).await?;
    Ok((arena, bench))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_is_not_asked_for_reads_by_a_lease() {
        let by_lease = |rival: &str| Rival::parse(rival).unwrap().takes(reads(100, Consistency::Lease, Place::Leader));
        assert!(!by_lease("etcd") && by_lease("old=/a/raft-node"));
        for bad in ["", "raft-node", "=x", "x=", "this build=x"] {
            assert!(Rival::parse(bad).is_err(), "{bad:?}");
        }
    }
}
