//! Nodes that the others refuse: their status says so, and they do no harm.

use std::time::Duration;

use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::Error;
use testkit::{Cluster, eventually};

/// Two founders that have lost their disks do not form a new cluster, although they are a majority: what the third one
/// has would be lost.
///
/// Here they dial the third founder. In the test without pre-votes, it dials them.
#[tokio::test]
async fn two_founders_that_have_both_forgotten_do_not_begin_anew_beside_the_last() {
    two_forget(NodeId(3), "").await;
}

/// Without pre-votes, a candidate writes its new term to the disk. After a restart it would no longer count as a node
/// that has lost its data.
#[tokio::test]
async fn two_founders_that_have_both_forgotten_do_not_begin_anew_without_pre_votes() {
    two_forget(NodeId(1), "[raft]\npre_vote = false\n").await;
}

async fn two_forget(kept: NodeId, settings: &str) {
    let mut cluster = Cluster::start_with(3, settings).await;
    cluster.client().put(b"k", b"1").await.expect("written");
    let lost = cluster.others(kept);
    for id in &lost {
        cluster.kill(*id);
        cluster.wipe(*id);
    }
    for id in &lost {
        cluster.spawn(*id);
    }
    for id in &lost {
        let status = cluster.is_not_ready(*id, "with another data directory").await;
        assert!(status.not_ready.starts_with(&format!("node {kept} knows node {id}")), "{status:?}");
        assert!(status.refusals.contains_key(&kept), "{status:?}");
    }
    let client = cluster.client_with(|config| config.timeout = Duration::from_secs(1));
    // Requests of clients do not make them campaign.
    assert!(client.put(b"k", b"2").await.is_err(), "there is no majority that has what was there");
    assert!(client.get(b"k", Consistency::Linearizable).await.is_err());
    // Much longer than an election takes, and than they would wait for one that they cannot reach.
    tokio::time::sleep(Duration::from_secs(7)).await;
    for id in &lost {
        let status = client.status(*id).await.expect("it answers");
        assert_eq!((status.term, &*status.role, status.last_index), (0, "follower", 0), "{status:?}");
    }
    let found = client.get(b"k", Consistency::Linearizable).await;
    assert!(found.is_err(), "there is no majority that has it: {found:?}");
    assert!(client.status(kept).await.expect("it answers").last_index > 0, "what there was is there");
    // Nor do they campaign after a restart.
    for id in &lost {
        cluster.kill(*id);
        cluster.restart(*id).await;
        cluster.is_not_ready(*id, "with another data directory").await;
        assert_eq!(client.status(*id).await.expect("it answers").term, 0);
    }
}

/// Covers both cases: the node dials the others, or they dial it.
#[tokio::test]
async fn a_node_that_was_removed_while_it_was_down_says_so_when_it_is_started() {
    for removed in [1, 3].map(NodeId) {
        let mut cluster = Cluster::start(3).await;
        cluster.client().put(b"k", b"1").await.expect("written");
        cluster.kill(removed);
        cluster.leader().await;
        cluster.run(&format!("member remove {removed}")).assert_code(0);
        cluster.restart(removed).await;
        let status = cluster.is_not_ready(removed, "is no member").await;
        assert!(status.not_ready.contains("it can be stopped"), "{status:?}");
        cluster.client().put(b"k", b"2").await.expect("the others go on");
    }
}

/// A learner that has lost its disk cannot become a voter. `member add` says so at once, instead of waiting for it in
/// vain.
#[tokio::test]
async fn a_learner_with_an_emptied_disk_is_to_be_removed_first() {
    let mut cluster = Cluster::prepare_to_grow(1, 2, "");
    cluster.start_all().await;
    cluster.add_learner(NodeId(2)).await;
    cluster.kill(NodeId(2));
    cluster.wipe(NodeId(2));
    cluster.restart(NodeId(2)).await;
    let address = cluster.address(NodeId(2));
    cluster
        .run(&format!("member add 2 {address}"))
        .assert_says(1, "another data directory")
        .assert_says(1, "raft-node member replace 2");
    cluster.is_not_ready(NodeId(2), "run `raft-node member replace 2`").await;
    cluster.run("member remove 2").assert_code(0);
    // By now it may know that it was removed.
    cluster.is_not_ready(NodeId(2), "`raft-node member add 2 ADDRESS`").await;
    cluster.add_voter(NodeId(2)).await;
}

#[tokio::test]
async fn a_client_that_knows_only_a_node_that_is_no_member_is_told_so() {
    let mut cluster = Cluster::prepare_to_grow(2, 3, "");
    for id in cluster.ids() {
        cluster.restart(id).await;
    }
    eventually("node 2 is removed", async || cluster.run("member remove 2 --timeout 30s").code == 0).await;
    for (id, expected) in [(NodeId(2), "no member"), (NodeId(3), "belongs to no cluster yet")] {
        for is_write in [false, true] {
            let is_told = async || {
                let client = cluster.client_with(|config| {
                    config.nodes.retain(|node, _| *node == id);
                    config.timeout = Duration::from_secs(1);
                });
                let error = if is_write {
                    client.put(b"k", b"v").await.err()
                } else {
                    client.get(b"k", Consistency::Linearizable).await.err()
                };
                error.filter(|error| matches!(error, Error::Timeout { .. }) && error.to_string().contains(expected))
            };
            eventually(expected, is_told).await;
        }
    }
}
