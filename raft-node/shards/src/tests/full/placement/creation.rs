//! New shards while nodes are down.

use crate::tests::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_new_shard_avoids_nodes_that_are_down() {
    let mut cluster = start(5).await;
    let (busy, dead) = create(&node(&cluster, NodeId(1)), ShardId(1), 3).await;
    for id in dead {
        cluster.crash(id).await.unwrap();
    }
    let node = node(&cluster, busy[0]);
    node.create(SHARD, 3).await.unwrap();
    let placed = node.placement().await.unwrap().shards[&SHARD].clone();
    assert_eq!((placed.generation, placed.voters), (1, busy.into_iter().collect()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_has_never_had_a_leader_is_placed_anew() {
    let mut cluster = start(5).await;
    let (first, dead) = (node(&cluster, NodeId(1)), [4, 5].map(NodeId));
    for id in dead {
        cluster.crash(id).await.unwrap();
    }
    // As if the two had crashed just after they were chosen.
    let [created, recovered] = [SHARD, ShardId(8)];
    for shard in [created, recovered] {
        first.host.submit(Command::Create { shard, nodes: vec![NodeId(2), dead[0], dead[1]] }).await.unwrap();
    }
    tokio::try_join!(first.create(created, 3), first.recover(recovered, 3)).unwrap();
    for shard in [created, recovered] {
        assert_eq!(first.shard(shard).submit(1).await, Ok(1));
    }
}
