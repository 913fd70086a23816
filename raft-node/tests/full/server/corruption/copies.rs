//! Copies of a node's files: taken while it runs, or put back over newer files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_core::NodeId;
use raft_node::Consistency;
use testkit::Cluster;
use testkit::files::{contents, copy, replace};

use super::KEEPS_NO_LOG;

/// The first has the engine RocksDB, and the second a journal.
const NODES: [NodeId; 2] = [NodeId(1), NodeId(2)];

/// A cluster of this node alone, which has the key `before`.
async fn lone(id: NodeId) -> Cluster {
    let mut cluster = Cluster::prepare_founded_by(id.0..=id.0, id.0, KEEPS_NO_LOG);
    cluster.spawn(id);
    put(&cluster, id, "before").await;
    cluster
}

async fn put(cluster: &Cluster, id: NodeId, key: &str) -> u64 {
    cluster.client_of(id).put(key.as_bytes(), b"").await.unwrap()
}

async fn has(cluster: &Cluster, id: NodeId, key: &str) -> bool {
    cluster.client_of(id).get(key.as_bytes(), Consistency::Linearizable).await.unwrap().is_some()
}

/// A copy of the node's directory as it is at one moment.
fn copy_of_running(cluster: &mut Cluster, id: NodeId) -> PathBuf {
    cluster.pause(id);
    copy(&cluster.file(id, "data"), &cluster.file(id, "copy"));
    cluster.resume(id);
    cluster.file(id, "copy")
}

fn copy_over(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").arg(from.join(".")).arg(to).status().unwrap().success());
}

#[tokio::test]
async fn an_older_copy_over_the_files_of_a_later_start_is_refused_unchanged() {
    for id in NODES {
        let mut cluster = lone(id).await;
        let (older, data) = (copy_of_running(&mut cluster, id), cluster.file(id, "data"));
        assert!(cluster.terminate(id).success());
        cluster.restart(id).await;
        put(&cluster, id, "after").await;
        assert!(cluster.terminate(id).success());
        copy_over(&older, &data);
        let before = contents(&data);
        for command in ["serve", "recover --force"] {
            cluster.run_on(id, command).assert_says(1, "mixes an older copy with newer files");
            assert!(contents(&data) == before, "{command:?} has changed a file");
        }
        replace(&data, &older);
        cluster.restart(id).await;
        assert!(has(&cluster, id, "before").await);
    }
}

#[tokio::test]
async fn a_lone_node_goes_on_from_a_newer_snapshot_that_lies_beside_an_older_copy() {
    let id = NodeId(2);
    let mut cluster = lone(id).await;
    let older = copy_of_running(&mut cluster, id);
    put(&cluster, id, "after").await;
    cluster.run("snapshot --node 2").assert_code(0);
    cluster.kill(id);
    copy_over(&older, &cluster.file(id, "data"));
    cluster.restart(id).await;
    assert!(has(&cluster, id, "before").await && has(&cluster, id, "after").await);
}

/// Stops the node, and gives it a directory that has the `later` parts from now, and the others from the `older` copy.
fn as_if_copied_slowly(cluster: &mut Cluster, id: NodeId, older: &Path, later: &[&str]) {
    assert!(cluster.terminate(id).success());
    let data = cluster.file(id, "data");
    for part in later {
        if older.join(part).is_dir() {
            fs::remove_dir_all(older.join(part)).unwrap();
        }
        fs::rename(data.join(part), older.join(part)).unwrap();
    }
    replace(&data, older);
}

#[tokio::test]
async fn a_slow_copy_is_recovered_with_a_higher_revision_and_says_what_it_lacks() {
    let orders = [(&["log.mark", "digest"][..], false), (&["kv"], true), (&["kv", "log.mark"], true)];
    for (id, (later, has_after)) in NODES.into_iter().flat_map(|id| orders.map(|order| (id, order))) {
        let mut cluster = lone(id).await;
        let older = copy_of_running(&mut cluster, id);
        let given_out = put(&cluster, id, "after").await;
        as_if_copied_slowly(&mut cluster, id, &older, later);

        let said = cluster.run_on(id, "recover").assert_says(6, "the log lacks its end").text();
        assert_eq!(said.contains(&format!(" to {given_out}.")), !has_after, "{said}");
        // Looking has not made it start.
        cluster.run_on(id, "serve").assert_code(1);
        cluster.run_on(id, "recover --force").assert_says(0, "the log lacks its end");

        cluster.restart(id).await;
        assert_eq!([has(&cluster, id, "before").await, has(&cluster, id, "after").await], [true, has_after]);
        assert!(put(&cluster, id, "next").await > given_out + 1_000_000);
    }
}

#[tokio::test]
async fn a_copy_whose_store_names_a_file_of_a_later_flush_is_recovered_from_its_log() {
    let id = NodeId(1);
    let mut cluster = lone(id).await;
    let older = copy_of_running(&mut cluster, id);
    put(&cluster, id, "after").await;
    let manifest = format!("kv/{}", fs::read_to_string(older.join("kv/CURRENT")).unwrap().trim());
    as_if_copied_slowly(&mut cluster, id, &older, &[&manifest, "log", "log.mark"]);
    cluster.run_on(id, "serve").assert_says(1, "docs/server/corruption.md");
    cluster.run_on(id, "recover --force").assert_code(0);
    cluster.restart(id).await;
    assert!(has(&cluster, id, "before").await && has(&cluster, id, "after").await);
}

#[tokio::test]
async fn a_copy_whose_log_was_compacted_beyond_its_store_is_recovered_from_the_store() {
    for id in NODES {
        let mut cluster = lone(id).await;
        assert!(cluster.terminate(id).success());
        cluster.restart(id).await;
        let older = copy_of_running(&mut cluster, id);
        let mut given_out = 0;
        for _ in 0..5 {
            given_out = put(&cluster, id, "after").await;
            cluster.run(&format!("snapshot --node {id}")).assert_code(0);
        }
        as_if_copied_slowly(&mut cluster, id, &older, &["log", "log.mark", "digest"]);
        cluster.run_on(id, "serve").assert_code(1);
        if id == NODES[0] {
            cluster.run_on(id, "recover --force").assert_says(0, "the log begins later than the store ends");
        } else {
            // That command was interrupted before the store had skipped the gap.
            fs::write(cluster.file(id, "data").join("RECOVERING"), "").unwrap();
        }
        cluster.restart(id).await;
        assert!(has(&cluster, id, "before").await && !has(&cluster, id, "after").await);
        assert!(put(&cluster, id, "next").await > given_out + 1_000_000);
    }
}
