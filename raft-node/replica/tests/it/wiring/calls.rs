//! Commands and reads at each member, with a failover.

use raft_core::{LogIndex, NodeId, Role};
use raft_node_replica::ReplicaError;
use raft_node_replica::testing::TestCluster;
use testkit::apps::{Counter, sees};

#[tokio::test]
async fn any_node_submits_reads_and_tells_what_it_knows() {
    let mut cluster = TestCluster::<Counter>::start(3).await.unwrap();
    for id in 1..=3 {
        let (node, next) = (cluster.node(NodeId(id)).unwrap(), cluster.node(NodeId(id % 3 + 1)).unwrap());
        assert_eq!(node.submit(1).await, Ok(id));
        assert_eq!(next.read(|counter| counter.0).await, Ok(id));
    }
    let (leader, follower) = (cluster.leader().await.unwrap(), cluster.follower().await.unwrap());
    sees(&leader, |view| view.role == Role::Leader && view.leader == Some(leader.id())).await;
    let raw = leader.raft().propose("no command").await.unwrap();
    assert!(raw.reply.starts_with(b"ignored"), "{raw:?}");
    let (index, _) = leader.submit_with_index(7).await.unwrap();
    follower.wait_applied(index).await.unwrap();
    assert_eq!(follower.read_stale(|counter| counter.0), Ok(10));

    cluster.crash(leader.id()).await.unwrap();
    assert_ne!(follower.ready().await.unwrap(), leader.id(), "it does not name the node that has crashed");
    assert_eq!(leader.submit(1).await, Err(ReplicaError::Stopped));
    assert_eq!(leader.read(|counter| counter.0).await, Err(ReplicaError::Stopped));
    assert_eq!(leader.wait_applied(LogIndex(1000)).await, Err(ReplicaError::Stopped));
    cluster.restart(leader.id()).await.unwrap();
    cluster.compare().await.unwrap();
}
