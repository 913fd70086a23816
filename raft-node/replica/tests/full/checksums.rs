//! Comparing the members' states.

use std::assert_matches;

use raft_core::NodeId;
use raft_node_replica::testing::{TestCluster, TestError};
use raft_node_replica::{Replica, VerifyError};
use testkit::apps::{Alarms, Counter, Gated};

use crate::calculator::{Calculator, Command};

#[tokio::test]
async fn an_apply_that_is_not_deterministic_is_found() {
    let cluster = TestCluster::<Calculator>::start(3).await.unwrap();
    let follower = cluster.follower().await.unwrap();
    let (index, _) = follower.submit_with_index(Command::Add(1)).await.unwrap();
    assert!(follower.verify().await.unwrap() > index);
    cluster.compare().await.unwrap();

    follower.submit(Command::AddRandom).await.unwrap();
    let error = follower.verify().await.unwrap_err();
    assert_eq!(error.to_string(), "the states differ: node 1 against node 2 against node 3");
    assert_matches!(cluster.verify().await, Err(TestError::Verify(VerifyError::Differ { .. })));
    assert_matches!(cluster.compare().await, Err(TestError::Differs(..)));
}

#[tokio::test]
async fn a_member_without_a_checksum_is_never_taken_for_equal() {
    let mut cluster = TestCluster::<Alarms<false>>::start(1).await.unwrap();
    let error = cluster.verify().await.unwrap_err();
    assert_eq!(error.to_string(), "node 1 is not compared: its application gives no `checksum`");
    cluster.crash(NodeId(1)).await.unwrap();

    let mut cluster = TestCluster::<Counter>::start(3).await.unwrap();
    let down = cluster.follower().await.unwrap().id();
    cluster.crash(down).await.unwrap();
    let outcome = cluster.leader().await.unwrap().verify().await;
    assert_matches!(outcome, Err(VerifyError::NotCompared { nodes, .. }) if nodes.keys().eq([&down]));
}

#[tokio::test]
async fn the_test_cluster_finds_states_that_differ_and_snapshots_that_lose_something() {
    let sums = |id: NodeId| Replica::builder(Counter(id.0));
    let outcome = TestCluster::start_with(2, sums).await.unwrap().compare().await;
    assert_matches!(outcome, Err(TestError::Differs(..)));
    let unsaved = |_| Replica::builder(Calculator::<false> { is_fixed: true, ..Calculator::default() });
    let outcome = TestCluster::start_with(1, unsaved).await.unwrap().compare().await;
    assert_matches!(outcome, Err(TestError::Snapshot(_)));
}

#[tokio::test]
async fn a_restart_computes_no_old_checksum_but_the_next_one() {
    let app = Gated::default();
    let checksums = app.gates.checksum.clone();
    let mut cluster = TestCluster::start_with(3, move |_| Replica::builder(app.clone())).await.unwrap();
    cluster.verify().await.unwrap();
    let id = cluster.follower().await.unwrap().id();
    cluster.crash(id).await.unwrap();
    // The node finds the first request in its log, and gets this one from the leader.
    cluster.verify().await.unwrap_err();
    assert_eq!(checksums.calls(), 5);
    cluster.restart(id).await.unwrap();
    cluster.verify().await.unwrap();
    assert_eq!(checksums.calls(), 5 + 3);
}
