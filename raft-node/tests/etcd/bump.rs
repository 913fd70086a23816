//! `--bump-revision` of `restore` and `recover`.

use std::fs;

use raft_core::NodeId;
use raft_node::StateMachine as _;
use raft_node::kv::{KvIdentity, KvOptions, KvStore};
use raft_node_etcd_proto::etcdserverpb::{LeaseRevokeRequest, PutRequest};

use crate::client::{put, watch_all};
use crate::cluster::{Nodes, STEADY, eventually};

/// More than one command can skip.
const BY: i64 = 5_000_000_000;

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
    nodes.folder.says("restore --config node-1.toml --data-dir other backup", 0, "`--bump-revision 1000000000`");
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
    nodes.folder.says("recover --config node-1.toml", 6, "`--bump-revision 1000000000`");
    let recover = format!("recover --config node-1.toml --bump-revision {BY}");
    nodes.folder.says(&recover, 6, "Nothing was changed");
    nodes.folder.says(&format!("{recover} --force"), 0, &format!("The revision is {} now", revision + BY));
    check_revision(&mut nodes, revision).await;
}

#[tokio::test]
async fn without_history_the_flag_is_refused_and_nothing_is_changed() {
    let mut nodes = Nodes::new(1);
    nodes.serve_with(1, "");
    for line in ["put a 1 --timeout 60s", "snapshot --timeout 60s", "backup --config node-1.toml backup"] {
        nodes.folder.says(line, 0, "");
    }
    nodes.cluster.kill(1).unwrap();
    for line in ["recover --config node-1.toml --force", "restore --config node-1.toml --data-dir new backup"] {
        nodes.folder.says(&format!("{line} --bump-revision 1000"), 1, "history is off");
        assert!(!nodes.folder.says(line, 0, "the only voter").contains("--bump-revision"));
    }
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
    nodes.folder.says("restore --config node-1.toml backup", 0, "");
    nodes.serve(1, "");
    assert_eq!(watch.exit_code().await, Some(1));
    assert!(watch.output().contains("has gone back from revision 3 to 1"));
}
