//! The program and its clients beside a second cluster: one that was restored, recovered or begun anew.

use std::fs;
use std::path::Path;
use std::time::Duration;

use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::{Client, Error};

use super::cluster::{Cluster, program};
use super::members::catches_up;

/// Runs a command with the file of a node. Returns whether it has succeeded, and what it has printed.
fn run(cluster: &Cluster, id: NodeId, command: &str, argument: impl AsRef<Path>) -> (bool, String) {
    let mut program = program();
    program.arg(command).arg("--config").arg(cluster.file(id, "toml")).arg(argument.as_ref());
    let output = program.output().expect("it runs");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

async fn back_up(cluster: &Cluster, id: NodeId) -> std::path::PathBuf {
    let file = cluster.dir().join("backup");
    cluster.client().snapshot(id, Duration::from_secs(30)).await.expect("made");
    let (is_done, text) = run(cluster, id, "backup", &file);
    assert!(is_done, "{text}");
    file
}

async fn value(client: &Client) -> Result<Option<Vec<u8>>, Error> {
    Ok(client.get(b"k", Consistency::Linearizable).await?.map(|found| found.value.to_vec()))
}

#[tokio::test]
async fn a_backup_is_restored_beside_a_leader_only_at_another_address() {
    let mut cluster = Cluster::start(3).await;
    let id = NodeId(1);
    cluster.client().put(b"k", b"old").await.expect("written");
    let backup = back_up(&cluster, id).await;
    cluster.kill(id);
    cluster.wipe(id);
    let (is_done, text) = run(&cluster, id, "restore", &backup);
    assert!(!is_done && text.contains("leads a cluster that has or had a member at this node's address"), "{text}");
    assert!(!cluster.file(id, "data").exists());

    let client = cluster.client();
    client.put(b"k", b"new").await.expect("written");
    cluster.relocate(&[id], &[id]);
    let (is_done, text) = run(&cluster, id, "restore", &backup);
    assert!(is_done, "{text}");
    cluster.restart(id).await;
    // A client that learns of the drill stays with its cluster, and the drill goes on.
    client.add_node(id, cluster.address(id));
    let refused = loop {
        let outcome = client.read_at(id, bytes::Bytes::new(), Consistency::Stale).await;
        let why = outcome.expect_err("it is of another cluster").to_string();
        if why.contains("founding id") {
            break why;
        }
    };
    assert!(refused.contains("belongs to a separate cluster"), "{refused}");
    assert_eq!(value(&client).await, Ok(Some(b"new".to_vec())));
}

#[tokio::test]
async fn a_client_follows_a_restore_but_not_a_cluster_that_began_anew() {
    let mut cluster = Cluster::start(1).await;
    let id = NodeId(1);
    let client = cluster.client();
    client.put(b"k", b"old").await.expect("written");
    let backup = back_up(&cluster, id).await;
    cluster.kill(id);
    cluster.wipe(id);
    cluster.restart(id).await;
    cluster.client().put(b"k", b"empty").await.expect("written");
    let refused = value(&client).await.expect_err("it is another cluster").to_string();
    assert_eq!(refused.matches("founding id").count(), 2, "{refused}");

    for _ in 0..2 {
        cluster.kill(id);
        cluster.wipe(id);
        let (is_done, text) = run(&cluster, id, "restore", &backup);
        assert!(is_done, "{text}");
        cluster.restart(id).await;
        cluster.leader().await;
        assert_eq!(value(&client).await, Ok(Some(b"old".to_vec())));
    }
}

#[tokio::test]
async fn a_node_is_not_recovered_while_a_survivor_has_more() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let others: Vec<_> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    let (behind, newer) = (others[0], others[1]);
    let client = cluster.client();
    client.put(b"k", b"old").await.expect("written");
    catches_up(&client, behind).await;
    cluster.kill(behind);
    client.put(b"k", b"new").await.expect("written");
    client.read_at(newer, bytes::Bytes::new(), Consistency::Linearizable).await.expect("it knows of the commit");
    cluster.kill(leader);
    fs::remove_dir_all(cluster.file(leader, "data")).expect("removed");
    let (is_done, text) = run(&cluster, behind, "recover", "--force");
    let named = format!("node {newer} at {} has entries that this node lacks", cluster.address(newer));
    assert!(!is_done && text.contains(&named), "{text}");

    cluster.terminate(newer);
    cluster.restart(behind).await;
    let (is_done, text) = run(&cluster, newer, "recover", "--force");
    assert!(is_done, "{text}");

    cluster.kill(behind);
    cluster.restart(newer).await;
    let (is_done, text) = run(&cluster, behind, "recover", "--force");
    assert!(!is_done && text.contains("has been recovered or restored already"), "{text}");
}

#[tokio::test]
async fn a_node_that_cannot_resolve_a_peer_is_recovered_only_with_the_override() {
    let mut cluster = Cluster::start(3).await;
    let (id, file) = (NodeId(1), cluster.file(NodeId(1), "toml"));
    cluster.client().put(b"k", b"old").await.expect("written");
    catches_up(&cluster.client(), id).await;
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    let text = fs::read_to_string(&file).expect("read").replace(&cluster.address(NodeId(2)), "gone.invalid:7400");
    fs::write(&file, text).expect("written");
    let (code, text) = cluster.run(Some(id), &["recover", "--force"]);
    assert!(code == 1 && text.contains("cannot resolve") && text.contains("--assume-lost"), "{text}");
    let (code, text) = cluster.run(Some(id), &["recover", "--force", "--assume-lost"]);
    assert_eq!(code, 0, "{text}");
}

#[tokio::test]
async fn a_client_does_not_stay_with_a_node_that_has_never_served_it() {
    let mut cluster = Cluster::start(3).await;
    let (old, others) = (NodeId(1), [NodeId(2), NodeId(3)]);
    cluster.client().put(b"k", b"old").await.expect("written");
    catches_up(&cluster.client(), old).await;
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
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

#[tokio::test]
async fn a_restore_asks_the_listed_peers_also_if_the_backup_has_other_addresses() {
    let mut cluster = Cluster::start(3).await;
    let (id, all) = (NodeId(1), cluster.ids());
    cluster.client().put(b"k", b"old").await.expect("written");
    let backup = back_up(&cluster, id).await;
    all.iter().for_each(|id| cluster.kill(*id));
    cluster.wipe(id);
    cluster.relocate(&all[1..], &all);
    all[1..].iter().for_each(|id| cluster.spawn(*id));
    cluster.leader().await;
    let (is_done, text) = run(&cluster, id, "restore", &backup);
    assert!(!is_done && text.contains("so nothing was restored"), "{text}");
}
