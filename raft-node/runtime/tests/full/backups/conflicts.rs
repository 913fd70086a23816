//! A builder asks the other nodes before it recovers or restores a node.

use std::assert_matches;

use raft_node_runtime::{ConflictKind, StartError, back_up};
use testkit::eventually;
use testkit::machines::Counter;
use testkit::nodes::{IDS, Nodes, THREE};

/// These nodes have no service for clients, and take no forwarded requests.
#[tokio::test]
async fn a_recovery_and_a_restore_find_the_leader_of_a_cluster_that_serves_no_clients() {
    let nodes = Nodes::quic(IDS);
    for id in IDS {
        nodes.start_raft(id, Counter::default()).await;
    }
    eventually("node 3 has a state", async || nodes.raft(THREE).applied().await.unwrap().0 > 1).await;
    let backup = nodes.site().dir().join("backup");
    nodes.raft(THREE).snapshot().await.unwrap();
    back_up(&nodes.site().data_dir(THREE), &backup).unwrap();
    nodes.stop(THREE).await;

    let builder = || nodes.raft_builder(THREE, Counter::default());
    let recovered = builder().survivor_async().await.unwrap().recover_async().await;
    assert_matches!(recovered, Err(StartError::Conflict(conflict)) if conflict.kind() == ConflictKind::Leads);
    nodes.wipe(THREE);
    let restored = builder().restore_async(&backup).await;
    assert_matches!(restored, Err(StartError::Conflict(conflict)) if conflict.kind() == ConflictKind::LeadsOriginal);
    nodes.stop_all().await;
}
