//! The revision after `restore` and `recover`: by default, and with `--bump-revision`.

use std::fs;
use std::process::Command;

use raft_core::NodeId;
use raft_node::StateMachine as _;
use raft_node::kv::{KvIdentity, KvOptions, KvStore};
use raft_node_etcd_proto::etcdserverpb::{LeaseRevokeRequest, PutRequest};

use crate::client::{put, watch_all};
use crate::cluster::{Nodes, STEADY, eventually, program};

const BY: i64 = 5_000_000_000;
/// The default raises a revision that was never raised by more than this.
const STEP: i64 = 1_000_000_000;

/// Writes two keys, one of them with a lease. Returns the revision.
async fn fill(nodes: &Nodes) -> i64 {
    let api = nodes.api(1);
    api.grant(7, 1000).await;
    api.kv().put(PutRequest { lease: 7, ..put("leased", "") }).await.unwrap();
    api.put("route", "old").await.unwrap()
}

/// Checks node 1, which is stopped and the only voter, and then node 2, which joins it.
async fn check_revision(nodes: &mut Nodes, before: i64) {
    let identity = KvIdentity { cluster: "test".into(), node: NodeId(1) };
    let store = KvStore::open(nodes.folder.path("node-1.data/kv"), &identity, &KvOptions::default()).unwrap();
    let stored = *store.monitor().progress().borrow();
    assert_eq!((stored.revision, stored.compacted), (before + BY, before + BY), "as of entry {}", store.applied());
    drop(store);

    nodes.serve(1, STEADY);
    fs::remove_dir_all(nodes.folder.path("node-2.data")).unwrap();
    nodes.serve_with(2, &format!("join = true\n{}{STEADY}", nodes.section(2)));
    let add = format!("member add 2 {} --timeout 60s", nodes.address(2));
    eventually("node 2 is added", async || (nodes.folder.run(&add).0 == Some(0)).then_some(())).await;
    for id in [1, 2] {
        let api = nodes.api(id).ready().await;
        let (revision, keys) = api.contents().await;
        assert_eq!((revision, keys.len(), &keys[1].value[..]), (before + BY, 2, &b"old"[..]));
        let ended = api.watch(watch_all(before + 100)).await.next().await;
        assert!(ended.canceled && ended.compact_revision == revision, "{ended:?}");
    }
    eventually("the stores agree", async || (nodes.folder.run("verify").0 == Some(0)).then_some(())).await;
    nodes.api(2).lease().lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap();
    assert_eq!(nodes.api(1).get("leased").await, None);
}

#[tokio::test]
async fn a_restored_node_has_the_raised_revision_before_its_start() {
    let mut nodes = Nodes::start_with(2, STEADY).await;
    let revision = fill(&nodes).await;
    nodes.folder.says("snapshot --node 1 --timeout 60s", 0, "");
    nodes.folder.says("backup --config node-1.toml backup", 0, "");
    (1..=2).for_each(|id| nodes.cluster.kill(id).unwrap());
    let keep = "restore --config node-1.toml --data-dir other backup --bump-revision 0";
    nodes.folder.says(keep, 0, &format!("the revision is {revision}\n"));
    fs::remove_dir_all(nodes.folder.path("node-1.data")).unwrap();
    let restore = format!("restore --config node-1.toml backup --bump-revision {BY}");
    assert!(!nodes.folder.says(&restore, 0, &format!("the revision is {}", revision + BY)).contains("warning"));
    check_revision(&mut nodes, revision).await;
}

/// After the kill, only the log knows that history is on.
#[tokio::test]
async fn a_recovered_node_has_the_raised_revision_before_its_start() {
    let mut nodes = Nodes::start_with(2, STEADY).await;
    let revision = fill(&nodes).await;
    (1..=2).for_each(|id| nodes.cluster.kill(id).unwrap());
    let recover = format!("recover --config node-1.toml --bump-revision {BY}");
    nodes.folder.says(&recover, 6, "Nothing was changed");
    nodes.folder.says(&format!("{recover} --force"), 0, &format!("The revision is {} now", revision + BY));
    check_revision(&mut nodes, revision).await;
}

/// Starts node 1, and writes a key. Returns the revision of that write.
fn write(nodes: &mut Nodes, has_history: bool) -> i64 {
    let sections = if has_history { nodes.section(1) } else { String::new() };
    nodes.serve_with(1, &sections);
    let said = nodes.folder.says("put key value --timeout 60s", 0, "revision ");
    said.split_once("revision ").unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
}

fn back_up(nodes: &Nodes, flags: &str) {
    nodes.folder.says("snapshot --node 1 --timeout 60s", 0, "");
    nodes.folder.says(&format!("backup --config node-1.toml {flags}"), 0, "");
}

fn restore(nodes: &mut Nodes, file: &str) {
    nodes.cluster.kill(1).unwrap();
    fs::remove_dir_all(nodes.folder.path("node-1.data")).unwrap();
    nodes.folder.says(&format!("restore --config node-1.toml {file}"), 0, "");
}

/// Replaces the folder `to` by a copy of `from`.
fn copy(nodes: &Nodes, from: &str, to: &str) {
    let [from, to] = [from, to].map(|name| nodes.folder.path(name));
    if to.exists() {
        fs::remove_dir_all(&to).unwrap();
    }
    assert!(Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]).status().unwrap().success());
}

#[tokio::test]
async fn each_restore_of_any_backup_begins_above_all_earlier_revisions() {
    for (has_history, format) in [(true, "native"), (true, "etcd"), (false, "native")] {
        let mut nodes = if has_history { Nodes::start(1).await } else { Nodes::new(1) };
        let mut seen = write(&mut nodes, has_history);
        let unraised = seen;
        // The second backup is of a restored cluster.
        for (new, restored) in [("first", &["first", "first"][..]), ("second", &["second", "first", "second"])] {
            back_up(&nodes, &format!("--format {format} {new}"));
            for file in restored {
                restore(&mut nodes, file);
                let revision = write(&mut nodes, has_history);
                assert!(revision > seen && revision > unraised + STEP, "{format}, {file}: {revision} after {seen}");
                seen = revision;
            }
        }
    }
}

#[tokio::test]
async fn each_recovery_of_one_copy_begins_above_all_earlier_revisions() {
    for has_history in [true, false] {
        let mut nodes = if has_history { Nodes::start(1).await } else { Nodes::new(1) };
        let saved = write(&mut nodes, has_history);
        nodes.cluster.kill(1).unwrap();
        copy(&nodes, "node-1.data", "copy");
        let mut seen = saved + STEP;
        for _ in 0..2 {
            nodes.cluster.kill(1).unwrap();
            copy(&nodes, "copy", "node-1.data");
            nodes.folder.says("recover --config node-1.toml --force", 0, "The revision is");
            let revision = write(&mut nodes, has_history);
            assert!(revision > seen, "{revision} after {seen}");
            seen = revision;
        }
        nodes.cluster.kill(1).unwrap();
        copy(&nodes, "copy", "node-1.data");
        nodes.folder.says("recover --config node-1.toml --force --bump-revision 0", 0, "");
        assert!(write(&mut nodes, has_history) < STEP);
    }
}

/// Without history, which is the longer way. Each step of a recovery ends with a sync.
#[tokio::test]
async fn a_recovery_that_is_killed_at_any_sync_has_no_effect_or_raises_the_revision() {
    let mut nodes = Nodes::new(2);
    (1..=2).for_each(|id| nodes.serve_with(id, ""));
    nodes.folder.says("put kept yes --timeout 60s", 0, "");
    (1..=2).for_each(|id| nodes.cluster.kill(id).unwrap());
    copy(&nodes, "node-1.data", "original");
    let marker = nodes.folder.path("node-1.data/RECOVERING");
    let (mut undone, mut finished) = (0, 0);
    for call in ["fsync", "fdatasync"] {
        for nth in 1.. {
            copy(&nodes, "original", "node-1.data");
            let mut killed = xtask_cluster::killed_at(call, nth, &program());
            killed.args(["recover", "--config", "node-1.toml", "--force"]).current_dir(nodes.folder.path(""));
            let status = killed.output().unwrap().status;
            if status.success() {
                break;
            }
            assert_eq!(status.code(), None, "{call} {nth}");
            if nodes.folder.run("recover --config node-1.toml --json").1.contains("\"only_voter\":true") {
                finished += u32::from(marker.exists());
                assert!(write(&mut nodes, false) > STEP, "{call} {nth}");
                nodes.folder.says("get kept --timeout 60s", 0, "yes");
            } else if marker.exists() {
                undone += 1;
                nodes.serve_with(1, "");
                eventually("the start gives the recovery up", async || (!marker.exists()).then_some(())).await;
            }
            assert!(!marker.exists(), "{call} {nth}");
            nodes.cluster.kill(1).unwrap();
        }
    }
    assert!(undone >= 1 && finished >= 3, "{undone} and {finished}");
}

#[tokio::test]
async fn a_watch_on_the_command_line_ends_when_the_cluster_has_gone_back() {
    let mut nodes = Nodes::start(1).await;
    nodes.folder.says("snapshot --timeout 60s", 0, "");
    nodes.folder.says("backup --config node-1.toml backup", 0, "");
    let mut watch = nodes.folder.start("watch --from 2 --timeout 60s");
    fill(&nodes).await;
    watch.prints("route").await;
    nodes.cluster.kill(1).unwrap();
    fs::remove_dir_all(nodes.folder.path("node-1.data")).unwrap();
    nodes.folder.says("restore --config node-1.toml backup --bump-revision 0", 0, "");
    nodes.serve(1, "");
    assert_eq!(watch.exit_code().await, Some(1));
    assert!(watch.output().contains("has gone back from revision 3 to 1"));
}
