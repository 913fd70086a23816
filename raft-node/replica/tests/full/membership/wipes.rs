//! A node that returns with an empty directory, under its old id.

use std::time::Duration;

use raft_node_replica::Replica;
use raft_node_replica::testing::TestCluster;
use testkit::apps::Counter;
use testkit::{TIMEOUT, eventually};

/// The leader goes on sending to a removed member for an election timeout, and the new node connects within that time.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_is_not_taken_for_one_whose_disk_was_reverted() {
    let builder = |_| {
        Replica::builder(Counter::default()).timeout(TIMEOUT).tune(|config| {
            config.election_timeout = Duration::from_secs(6);
            // So that one arrives before the leader has found out what the new node has.
            config.heartbeat_interval = Duration::from_micros(300);
        })
    };
    let mut cluster = TestCluster::start_with(1, builder).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let (id, address) = cluster.start_spare().await.unwrap();
    leader.add_learner(id, &address).await.unwrap();
    leader.submit(1).await.unwrap();
    assert_eq!(cluster.node(id).unwrap().read(|counter| counter.0).await, Ok(1));

    cluster.crash(id).await.unwrap();
    std::fs::remove_dir_all(cluster.data_dir(id)).unwrap();
    let new = cluster.restart(id).await.unwrap();
    leader.remove_member(id).await.unwrap();
    eventually("the leader forgets the member", async || leader.raft().status().await.unwrap().followers.is_empty())
        .await;
    leader.add_learner(id, &address).await.unwrap();
    assert_eq!(new.read(|counter| counter.0).await, Ok(1));
    assert!(!new.raft().watch().borrow().was_reverted);
}
