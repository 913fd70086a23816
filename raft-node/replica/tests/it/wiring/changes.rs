//! The stream of changes, also across a snapshot and a restart.

use std::assert_matches;

use raft_node_replica::testing::TestCluster;
use raft_node_replica::{GapCause, Replica, ReplicaError};
use testkit::apps::{Counter, keep_no_entries};
use testkit::soon;

#[tokio::test]
async fn each_node_streams_the_commands_with_their_indexes_until_it_stops() {
    let cluster = TestCluster::<Counter>::start(3).await.unwrap();
    let (leader, follower) = (cluster.leader().await.unwrap(), cluster.follower().await.unwrap());
    let streams = [leader.changes(), follower.changes()];
    let mut indexes = Vec::new();
    for add in 1..=3 {
        indexes.push(follower.submit_with_index(add).await.unwrap().0);
        // This fails if another node leads by now.
        let _ = leader.raft().propose("no command").await;
    }
    follower.ready().await.unwrap();
    assert_eq!(follower.changes_after(indexes[1]).next().await.unwrap().index, indexes[2]);

    leader.ready().await.unwrap();
    follower.shutdown().await.unwrap();
    leader.raft().shutdown();
    for mut changes in streams {
        for ((add, sum), index) in [(1, 1), (2, 3), (3, 6)].into_iter().zip(&indexes) {
            let change = soon("a change", changes.next()).await.unwrap();
            assert_eq!((change.index, change.command), (*index, Some(add)));
            assert_eq!((change.time, change.reply), (None, Some(sum)));
        }
        assert_eq!(soon("a change", changes.next()).await, Err(ReplicaError::Stopped));
    }
}

#[tokio::test]
async fn a_node_keeps_the_changes_of_its_replay_and_announces_those_in_its_snapshot() {
    let builder = |_| Replica::builder(Counter(0)).snapshot_policy(keep_no_entries()).keep_changes(1 << 20);
    let mut cluster = TestCluster::start_with(1, builder).await.unwrap();
    let node = cluster.leader().await.unwrap();
    let (first, _) = node.submit_with_index(1).await.unwrap();
    let (second, _) = node.submit_with_index(2).await.unwrap();
    let node = cluster.restart(node.id()).await.unwrap();
    node.ready().await.unwrap();
    assert_eq!(soon("a change", node.changes_after(first).next()).await.unwrap().command, Some(2));

    node.raft().snapshot().await.unwrap();
    node.submit(3).await.unwrap();
    let mut changes = cluster.restart(node.id()).await.unwrap().changes_after(first);
    let gap = soon("the gap", changes.next()).await;
    assert_matches!(gap, Err(ReplicaError::Missed { resume_after, cause: GapCause::NotKept, .. }) if resume_after == second);
    let change = soon("a change", changes.next()).await.unwrap();
    assert_eq!((change.command, change.reply), (Some(3), Some(6)));
}
