//! Tests on real nodes, and what they share.
//!
//! They are inside the crate because many put a node into a state that only its private parts can reach on purpose.

mod full;
mod wiring;

use std::assert_matches;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use raft_core::NodeId;
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{App, OnDisk, Replica, ReplicaError, Replicated};
use testkit::apps::{Counter, DiskCounter, assert_refused};
use testkit::{Increments, Load, Site, TIMEOUT, eventually};
use tokio::time::sleep;

use crate::map::Command;
use crate::{Placement, ShardId, ShardPlacement, Shards, ShardsBuilder, Trouble};

const SHARD: ShardId = ShardId(7);

type Cluster = TestCluster<Shards<Counter>>;

fn builder() -> ShardsBuilder<Counter> {
    Shards::builder(|_| Counter::default()).timeout(TIMEOUT).serve_clients(|_, shard, _| shard.is_some())
}

fn on_disk() -> ShardsBuilder<OnDisk<DiskCounter>> {
    Shards::on_disk(|_, dir| DiskCounter::open(dir)).timeout(TIMEOUT)
}

/// The file with the state of a node's copy of [`SHARD`].
fn state_file(node: &Shards<OnDisk<DiskCounter>>) -> PathBuf {
    node.host.groups.folder(SHARD.group(1)).join("state/sum")
}

/// Starts so many nodes, and waits until all are in the map.
async fn start_with<A: Replicated>(
    nodes: u64,
    builder: impl Fn(NodeId) -> ShardsBuilder<A> + Send + Sync + 'static,
) -> TestCluster<Shards<A>> {
    let cluster = TestCluster::start_with(nodes, builder).await.unwrap();
    map_has_nodes(&node(&cluster, NodeId(1)), nodes).await;
    cluster
}

async fn start(nodes: u64) -> Cluster {
    start_with(nodes, |_| builder()).await
}

fn node<A: Replicated>(cluster: &TestCluster<Shards<A>>, id: NodeId) -> Shards<A> {
    cluster.node(id).unwrap()
}

async fn map_has_nodes<A: Replicated>(node: &Shards<A>, count: u64) {
    eventually("all nodes are in the map", async || node.placement().await.unwrap().nodes.len() as u64 == count).await;
}

/// Creates a shard. Returns the nodes with a copy, and then the others.
async fn create<A: Replicated>(node: &Shards<A>, shard: ShardId, copies: usize) -> (Vec<NodeId>, Vec<NodeId>) {
    node.create(shard, copies).await.unwrap();
    let placement = node.placement().await.unwrap();
    let wanted = placement.shards[&shard].wanted.clone();
    let others = placement.nodes.into_keys().filter(|id| !wanted.contains(id)).collect();
    (wanted, others)
}

/// Waits until all nodes in the map have the copies that it wants of them, and no others.
async fn settled<A: Replicated>(cluster: &TestCluster<Shards<A>>) -> Placement {
    let asked = cluster.leader().await.unwrap();
    eventually("the copies are where the map wants them", async || {
        let placement = asked.placement().await.unwrap();
        let has_its_copies = |id: &NodeId| {
            let wanted = placement.shards.iter().filter(|(_, shard)| shard.wanted.contains(id));
            node(cluster, *id).local_shards().iter().eq(wanted.map(|(shard, _)| shard))
        };
        let is_settled =
            placement.shards.values().all(ShardPlacement::is_settled) && placement.nodes.keys().all(has_its_copies);
        if is_settled { Ok(placement) } else { Err(placement) }
    })
    .await
}

/// Waits until all copies of all shards have the same state. A `verify` also fails if a leader changes meanwhile.
async fn verifies<A: Replicated>(cluster: &TestCluster<Shards<A>>) {
    eventually("the copies agree", async || cluster.verify().await).await;
}

/// Waits until a node serves its copy of [`SHARD`].
async fn local_copy<A: Replicated>(node: &Shards<A>) -> Replica<A> {
    eventually("the node serves its copy", async || node.local(SHARD)).await
}

/// As [`local_copy`], and until the copy has applied all that is committed.
async fn ready_copy<A: Replicated>(node: &Shards<A>) -> Replica<A> {
    let copy = local_copy(node).await;
    copy.ready().await.unwrap();
    copy
}

/// As [`local_copy`], and until the node reports no trouble.
async fn sound_copy<A: Replicated>(node: &Shards<A>) -> Replica<A> {
    eventually("the copy is sound", async || node.local(SHARD).filter(|_| node.troubles().is_empty())).await
}

async fn all_have_copies<A: Replicated>(cluster: &TestCluster<Shards<A>>, ids: &[NodeId]) {
    for id in ids {
        local_copy(&node(cluster, *id)).await;
    }
}

/// Waits until a node's copy of [`SHARD`] has this `sum`, without asking the leader.
async fn has_applied(node: &Shards<Counter>, sum: u64) {
    let has_sum = |copy: Replica<Counter>| copy.read_stale(|counter| counter.0) == Ok(sum);
    eventually("the copy has the sum", async || node.local(SHARD).is_some_and(has_sum)).await;
}

/// Waits until a node reports such a trouble of [`SHARD`], and returns it.
async fn reports<A: Replicated>(node: &Shards<A>, wanted: impl Fn(&Trouble) -> bool) -> Trouble {
    eventually("the node reports the trouble", async || {
        let troubles = node.troubles();
        let found = troubles.iter().find(|(shard, trouble)| *shard == SHARD && wanted(trouble));
        found.map(|(_, trouble)| trouble.clone()).ok_or(troubles)
    })
    .await
}

/// Waits until a node reports these troubles, and no others.
async fn reports_only<A: Replicated>(node: &Shards<A>, wanted: &[(ShardId, Trouble)]) {
    eventually(&format!("the node reports {wanted:?}"), async || {
        let troubles = node.troubles();
        (troubles == wanted).ok_or(troubles)
    })
    .await;
}

/// Starts a worker that adds 1 to [`SHARD`] by `submit`, again and again. No command may fail.
fn increment<F>(load: &mut Load<Option<u64>>, submit: impl Fn() -> F + Send + 'static)
where
    F: Future<Output = Result<u64, ReplicaError>> + Send,
{
    load.spawn("counter", move |_| {
        let submitted = submit();
        async move {
            // Leaves processor time to the moves.
            sleep(Duration::from_millis(2)).await;
            testkit::Outcome::Acknowledged(Some(submitted.await.unwrap()))
        }
    });
}

fn increment_at(load: &mut Load<Option<u64>>, node: &Shards<Counter>) {
    let shard = node.shard(SHARD);
    increment(load, move || {
        let shard = shard.clone();
        async move { shard.submit(1).await }
    });
}

/// Ends a load, and checks that each command has counted exactly once. Returns their number.
async fn counted_once(load: Load<Option<u64>>) -> u64 {
    let history = load.finish().await;
    history.check::<Increments>();
    history.acknowledged() as u64
}
