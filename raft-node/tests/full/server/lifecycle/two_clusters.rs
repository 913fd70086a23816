//! The program and its clients beside a second cluster: one that was restored, recovered or begun anew.

use std::fs;
use std::time::Duration;

use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::{Client, Error};
use testkit::{Cluster, catches_up, eventually};

/// Makes the file `backup` in the cluster's directory.
async fn back_up(cluster: &Cluster, id: NodeId) {
    cluster.client().snapshot(id, Duration::from_secs(30)).await.expect("made");
    cluster.run_on(id, "backup backup").assert_code(0);
}

async fn value(client: &Client) -> Result<Option<Vec<u8>>, Error> {
    Ok(client.get(b"k", Consistency::Linearizable).await?.map(|found| found.value.to_vec()))
}

#[tokio::test]
async fn a_backup_is_restored_beside_a_leader_only_at_another_address() {
    let mut cluster = Cluster::start(3).await;
    let id = NodeId(1);
    cluster.client().put(b"k", b"old").await.expect("written");
    back_up(&cluster, id).await;
    cluster.kill(id);
    cluster.wipe(id);
    cluster.run_on(id, "restore backup").assert_says(1, "leads a cluster with this address");
    assert!(!cluster.file(id, "data").exists());

    let client = cluster.client();
    client.put(b"k", b"new").await.expect("written");
    cluster.relocate(&[id], &[id]);
    cluster.run_on(id, "restore backup").assert_code(0);
    cluster.restart(id).await;
    // A client that learns of the drill stays with its cluster, and the drill goes on.
    client.add_node(id, cluster.address(id));
    let refused = eventually("the client compares the clusters", async || {
        let outcome = client.read_at(id, bytes::Bytes::new(), Consistency::Stale).await;
        Some(outcome.expect_err("it is of another cluster").to_string()).filter(|why| why.contains("cluster UUID"))
    })
    .await;
    assert!(refused.contains("belongs to a separate cluster"), "{refused}");
    assert_eq!(value(&client).await, Ok(Some(b"new".to_vec())));
}

#[tokio::test]
async fn a_client_follows_a_restore_but_not_a_cluster_that_began_anew() {
    let mut cluster = Cluster::start(1).await;
    let id = NodeId(1);
    let client = cluster.client();
    client.put(b"k", b"old").await.expect("written");
    back_up(&cluster, id).await;
    cluster.kill(id);
    cluster.wipe(id);
    cluster.restart(id).await;
    cluster.leader().await;
    cluster.client().put(b"k", b"empty").await.expect("written");
    let refused = value(&client).await.expect_err("it is another cluster").to_string();
    assert_eq!(refused.matches("cluster UUID").count(), 2, "{refused}");

    for _ in 0..2 {
        cluster.kill(id);
        cluster.wipe(id);
        cluster.run_on(id, "restore backup").assert_code(0);
        cluster.restart(id).await;
        cluster.leader().await;
        assert_eq!(value(&client).await, Ok(Some(b"old".to_vec())));
    }
}

#[tokio::test]
async fn a_node_that_cannot_resolve_a_peer_is_recovered_only_with_the_override() {
    let mut cluster = Cluster::start(3).await;
    let (id, file) = (NodeId(1), cluster.file(NodeId(1), "toml"));
    cluster.client().put(b"k", b"old").await.expect("written");
    catches_up(&cluster.client(), id).await;
    cluster.kill_all();
    let text = fs::read_to_string(&file).expect("read").replace(&cluster.address(NodeId(2)), "gone.invalid:7400");
    fs::write(&file, text).expect("written");
    cluster.run_on(id, "recover --force").assert_says(1, "cannot resolve").assert_says(1, "--assume-lost");
    cluster.run_on(id, "recover --force --assume-lost").assert_code(0);
}

#[tokio::test]
async fn a_client_does_not_stay_with_a_node_that_has_never_served_it() {
    let mut cluster = Cluster::start(3).await;
    let (old, others) = (NodeId(1), [NodeId(2), NodeId(3)]);
    cluster.client().put(b"k", b"old").await.expect("written");
    catches_up(&cluster.client(), old).await;
    cluster.kill_all();
    for id in others {
        cluster.wipe(id);
        cluster.ask_for_cluster(id);
        cluster.spawn(id);
    }
    cluster.client_with(|config| config.timeout = Duration::from_mins(1)).put(b"k", b"new").await.expect("written");
    cluster.restart(old).await;
    let client = cluster.client_with(|config| config.read_from = [old].into());
    client.status(old).await.expect("it is connected");
    for _ in 0..2 {
        assert_eq!(value(&client).await, Ok(Some(b"new".to_vec())));
    }
}
