//! A node calls its own copies without the address at which the others reach it.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_reach_its_advertised_address_verifies_its_own_copy() {
    let cluster = start(1).await;
    let only = node(&cluster, NodeId(1));
    cluster.isolate(only.id());
    only.create(SHARD, 1).await.unwrap();
    assert_eq!(only.shard(SHARD).submit(1).await, Ok(1));
    only.shard(SHARD).verify().await.unwrap();
}
