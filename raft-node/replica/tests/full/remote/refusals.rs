//! Refusals that are one node's alone, and those that no node would lift.

use std::assert_matches;

use raft_core::{LogIndex, NodeId};
use raft_node_api::ShardId;
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{Remote, Replica, ReplicaBuilder, ReplicaError};
use testkit::apps::Counter;

use crate::support::make_leader;

const UNWILLING: NodeId = NodeId(1);
const WILLING: NodeId = NodeId(2);

fn serving() -> ReplicaBuilder<Counter> {
    Replica::builder(Counter::default()).serve_clients(|_, _| true)
}

/// A new client whose first call goes to [`UNWILLING`].
async fn remote(cluster: &TestCluster<Counter>) -> Remote<u64, u64, (), u64> {
    let address = cluster.node(UNWILLING).unwrap().raft().addresses().borrow()[&UNWILLING].clone();
    Remote::connect([address], cluster.client_tls("web").unwrap()).await.unwrap()
}

/// Repeats a call during which a busy machine has made another node the leader.
async fn led_by<T>(cluster: &TestCluster<Counter>, leader: NodeId, call: impl AsyncFn() -> T) -> T {
    loop {
        make_leader(cluster, leader).await;
        let term = async || cluster.node(leader).unwrap().raft().status().await.unwrap().current_term;
        let before = term().await;
        let outcome = call().await;
        if term().await == before {
            return outcome;
        }
    }
}

#[tokio::test]
async fn a_remote_turns_from_a_node_that_serves_no_clients() {
    let builder =
        |id| if id == UNWILLING { Replica::builder(Counter::default()) } else { serving().keep_changes(1 << 20) };
    let cluster = TestCluster::start_with(2, builder).await.unwrap();
    let submit = async || remote(&cluster).await.submit(0).await;
    assert_eq!(led_by(&cluster, WILLING, submit).await, Ok(0));
    // Only the leader takes commands.
    assert_matches!(led_by(&cluster, UNWILLING, submit).await, Err(ReplicaError::Refused(_)));

    for leader in [WILLING, UNWILLING] {
        assert_eq!(led_by(&cluster, leader, async || remote(&cluster).await.query(()).await).await, Ok(0));
        assert_eq!(led_by(&cluster, leader, async || remote(&cluster).await.query_stale(()).await).await, Ok(0));
        led_by(&cluster, leader, async || remote(&cluster).await.changes().await).await.unwrap();
    }
}

#[tokio::test]
async fn a_remote_reads_changes_at_a_node_that_keeps_them() {
    let builder = |id| serving().keep_changes(if id == UNWILLING { 0 } else { 1 << 20 });
    let cluster = TestCluster::start_with(2, builder).await.unwrap();
    let (index, _) = cluster.node(WILLING).unwrap().submit_with_index(5).await.unwrap();
    let change = remote(&cluster).await.changes_after(LogIndex(index.0 - 1)).next().await.unwrap();
    assert_eq!(change.command, Some(5));
}

#[tokio::test]
async fn a_call_for_a_shard_is_refused_by_a_cluster_without_shards() {
    let cluster = TestCluster::start_with(2, |_| serving()).await.unwrap();
    let shard = remote(&cluster).await.shard(ShardId(3));
    assert_matches!(shard.submit(1).await, Err(ReplicaError::Refused(why)) if why.contains("shard 3"));
    assert_matches!(shard.query(()).await, Err(ReplicaError::Refused(why)) if why.contains("shard 3"));
}
