//! Disaster recovery: a shard or the home group has lost its majority.

mod best_copy;
mod home_group;
mod interrupted;
mod old_generations;

use crate::tests::*;

/// Five nodes. The shard has the sum 1 on each of the three nodes that are returned first.
async fn start_with_shard<A>(
    builder: impl Fn(NodeId) -> ShardsBuilder<A> + Send + Sync + 'static,
) -> (TestCluster<Shards<A>>, [NodeId; 3], [NodeId; 2])
where
    A: Replicated<Command = u64, Reply = u64>,
{
    let cluster = start_with(5, builder).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    assert_eq!(node(&cluster, holders[0]).shard(SHARD).submit(1).await, Ok(1));
    for holder in &holders {
        ready_copy(&node(&cluster, *holder)).await;
    }
    (cluster, holders.try_into().unwrap(), others.try_into().unwrap())
}

/// Makes a node the leader of the home group.
async fn lead_home(cluster: &Cluster, id: NodeId) {
    eventually("the node leads the home group", async || {
        let leader = cluster.leader().await.unwrap();
        leader.id() == id || leader.raft().transfer_leadership(Some(id)).await.is_ok()
    })
    .await;
}
