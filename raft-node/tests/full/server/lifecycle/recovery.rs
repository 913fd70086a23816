//! A majority of the disks is lost for good, and one node goes on.

use std::fs;
use std::time::Duration;

use raft_core::NodeId;
use raft_node::Consistency;
use raft_storage::Engine;
use serde_json::Value;
use testkit::{Cluster, Run as _, catches_up};

/// Settings with which the beginning of the log is soon compacted.
const OFTEN: &str = "[snapshot]\nbytes = 65536\nkeep_entries = 10\nkeep_bytes = 16384\n";
const KEYS: u32 = 200;

#[tokio::test]
async fn the_last_of_three_disks_carries_on_with_a_journal() {
    one_is_left(2).await;
}

#[tokio::test]
async fn the_last_of_three_disks_carries_on_with_rocksdb() {
    one_is_left(3).await;
}

async fn one_is_left(kept: u64) {
    let (kept, other, lost) = (NodeId(kept), NodeId(1), NodeId(5 - kept));
    let mut cluster = Cluster::start_with(3, OFTEN).await;
    let client = cluster.client();
    for n in 0..KEYS {
        client.put(&n.to_be_bytes(), &[n as u8; 1024]).await.expect("written");
    }
    catches_up(&client, kept).await;
    for id in [other, lost] {
        cluster.kill(id);
    }
    // One of the two disks is kept aside, and comes back later.
    let aside = cluster.dir().join("aside");
    fs::rename(cluster.file(other, "data"), &aside).expect("renamed");
    cluster.wipe(lost);

    cluster.run_on(kept, "recover --force").assert_says(1, &format!("node {kept} runs, and has to be stopped first"));
    cluster.terminate(kept);
    cluster.run_on(kept, "recover").assert_says(6, "Nothing was changed").assert_says(6, "`join = false`, remove that");
    let found = cluster.run_on(kept, "recover --json").assert_code(6).json();
    assert_eq!((&found["recovered"], &found["voters"]), (&false.into(), &vec![1, 2, 3].into()), "{found}");
    assert!(found["last_index"].as_u64() >= Some(KEYS.into()), "{found}");
    let done = cluster.run_on(kept, "recover --json --force").assert_code(0).json();
    assert_eq!((&done["recovered"], &done["lost"]), (&true.into(), &vec![other.0, lost.0].into()), "{done}");
    assert_eq!(done["last_index"], found["last_index"], "it has only looked before");
    let again = cluster.run_on(kept, "recover --json --force").assert_code(0).json();
    assert_eq!((&again["recovered"], &again["only_voter"]), (&false.into(), &true.into()), "{again}");

    cluster.restart(kept).await;
    assert_eq!(cluster.leader().await, kept);
    has_everything(&cluster).await;
    cluster.client().put(b"k", b"1").await.expect("it goes on alone");

    // A node that comes back with its old disk stops, and changes nothing.
    fs::rename(&aside, cluster.file(other, "data")).expect("renamed");
    cluster.restart(other).await;
    cluster.is_not_ready(other, "separate clusters").await;
    assert!(!cluster.ended(other).success() && cluster.log(other).contains("was recovered or restored without"));
    // A service manager must not restart it for ever, although it has recorded nothing.
    assert!(!cluster.file(other, "data").join("DIVERGED").exists());
    cluster.run_on(other, "serve --damage-exit-code 65").assert_says(65, "split brain");
    assert!(cluster.file(other, "data").join("log").exists());
    cluster.client().put(b"k", b"2").await.expect("it goes on alone");
    cluster.wipe(other);
    for id in [other, lost] {
        cluster.spawn_joining(id);
        cluster.add_voter(id).await;
    }
    let client = cluster.client();
    client.put(b"k", b"3").await.expect("written");
    cluster.kill(kept);
    has_everything(&cluster).await;
    let found = cluster.client().get(b"k", Consistency::Linearizable).await.expect("read").expect("kept");
    assert_eq!(&found.value[..], b"3");
}

/// Its log has parted from the survivor's in entries that it knows to be committed, so it could never acknowledge
/// anything. As one of two voters it would stop the cluster.
#[tokio::test]
async fn a_node_that_had_joined_before_a_recovery_is_not_added_with_its_old_log() {
    let (kept, joined) = (NodeId(1), NodeId(4));
    let mut cluster = Cluster::prepare_to_grow(3, 4, "");
    cluster.start_all().await;
    cluster.add_voter(joined).await;
    catches_up(&cluster.client(), kept).await;
    cluster.kill(kept);
    cluster.client().put(b"k", b"is lost").await.expect("written");
    catches_up(&cluster.client(), joined).await;
    cluster.terminate(joined);
    for id in [2, 3].map(NodeId) {
        cluster.kill(id);
    }
    cluster.run_on(kept, "recover --force").assert_code(0);
    cluster.restart(kept).await;
    let client = cluster.client();
    for _ in 0..10 {
        client.put(b"k", b"1").await.expect("it goes on alone");
    }
    // It would stop if it found the survivor at a member's address.
    cluster.kill(kept);
    cluster.relocate(&[kept], &[kept]);
    cluster.restart(kept).await;
    cluster.restart(joined).await;
    let client = cluster.client();
    let added = cluster.run(&format!("member add 4 {} --wait 3s", cluster.address(joined)));
    client.put(b"k", b"2").await.expect("it goes on alone");
    added.assert_says(1, "before the cluster was recovered");
}

#[tokio::test]
async fn a_node_is_not_recovered_while_the_others_have_a_leader_or_elect_one() {
    let mut cluster = Cluster::start(3).await;
    cluster.client().put(b"k", b"1").await.expect("written");
    let killed = cluster.leader().await;
    cluster.kill(killed);
    let text = cluster.run_on(killed, "recover --force").assert_code(1).text();
    let names = |id: &NodeId| text.contains(&format!("node {id} at {} leads this cluster", cluster.address(*id)));
    assert!(cluster.ids().iter().any(names), "{text}");
    cluster.restart(killed).await;
    catches_up(&cluster.client(), killed).await;
}

/// Checks that the cluster has everything that was acknowledged before the disks were lost.
async fn has_everything(cluster: &Cluster) {
    let client = cluster.client_with(|config| config.timeout = Duration::from_secs(30));
    for n in 0..KEYS {
        let found = client.get(&n.to_be_bytes(), Consistency::Linearizable).await.expect("read").expect("kept");
        assert_eq!(&found.value[..], &[n as u8; 1024], "key {n}");
    }
}

#[tokio::test]
async fn where_there_is_nothing_there_is_nothing_to_recover() {
    let cluster = Cluster::prepare(2, "");
    cluster.run_on(NodeId(1), "recover --force").assert_says(1, "there is no log of a node in");
    assert!(!cluster.file(NodeId(1), "data").exists(), "nothing was made");
}

#[tokio::test]
async fn recover_tells_of_a_snapshot_that_it_puts_aside() {
    let mut cluster = Cluster::start(1).await;
    cluster.client().put(b"k", b"1").await.expect("written");
    cluster.kill(NodeId(1));
    let [_, json] = ["recover", "recover --json"].map(|line| {
        let name = format!("snapshot-{:020}-{:020}-{:016x}", 50, 1, 0);
        fs::write(cluster.file(NodeId(1), "data").join("snapshots").join(&name), [7; 100]).expect("written");
        let text = cluster.run_on(NodeId(1), line).text();
        assert!(text.contains(&format!("{name}: not a whole snapshot")), "{text}");
        text
    });
    let is_no_error = |line| serde_json::from_str::<Value>(line).is_ok_and(|line| line.get("error").is_none());
    assert!(json.lines().all(is_no_error), "{json}");
}

/// A new cluster can begin with the backup of a node from an old one. It may have other nodes, and another name.
#[tokio::test]
async fn a_backup_is_where_a_new_cluster_begins() {
    let old = Cluster::start_with(3, OFTEN).await;
    let client = old.client();
    for n in 0..KEYS {
        client.put(&n.to_be_bytes(), &[n as u8; 1024]).await.expect("written");
    }
    let restore = format!("restore {}", old.dir().join("backup").display());
    old.run_on(NodeId(2), "backup backup").assert_says(0, "everything up to entry");
    client.put(b"later", b"is not in it").await.expect("written");
    old.run_on(NodeId(2), "backup backup").assert_says(1, "exists");
    old.run_on(NodeId(2), &restore).assert_says(1, "has to be stopped first");

    for (name, engine) in [("journal", Engine::Journal), ("rocksdb", Engine::RocksDb)] {
        let other = Cluster::prepare(1, "");
        let config = other.dir().join("without-engine.toml");
        let lines = fs::read_to_string(other.file(NodeId(1), "toml")).expect("read");
        let lines: Vec<&str> = lines.lines().filter(|line| !line.starts_with("engine")).collect();
        fs::write(&config, lines.join("\n")).expect("written");
        other.command(&format!("RAFT_NODE_ENGINE={name} {restore} --config")).arg(config).run().assert_code(0);
        assert_eq!(
            Engine::found_in(other.file(NodeId(1), "data").join("log")),
            Some(engine),
            "as `serve` would choose"
        );
    }

    let mut new = Cluster::prepare(3, OFTEN);
    new.run_on(NodeId(1), &restore).assert_says(0, "only voter");
    new.run_on(NodeId(1), &restore).assert_says(1, "a node was here already");
    new.restart(NodeId(1)).await;
    has_everything(&new).await;
    assert_eq!(new.client().get(b"later", Consistency::Linearizable).await.expect("read"), None);
    for id in [2, 3].map(NodeId) {
        new.spawn_joining(id);
        new.add_voter(id).await;
    }
    new.client().put(b"k", b"1").await.expect("written");
    new.kill(NodeId(1));
    has_everything(&new).await;
}
