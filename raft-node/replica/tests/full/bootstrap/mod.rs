//! Bootstrap, recovery and restore never lead to a split brain.

mod conflicts;
mod split_brain;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use raft_node_replica::{NodeId, Replica, ReplicaBuilder};
use raft_node_runtime::SnapshotPolicy;
use testkit::Site;
use testkit::apps::Notes;

const ALL: &[u64] = &[1, 2, 3];

type Node = Replica<Notes>;

/// A node that takes founders which do not answer within a second to be down, and keeps little of its log.
fn builder(site: &Site, id: u64, voters: &[u64]) -> ReplicaBuilder<Notes> {
    let second = Duration::from_secs(1);
    let limits = raft_net::Limits {
        handshake_timeout: 2 * second,
        idle_timeout: 2 * second,
        dial_backoff_max: second / 2,
        ..raft_net::Limits::default()
    };
    let policy = SnapshotPolicy { keep_entries: 0, ..SnapshotPolicy::default() };
    site.builder(Notes::default(), id, voters).net_limits(limits).snapshot_policy(policy)
}

async fn start(site: &Site, id: u64, voters: &[u64]) -> Node {
    builder(site, id, voters).start().await.unwrap()
}

fn dir(site: &Site, id: u64) -> PathBuf {
    site.data_dir(NodeId(id))
}

fn wipe(site: &Site, ids: &[u64]) {
    ids.iter().for_each(|id| fs::remove_dir_all(dir(site, *id)).unwrap());
}

async fn stop(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

async fn notes(node: &Node) -> Vec<String> {
    node.read(|notes| notes.0.clone()).await.unwrap()
}

/// Three founders that all have the note `old`.
async fn found(site: &Site) -> [Node; 3] {
    let nodes = [start(site, 1, ALL).await, start(site, 2, ALL).await, start(site, 3, ALL).await];
    nodes[0].submit("old".into()).await.unwrap();
    for node in &nodes {
        assert_eq!(notes(node).await, ["old"]);
    }
    nodes
}
