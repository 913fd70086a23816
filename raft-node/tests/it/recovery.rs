//! A majority of the disks is lost for good, and one node goes on.

use std::fs;
use std::time::Duration;

use raft_core::NodeId;
use raft_node::Consistency;
use raft_storage::Engine;
use serde_json::Value;

use super::cluster::{Cluster, program};
use super::members::{add_when_up, catches_up, member};
use super::refusals::says;

/// Settings with which the beginning of the log is soon compacted.
const OFTEN: &str = "[snapshot]\nbytes = 65536\nkeep_entries = 10\nkeep_bytes = 16384\n";
const KEYS: u32 = 200;

/// Runs `raft-node recover` and returns its exit code and what it prints.
fn recover(cluster: &Cluster, id: NodeId, more: &[&str]) -> (i32, String) {
    let mut command = program();
    command.arg("recover").arg("--config").arg(cluster.file(id, "toml")).args(more);
    let output = command.output().expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().expect("no signal"), text)
}

fn recover_as_json(cluster: &Cluster, id: NodeId, more: &[&str]) -> (i32, Value) {
    let (code, text) = recover(cluster, id, &[&["--json"], more].concat());
    (code, serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}")))
}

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

    let (code, text) = recover(&cluster, kept, &["--force"]);
    assert!(code == 1 && text.contains(&format!("node {kept} runs, and has to be stopped first")), "{code} {text}");
    cluster.terminate(kept);
    let (code, text) = recover(&cluster, kept, &[]);
    assert!(code == 6 && text.contains("Nothing was changed") && text.contains("--join"), "{code} {text}");
    let (code, found) = recover_as_json(&cluster, kept, &[]);
    assert_eq!((code, &found["recovered"], &found["voters"]), (6, &false.into(), &vec![1, 2, 3].into()), "{found}");
    assert!(found["last_index"].as_u64() >= Some(KEYS.into()), "{found}");
    let (code, done) = recover_as_json(&cluster, kept, &["--force"]);
    assert_eq!((code, &done["recovered"], &done["lost"]), (0, &true.into(), &vec![other.0, lost.0].into()), "{done}");
    assert_eq!(done["last_index"], found["last_index"], "it has only looked before");
    let (code, again) = recover_as_json(&cluster, kept, &["--force"]);
    assert_eq!((code, &again["recovered"], &again["only_voter"]), (0, &false.into(), &true.into()), "{again}");

    cluster.restart(kept).await;
    assert_eq!(cluster.leader().await, kept);
    has_everything(&cluster).await;
    cluster.client().put(b"k", b"1").await.expect("it goes on alone");

    // A node that comes back with its old disk stops, and changes nothing.
    fs::rename(&aside, cluster.file(other, "data")).expect("renamed");
    cluster.restart(other).await;
    says(&cluster, other, "separate clusters").await;
    assert!(!cluster.ended(other).success() && cluster.log(other).contains("was recovered from this cluster"));
    assert!(cluster.file(other, "data").join("log").exists());
    cluster.client().put(b"k", b"2").await.expect("it goes on alone");
    cluster.wipe(other);
    for id in [other, lost] {
        cluster.spawn_joining(id);
        add_when_up(&cluster, id).await;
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
    for id in (1..=4).map(NodeId) {
        cluster.spawn(id);
    }
    cluster.leader().await;
    add_when_up(&cluster, joined).await;
    catches_up(&cluster.client(), kept).await;
    cluster.kill(kept);
    cluster.client().put(b"k", b"is lost").await.expect("written");
    catches_up(&cluster.client(), joined).await;
    cluster.terminate(joined);
    for id in [2, 3].map(NodeId) {
        cluster.kill(id);
    }
    assert_eq!(recover(&cluster, kept, &["--force"]).0, 0);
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
    let added = member(&cluster, &["add", "4", &cluster.address(joined), "--wait", "3s"]).await;
    client.put(b"k", b"2").await.expect("it goes on alone");
    assert!(
        added.as_ref().is_err_and(|why| format!("{why:?}").contains("before the cluster was recovered")),
        "{added:?}"
    );
}

#[tokio::test]
async fn a_node_is_not_recovered_while_the_others_have_a_leader_or_elect_one() {
    let mut cluster = Cluster::start(3).await;
    cluster.client().put(b"k", b"1").await.expect("written");
    let killed = cluster.leader().await;
    cluster.kill(killed);
    let (code, text) = recover(&cluster, killed, &["--force"]);
    let names = |id: &NodeId| text.contains(&format!("node {id} at {} leads this cluster", cluster.address(*id)));
    assert!(code == 1 && cluster.ids().iter().any(names), "{code} {text}");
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
    let (code, text) = recover(&cluster, NodeId(1), &["--force"]);
    assert!(code == 1 && text.contains("there is no log of a node in"), "{code} {text}");
    assert!(!cluster.file(NodeId(1), "data").exists(), "nothing was made");
}

#[tokio::test]
async fn recover_tells_of_a_snapshot_that_it_puts_aside() {
    let mut cluster = Cluster::start(1).await;
    cluster.client().put(b"k", b"1").await.expect("written");
    cluster.kill(NodeId(1));
    let [_, json] = [&[][..], &["--json"]].map(|flags| {
        let name = format!("snapshot-{:020}-{:020}-{:016x}", 50, 1, 0);
        fs::write(cluster.file(NodeId(1), "data").join("snapshots").join(&name), [7; 100]).expect("written");
        let (_, text) = recover(&cluster, NodeId(1), flags);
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
    let (from, file) = (NodeId(2), old.dir().join("backup"));
    let backup = |cluster: &Cluster, id: NodeId, command: &str| {
        let mut program = program();
        program.arg(command).arg("--config").arg(cluster.file(id, "toml")).arg(&file);
        let output = program.output().expect("it runs");
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let (code, text) = backup(&old, from, "backup");
    assert!(code == Some(0) && text.contains("everything up to entry"), "{code:?} {text}");
    client.put(b"later", b"is not in it").await.expect("written");
    let (code, text) = backup(&old, from, "backup");
    assert!(code == Some(1) && text.contains("exists"), "it is not overwritten: {code:?} {text}");
    let (code, text) = backup(&old, from, "restore");
    assert!(code == Some(1) && text.contains("has to be stopped first"), "{code:?} {text}");

    for (name, engine) in [("journal", Engine::Journal), ("rocksdb", Engine::RocksDb)] {
        let other = Cluster::prepare(1, "");
        let (config, mut program) = (other.dir().join("without-engine.toml"), program());
        let lines = fs::read_to_string(other.file(NodeId(1), "toml")).expect("read");
        let lines: Vec<&str> = lines.lines().filter(|line| !line.starts_with("engine")).collect();
        fs::write(&config, lines.join("\n")).expect("written");
        program.env("RAFT_NODE_ENGINE", name).arg("restore").arg("--config").arg(config).arg(&file);
        assert!(program.output().expect("it runs").status.success());
        assert_eq!(
            Engine::found_in(other.file(NodeId(1), "data").join("log")),
            Some(engine),
            "as `serve` would choose"
        );
    }

    let mut new = Cluster::prepare(3, OFTEN);
    let (code, text) = backup(&new, NodeId(1), "restore");
    assert!(code == Some(0) && text.contains("only voter"), "{code:?} {text}");
    let (code, text) = backup(&new, NodeId(1), "restore");
    assert!(code == Some(1) && text.contains("a node was here already"), "{code:?} {text}");
    new.restart(NodeId(1)).await;
    has_everything(&new).await;
    assert_eq!(new.client().get(b"later", Consistency::Linearizable).await.expect("read"), None);
    for id in [2, 3].map(NodeId) {
        new.spawn_joining(id);
        add_when_up(&new, id).await;
    }
    new.client().put(b"k", b"1").await.expect("written");
    new.kill(NodeId(1));
    has_everything(&new).await;
}
