//! Drains, balances, zones and preferred leaders.

use crate::tests::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_grows_balances_spreads_its_leaders_and_shrinks() {
    let mut cluster = start(3).await;
    let first = node(&cluster, NodeId(1));
    let shards = || (0..4).map(ShardId);
    for shard in shards() {
        first.create(shard, 3).await.unwrap();
        first.shard(shard).submit(shard.0.into()).await.unwrap();
    }
    assert_refused(first.drain(NodeId(2)).await, "needs 3 nodes, but only 2");

    let (new, address) = cluster.start_spare().await.unwrap();
    first.add_node(new, &address).await.unwrap();
    first.balance().await.unwrap();
    settled(&cluster).await;
    (1..=4).for_each(|id| assert_eq!(node(&cluster, NodeId(id)).local_shards().len(), 3));
    for (shard, placed) in first.placement().await.unwrap().shards {
        let preferred = node(&cluster, placed.wanted[0]);
        // `ready` keeps the shard awake. After a hand-over that has failed, a sleeping shard would keep its leader.
        eventually("the preferred copy leads", async || {
            let Some(copy) = preferred.local(shard) else { return false };
            copy.ready().await == Ok(preferred.id())
        })
        .await;
    }

    // The node that was added founds a shard, too.
    assert!(create(&first, SHARD, 4).await.0.contains(&new));
    settled(&cluster).await;
    verifies(&cluster).await;
    first.delete(SHARD).await.unwrap();

    cluster.crash(NodeId(2)).await.unwrap();
    first.remove_node(NodeId(2)).await.unwrap();
    assert!(settled(&cluster).await.nodes.keys().eq(&[NodeId(1), NodeId(3), new]));
    for shard in shards() {
        assert_eq!(node(&cluster, new).shard(shard).query(()).await, Ok(shard.0.into()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_keep_to_different_zones_through_a_drain() {
    let cluster = start_with(4, |id| builder().zone(if id.0 <= 2 { "east" } else { "west" })).await;
    let first = node(&cluster, NodeId(1));
    for shard in (0..4).map(ShardId) {
        first.create(shard, 2).await.unwrap();
    }
    first.drain(NodeId(1)).await.unwrap();
    let placement = settled(&cluster).await;
    assert_eq!(first.local_shards(), []);
    for shard in placement.shards.values() {
        assert_eq!(shard.voters.iter().filter(|id| id.0 <= 2).count(), 1, "{placement:?}");
    }

    first.undrain(NodeId(1)).await.unwrap();
    first.balance().await.unwrap();
    settled(&cluster).await;
    assert_eq!(first.local_shards().len(), 2);
}
