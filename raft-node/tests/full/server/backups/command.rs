//! `raft-node backup`: a backup has every write that was acknowledged before, or the command fails.

use std::fs;
use std::path::Path;

use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::protocol::BackupPiece;
use serde_json::Value;
use testkit::files::{contents, named, noise};
use testkit::{Cluster, Run as _, program};

const ONE: NodeId = NodeId(1);

/// The configuration file of a node, or the client's.
fn config(node: Option<NodeId>) -> String {
    node.map_or_else(|| "client.toml".into(), |id| format!("node-{id}.toml"))
}

/// Runs `backup` with the client's file or with a node's, and returns what it says of the file.
#[track_caller]
fn back_up(cluster: &Cluster, node: Option<NodeId>, words: &str) -> Value {
    cluster.run(&format!("backup --json --timeout 60s {words} --config {}", config(node))).assert_code(0).json()
}

#[track_caller]
fn assert_refused(cluster: &Cluster, node: Option<NodeId>, why: &str) {
    let refused = cluster.run(&format!("backup --timeout 3s refused --config {}", config(node)));
    assert!(refused.code != 0 && refused.stderr.contains(why), "{refused:?}");
    assert_eq!(named(cluster.dir(), "refused").first(), None);
}

/// The value of `key` in a cluster that is restored from the `backup`.
async fn restored(backup: &Path, key: &[u8]) -> Option<Vec<u8>> {
    let mut cluster = Cluster::prepare(1, "");
    cluster.run_on(ONE, &format!("restore {}", backup.display())).assert_code(0);
    cluster.restart(ONE).await;
    cluster.leader().await;
    Some(cluster.client().get(key, Consistency::Linearizable).await.unwrap()?.value.to_vec())
}

#[tokio::test]
async fn a_backup_has_the_writes_after_the_last_snapshot_with_either_file_and_in_either_format() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    cluster.run("snapshot --timeout 60s").assert_code(0);
    // More than one piece.
    let value = noise(700_000);
    let mut keys = 0;
    for format in ["native", "etcd"] {
        for node in [None, Some(NodeId(2))] {
            keys += 1;
            let name = format!("backup-{keys}");
            let revision = client.put(name.as_bytes(), &value).await.unwrap();
            let made = back_up(&cluster, node, &format!("--format {format} {name}"));
            let file = cluster.dir().join(&name);
            let inspected = program().args(["backup", "--json", "--inspect"]).arg(&file).run();
            for told in [made, inspected.json()] {
                assert_eq!((&told["keys"], &told["revision"]), (&keys.into(), &revision.into()), "{told}");
                assert_eq!(
                    (&told["format"], &told["bytes"]),
                    (&(*format).into(), &file.metadata().unwrap().len().into())
                );
            }
        }
        let name = format!("backup-{keys}");
        assert!(
            restored(&cluster.dir().join(&name), name.as_bytes()).await.as_ref() == Some(&value),
            "the contents differ"
        );
    }
}

#[tokio::test]
async fn a_backup_leaves_one_audit_line_and_no_warning() {
    let mut cluster = Cluster::start(1).await;
    // Pieces that would count as large replies.
    for key in 0..5 {
        cluster.client().put(&[key], &noise(400_000)).await.unwrap();
    }
    back_up(&cluster, None, "from-cluster");
    back_up(&cluster, Some(ONE), "from-node");
    assert!(cluster.terminate(ONE).success());
    let log = cluster.log(ONE);
    let recorded: Vec<&str> = log.lines().filter(|line| line.contains("audit: backup started")).collect();
    assert!(recorded.len() == 2 && recorded[0].contains(r#"user="admin""#), "{log}");
    assert!(!log.contains("large request"), "{log}");
}

#[tokio::test]
async fn a_node_that_is_cut_off_or_stopped_gives_a_backup_only_with_stale() {
    let mut cluster = Cluster::start(2).await;
    cluster.client().put(b"key", b"acknowledged").await.unwrap();
    back_up(&cluster, Some(ONE), "sound");
    cluster.kill(NodeId(2));
    for (node, file) in [(None, "from-cluster"), (Some(ONE), "from-node")] {
        assert_refused(&cluster, node, "--stale");
        assert_eq!(back_up(&cluster, node, &format!("--stale {file}"))["keys"], 1);
    }

    cluster.kill(ONE);
    let before = contents(&cluster.file(ONE, "data"));
    assert_refused(&cluster, Some(ONE), "it is stopped");
    back_up(&cluster, Some(ONE), "--stale stopped");
    assert!(contents(&cluster.file(ONE, "data")) == before, "the directory stays as it is");
    assert_eq!(restored(&cluster.dir().join("stopped"), b"key").await.unwrap(), b"acknowledged");
}

#[tokio::test]
async fn the_only_voter_gives_its_whole_log_after_a_crash_unless_it_is_damaged() {
    let mut cluster = Cluster::prepare(1, "");
    assert_refused(&cluster, Some(ONE), "has no data");
    cluster.restart(ONE).await;
    cluster.leader().await;
    cluster.client().put(b"key", b"in a snapshot").await.unwrap();
    cluster.run("snapshot --timeout 60s").assert_code(0);
    cluster.client().put(b"key", b"only in the log").await.unwrap();
    cluster.kill(ONE);
    back_up(&cluster, Some(ONE), "whole");
    assert_eq!(restored(&cluster.dir().join("whole"), b"key").await.unwrap(), b"only in the log");

    let data = cluster.file(ONE, "data");
    fs::write(data.join("DAMAGED"), "a block is wrong\n").unwrap();
    fs::write(data.join("kv/CURRENT"), "nonsense").unwrap();
    assert_refused(&cluster, Some(ONE), "a block is wrong");
    cluster.run_on(ONE, "backup --stale older").assert_says(0, "newest snapshot");
    assert_eq!(restored(&cluster.dir().join("older"), b"key").await.unwrap(), b"in a snapshot");
}

#[tokio::test]
async fn the_only_voter_needs_stale_if_its_log_has_lost_its_end() {
    let mut cluster = Cluster::start(1).await;
    let log = cluster.file(ONE, "data").join("log");
    assert!(cluster.terminate(ONE).success());
    let older = contents(&log);
    cluster.restart(ONE).await;
    cluster.client().put(b"key", b"acknowledged").await.unwrap();
    assert!(cluster.terminate(ONE).success());
    contents(&log).into_keys().for_each(|path| fs::remove_file(path).unwrap());
    older.into_iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    assert_refused(&cluster, Some(ONE), "the log lacks its end");
    back_up(&cluster, Some(ONE), "--stale rest");
}

#[tokio::test]
async fn inspect_refuses_a_file_that_is_damaged_or_cut_off() {
    let cluster = Cluster::start(1).await;
    cluster.client().put(b"key", &[7; 10_000]).await.unwrap();
    for format in ["native", "etcd"] {
        back_up(&cluster, None, &format!("--format {format} {format}"));
        let sound = fs::read(cluster.dir().join(format)).unwrap();
        let mut flipped = sound.clone();
        flipped[sound.len() / 2] ^= 1;
        for (bytes, expected) in [(&sound[..], 0), (&flipped, 1), (&sound[..sound.len() - 1], 1), (&[], 1)] {
            fs::write(cluster.dir().join("file"), bytes).unwrap();
            let said = cluster.run("backup --inspect file").assert_code(expected).text();
            assert_eq!(said.contains("1 keys"), expected == 0, "{format}: {said}");
        }
    }
}

#[tokio::test]
async fn only_an_administrator_gets_a_backup() {
    let cluster = Cluster::start_with(1, "[access]\nadministrators = []\n").await;
    assert_refused(&cluster, None, "may not administer");
    back_up(&cluster, Some(ONE), "with-the-file-of-the-node");
}

#[tokio::test]
async fn backups_that_nobody_reads_are_limited_and_do_not_hold_up_a_stop() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client();
    for key in 0..3 {
        client.put(&[key], &vec![7; 1_000_000]).await.unwrap();
    }
    for id in 0..5 {
        let begun = client.backup_piece(ONE, BackupPiece::first(id, false), client.timeout()).await;
        assert_eq!(begun.is_ok(), id < 4, "{:?}", begun.err());
    }
    assert!(cluster.terminate(ONE).success());
}
