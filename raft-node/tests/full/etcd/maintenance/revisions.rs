//! The revision after `restore` and `recover`: by default, and with `--bump-revision`.

use std::fs;

use raft_core::NodeId;
use raft_node::StateMachine as _;
use raft_node::kv::{KvIdentity, KvOptions, KvStore};
use raft_node_etcd_proto::etcdserverpb::{LeaseRevokeRequest, PutRequest};
use testkit::etcd::{STEADY, put, watch_all};
use testkit::{Cluster, eventually, program_path};

const BY: i64 = 5_000_000_000;
/// The default raises a revision that was never raised by more than this.
const STEP: i64 = 1_000_000_000;

/// Writes two keys, one of them with a lease. Returns the revision.
async fn fill(cluster: &Cluster) -> i64 {
    let api = cluster.api(NodeId(1));
    api.grant(7, 1000).await;
    api.kv().put(PutRequest { lease: 7, ..put("leased", "") }).await.unwrap();
    api.put("route", "old").await.unwrap()
}

/// Checks node 1, which is stopped and the only voter, and then node 2, which joins it.
async fn check_revision(cluster: &mut Cluster, before: i64) {
    let identity = KvIdentity { cluster: "test".into(), node: NodeId(1) };
    let store = KvStore::open(cluster.path("node-1.data/kv"), &identity, &KvOptions::default()).unwrap();
    let stored = *store.monitor().progress().borrow();
    assert_eq!((stored.revision, stored.compacted), (before + BY, before + BY), "as of entry {}", store.applied());
    drop(store);

    cluster.spawn_with_etcd(NodeId(1), STEADY);
    cluster.wipe(NodeId(2));
    cluster.spawn_with_config(NodeId(2), &format!("join = true\n{}{STEADY}", cluster.etcd_section(NodeId(2))));
    let add = format!("member add 2 {} --timeout 60s", cluster.etcd_address(NodeId(2)));
    eventually("node 2 is added", async || cluster.run(&add).code == 0).await;
    for id in cluster.ids() {
        let api = cluster.api(id).ready().await;
        let (revision, keys) = api.contents().await;
        assert_eq!((revision, keys.len(), &keys[1].value[..]), (before + BY, 2, &b"old"[..]));
        let ended = api.watch(watch_all(before + 100)).await.next().await;
        assert!(ended.canceled && ended.compact_revision == revision, "{ended:?}");
    }
    eventually("the stores agree", async || cluster.run("verify").code == 0).await;
    cluster.api(NodeId(2)).lease().lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap();
    assert_eq!(cluster.api(NodeId(1)).get("leased").await, None);
}

#[tokio::test]
async fn a_restored_node_has_the_raised_revision_before_its_start() {
    let mut cluster = Cluster::start_with_etcd(2, STEADY).await;
    let revision = fill(&cluster).await;
    cluster.run("snapshot --node 1 --timeout 60s").assert_code(0);
    cluster.run("backup --config node-1.toml backup").assert_code(0);
    cluster.kill_all();
    let keep = "restore --config node-1.toml --data-dir other backup --bump-revision 0";
    cluster.run(keep).assert_says(0, &format!("the revision is {revision}\n"));
    cluster.wipe(NodeId(1));
    let restore = format!("restore --config node-1.toml backup --bump-revision {BY}");
    assert!(
        !cluster.run(&restore).assert_says(0, &format!("the revision is {}", revision + BY)).text().contains("warning")
    );
    check_revision(&mut cluster, revision).await;
}

/// After the kill, only the log knows that history is on.
#[tokio::test]
async fn a_recovered_node_has_the_raised_revision_before_its_start() {
    let mut cluster = Cluster::start_with_etcd(2, STEADY).await;
    let revision = fill(&cluster).await;
    cluster.kill_all();
    let recover = format!("recover --config node-1.toml --bump-revision {BY}");
    cluster.run(&recover).assert_says(6, "Nothing was changed");
    cluster.run(&format!("{recover} --force")).assert_says(0, &format!("The revision is {} now", revision + BY));
    check_revision(&mut cluster, revision).await;
}

/// Starts node 1, and writes a key. Returns the revision of that write.
fn write(cluster: &mut Cluster, has_history: bool) -> i64 {
    let sections = if has_history { cluster.etcd_section(NodeId(1)) } else { String::new() };
    cluster.spawn_with_config(NodeId(1), &sections);
    let said = cluster.run("put key value --timeout 60s").assert_says(0, "revision ").text();
    said.split_once("revision ").unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
}

fn back_up(cluster: &Cluster, flags: &str) {
    cluster.run("snapshot --node 1 --timeout 60s").assert_code(0);
    cluster.run(&format!("backup --config node-1.toml {flags}")).assert_code(0);
}

fn restore(cluster: &mut Cluster, file: &str) {
    cluster.kill(NodeId(1));
    cluster.wipe(NodeId(1));
    cluster.run(&format!("restore --config node-1.toml {file}")).assert_code(0);
}

/// Replaces the folder `to` by a copy of `from`.
fn copy(cluster: &Cluster, from: &str, to: &str) {
    let [from, to] = [from, to].map(|name| cluster.path(name));
    if to.exists() {
        fs::remove_dir_all(&to).unwrap();
    }
    testkit::files::copy(&from, &to);
}

#[tokio::test]
async fn each_restore_of_any_backup_begins_above_all_earlier_revisions() {
    for (has_history, format) in [(true, "native"), (true, "etcd"), (false, "native")] {
        let mut cluster =
            if has_history { Cluster::start_with_etcd(1, "").await } else { Cluster::prepare_for_etcd(1) };
        let mut seen = write(&mut cluster, has_history);
        let unraised = seen;
        // The second backup is of a restored cluster.
        for (new, restored) in [("first", &["first", "first"][..]), ("second", &["second", "first", "second"])] {
            back_up(&cluster, &format!("--format {format} {new}"));
            for file in restored {
                restore(&mut cluster, file);
                let revision = write(&mut cluster, has_history);
                assert!(revision > seen && revision > unraised + STEP, "{format}, {file}: {revision} after {seen}");
                seen = revision;
            }
        }
    }
}

#[tokio::test]
async fn each_recovery_of_one_copy_begins_above_all_earlier_revisions() {
    for has_history in [true, false] {
        let mut cluster =
            if has_history { Cluster::start_with_etcd(1, "").await } else { Cluster::prepare_for_etcd(1) };
        let saved = write(&mut cluster, has_history);
        cluster.kill(NodeId(1));
        copy(&cluster, "node-1.data", "copy");
        let mut seen = saved + STEP;
        for _ in 0..2 {
            copy(&cluster, "copy", "node-1.data");
            cluster.run("recover --config node-1.toml --force").assert_says(0, "The revision is");
            let revision = write(&mut cluster, has_history);
            assert!(revision > seen, "{revision} after {seen}");
            seen = revision;
            cluster.kill(NodeId(1));
        }
        copy(&cluster, "copy", "node-1.data");
        cluster.run("recover --config node-1.toml --force --bump-revision 0").assert_code(0);
        assert!(write(&mut cluster, has_history) < STEP);
    }
}

/// Without history, which is the longer way. Each step of a recovery ends with a sync.
#[tokio::test]
async fn a_recovery_that_is_killed_at_any_sync_has_no_effect_or_raises_the_revision() {
    let mut cluster = Cluster::prepare_for_etcd(2);
    cluster.ids().into_iter().for_each(|id| cluster.spawn_with_config(id, ""));
    cluster.run("put kept yes --timeout 60s").assert_code(0);
    cluster.kill_all();
    copy(&cluster, "node-1.data", "original");
    let marker = cluster.path("node-1.data/RECOVERING");
    let (mut undone, mut finished) = (0, 0);
    for call in ["fsync", "fdatasync"] {
        for nth in 1.. {
            copy(&cluster, "original", "node-1.data");
            let mut killed = xtask_cluster::killed_at(call, nth, &program_path());
            killed.args(["recover", "--config", "node-1.toml", "--force"]).current_dir(cluster.dir());
            let status = killed.output().unwrap().status;
            if status.success() {
                break;
            }
            assert_eq!(status.code(), None, "{call} {nth}");
            if cluster.run("recover --config node-1.toml --json").text().contains("\"only_voter\":true") {
                finished += u32::from(marker.exists());
                assert!(write(&mut cluster, false) > STEP, "{call} {nth}");
                cluster.run("get kept --timeout 60s").assert_says(0, "yes");
            } else if marker.exists() {
                undone += 1;
                cluster.spawn_with_config(NodeId(1), "");
                eventually("the start gives the recovery up", async || !marker.exists()).await;
            }
            assert!(!marker.exists(), "{call} {nth}");
            if cluster.is_running(NodeId(1)) {
                cluster.kill(NodeId(1));
            }
        }
    }
    assert!(undone >= 1 && finished >= 3, "{undone} and {finished}");
}

#[tokio::test]
async fn a_watch_on_the_command_line_ends_when_the_cluster_has_gone_back() {
    let mut cluster = Cluster::start_with_etcd(1, "").await;
    cluster.run("snapshot --timeout 60s").assert_code(0);
    cluster.run("backup --config node-1.toml backup").assert_code(0);
    let mut watch = cluster.shell().start("watch --from 2 --timeout 60s");
    fill(&cluster).await;
    watch.prints("route").await;
    cluster.kill(NodeId(1));
    cluster.wipe(NodeId(1));
    cluster.run("restore --config node-1.toml backup --bump-revision 0").assert_code(0);
    cluster.spawn_with_etcd(NodeId(1), "");
    assert_eq!(watch.exit_code().await, 1);
    assert!(watch.output().contains("has gone back from revision 3 to 1"));
}
