//! Reads beside writes, in the same run: at the leader by a round of heartbeats (ReadIndex) and by its lease, at followers, stale ones, and reads mixed with writes.

use anyhow::Result;
use raft_node::Consistency;
use xtask_cluster::flags::{ReadsArgs, Rival};

use super::grid::{Grid, Point};
use super::outcome::Outcome;
use super::{ETCD, side};
use crate::network::Network;
use crate::scenario::{Load, Place, Settings, Traffic};
use crate::turns;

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

/// One of the things that are compared under a load.
struct Side {
    /// Index of its cluster.
    cluster: usize,
    name: String,
    traffic: Traffic,
}

/// What is compared with each number of clients: all kinds with the first, or each kind of reads with the rival's.
fn comparisons(rival: Option<&Rival>) -> Vec<Vec<Side>> {
    let ours = |(name, traffic): (&str, Traffic)| Side { cluster: 0, name: name.to_owned(), traffic };
    let Some(rival) = rival else { return vec![KINDS.map(ours).into()] };
    let theirs = |(name, traffic): (&str, Traffic)| Side { cluster: 1, name: format!("theirs: {name}"), traffic };
    let kinds = KINDS.into_iter().filter(|(_, traffic)| takes(rival, *traffic));
    kinds.map(|kind| vec![theirs(kind), ours(kind)]).collect()
}

pub(super) async fn run(args: &ReadsArgs) -> Result<Outcome> {
    let mut clusters = side::start(&args.stage, args.against.as_slice(), NODES, Network::Loopback, LEASES).await?;
    for cluster in &mut clusters {
        cluster.fill_keys(args.keys, args.value_size).await?;
    }
    let settings =
        Settings { keys: args.keys, connections: args.connections, ..Settings::once(args.seconds, args.value_size) };
    let comparisons = comparisons(args.against.as_ref());
    let mut grid = Grid::default();
    for turn in turns::all(args.repetitions, args.clients.len() * comparisons.len(), comparisons[0].len()) {
        let clients = args.clients[turn.load / comparisons.len()];
        let Side { cluster, name, traffic } = &comparisons[turn.load % comparisons.len()][turn.side];
        let point = Point { ratio: (turn.side > 0).then_some((turn.side, 0)), ..Point::closed(name, clients) };
        side::quiet(&clusters).await;
        grid.measure(turn, point, &clusters[*cluster].bench, (*traffic, Load::Closed { clients }), &settings).await?;
    }
    let mut outcome = Grid::outcome("reads", &args.stage);
    outcome.setting("rounds", format!("{} of {} s", args.repetitions, args.seconds));
    outcome.setting("value bytes", args.value_size);
    outcome.setting("keys", args.keys);
    for cluster in clusters {
        cluster.about.iter().for_each(|about| outcome.note(format!("theirs: {about}")));
        cluster.close().await;
    }
    match args.against {
        Some(Rival::Etcd) => {
            outcome.variant(ETCD);
            outcome.note("gRPC costs the load generator more than our protocol, so compare CPU, too");
        }
        Some(_) => outcome.variant("against"),
        None => {}
    }
    grid.write("clients", &mut outcome);
    Ok(outcome)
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
