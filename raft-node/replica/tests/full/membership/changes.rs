//! Adding, replacing and removing members.

use std::fs;

use raft_core::NodeId;
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{App, Replica};
use testkit::Site;
use testkit::apps::{Counter, assert_refused, keep_no_entries, sees};

use crate::support::address;

async fn voters<A: App>(node: &Replica<A>, wanted: &[u64]) {
    let wanted: Vec<NodeId> = wanted.iter().copied().map(NodeId).collect();
    sees(node, |view| view.voters == wanted && view.learners.is_empty()).await;
}

#[tokio::test]
async fn a_learner_serves_and_is_promoted_later() {
    let mut cluster = TestCluster::<Counter>::start(1).await.unwrap();
    let (first, (id, address)) = (cluster.leader().await.unwrap(), cluster.start_spare().await.unwrap());
    for _ in 0..2 {
        first.add_learner(id, &address).await.unwrap();
    }
    assert_eq!(cluster.node(id).unwrap().submit(2).await, Ok(2));
    let learner = cluster.wipe(id).await.unwrap();
    sees(&learner, |view| view.learners == [id]).await;
    assert_eq!(learner.read(|counter| counter.0).await, Ok(2));
    first.add_voter(id, &address).await.unwrap();
    voters(&learner, &[1, 2]).await;
    assert_refused(first.add_learner(id, &address).await, "is a voter already");
}

#[tokio::test]
async fn members_are_added_replaced_and_removed_at_a_follower() {
    let builder = |_| Replica::builder(Counter::default()).snapshot_policy(keep_no_entries());
    let mut cluster = TestCluster::start_with(1, builder).await.unwrap();
    let first = cluster.leader().await.unwrap();
    first.submit(5).await.unwrap();
    first.raft().snapshot().await.unwrap();
    let first = cluster.restart(first.id()).await.unwrap();
    assert_eq!(first.read(|counter| counter.0).await, Ok(5));
    assert_eq!(first.events().borrow().restores, 1);

    let (two, at_two) = cluster.start_spare().await.unwrap();
    let adder = first.clone();
    tokio::spawn(async move { adder.add_voter(two, &at_two).await }).await.unwrap().unwrap();
    let (second, (three, at_three)) = (cluster.node(two).unwrap(), cluster.start_spare().await.unwrap());
    assert_refused(second.add_voter(three, "http://nowhere").await, "the address `http://nowhere` of node 3");
    assert_refused(second.replace_member(NodeId(9), three, &at_three).await, "node 9 is no member");
    for _ in 0..2 {
        second.add_voter(three, &at_three).await.unwrap();
    }
    voters(&second, &[1, 2, 3]).await;

    // The nodes that were added can elect a leader.
    cluster.crash(first.id()).await.unwrap();
    assert_eq!(second.submit(1).await, Ok(6));
    let (four, at_four) = cluster.start_spare().await.unwrap();
    for _ in 0..2 {
        cluster.follower().await.unwrap().replace_member(first.id(), four, &at_four).await.unwrap();
    }
    voters(&second, &[2, 3, 4]).await;

    let (leader, follower) = (cluster.leader().await.unwrap(), cluster.follower().await.unwrap());
    for _ in 0..2 {
        follower.remove_member(leader.id()).await.unwrap();
    }
    voters(&follower, &(2..=4).filter(|id| *id != leader.id().0).collect::<Vec<_>>()).await;
    assert_eq!(follower.submit(1).await, Ok(7));
    cluster.compare().await.unwrap();
}

#[tokio::test]
async fn a_node_that_has_lost_its_disk_is_replaced_and_one_with_a_log_of_its_own_is_refused() {
    let site = Site::new();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(site.builder(Counter::default(), id, &[1, 2, 3]).start().await.unwrap());
    }
    nodes[2].submit(4).await.unwrap();
    nodes.pop().unwrap().shutdown().await.unwrap();
    fs::remove_dir_all(site.data_dir(NodeId(3))).unwrap();
    nodes.push(site.builder(Counter::default(), 3, &[]).start().await.unwrap());
    assert_refused(nodes[0].add_voter(NodeId(3), &address(&site, 3)).await, "replace_member");
    nodes[0].replace_member(NodeId(3), NodeId(3), &address(&site, 3)).await.unwrap();
    assert_eq!(nodes[2].submit(1).await, Ok(5));

    nodes.push(site.builder(Counter::default(), 4, &[4]).start().await.unwrap());
    assert_refused(nodes[0].add_voter(NodeId(4), &address(&site, 4)).await, "was not started to join");
    assert_refused(nodes[0].replace_member(NodeId(1), NodeId(1), &address(&site, 4)).await, "cannot replace itself");
    voters(&nodes[0], &[1, 2, 3]).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}
