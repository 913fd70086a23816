//! Reads beside writes, in the same run: at the leader by a round of heartbeats (ReadIndex) and by its lease, at followers, stale ones, and reads mixed with writes.

use std::path::Path;

use anyhow::Result;
use raft_node::Consistency;
use xtask_cluster::flags::{ReadsArgs, Rival};

use super::grid::{Grid, Point};
use super::outcome::Outcome;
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

/// Whether this kind of request is compared with the rival.
fn takes(rival: &Rival, traffic: Traffic) -> bool {
    matches!(traffic, Traffic::Reads { consistency, .. } if consistency != Consistency::Lease || *rival != Rival::Etcd)
}

/// Starts the rival, and gives each key a value. Also returns what must be known to judge its figures.
async fn start(rival: &Rival, args: &ReadsArgs) -> Result<(Option<Arena>, Bench, String)> {
    let dir = args.stage.dir.join("theirs");
    match args.stage.of(rival).zip(rival.name()) {
        Some((stage, name)) => {
            let (arena, bench) = filled(args, &stage, &dir).await?;
            Ok((Some(arena), bench, format!("{name}, the program {}", crate::shorten(&stage.program).display())))
        }
        None => {
            let etcd = etcd::Etcd::start(&etcd::program(None)?, &dir, NODES as usize, Network::Loopback)?;
            let about = etcd.about() + "; gRPC costs the load generator more than our protocol, so compare CPU, too";
            let bench = Bench::of(crate::target::Target::Etcd(etcd.into()));
            bench.fill_keys(args.keys, args.value_size).await?;
            Ok((None, bench, about))
        }
    }
}

pub(super) async fn run(args: &ReadsArgs) -> Result<Outcome> {
    let (arena, ours) = filled(args, &args.stage, &args.stage.dir.join("ours")).await?;
    let (mut arenas, mut benches, mut about) = (vec![arena], vec![ours], None);
    // For each row: which cluster, its name, its requests, and the row that it is compared with.
    let mut rows = Vec::new();
    if let Some(rival) = &args.against {
        let (arena, bench, text) = start(rival, args).await?;
        arenas.extend(arena);
        benches.push(bench);
        about = Some(text);
        for (name, traffic) in KINDS.into_iter().filter(|(_, traffic)| takes(rival, *traffic)) {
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
async fn filled(args: &ReadsArgs, stage: &Stage, dir: &Path) -> Result<(Arena, Bench)> {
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
        let by_lease = reads(100, Consistency::Lease, Place::Leader);
        let old = Rival::Build { name: "old".into(), program: "raft-node".into() };
        assert!(!takes(&Rival::Etcd, by_lease) && takes(&old, by_lease));
    }
}
