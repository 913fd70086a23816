//! The store's format 4: how a cluster gets it, and what comes with it.

use raft_core::NodeId;
use raft_node::kv;
use raft_node_etcd_proto::etcdserverpb::request_op::Request;
use raft_node_etcd_proto::etcdserverpb::{DeleteRangeRequest, WatchCreateRequest};
use raft_node_etcd_proto::etcdserverpb::{MemberAddRequest, MemberUpdateRequest};
use raft_node_kv::commands::{Command, Put};
use serde_json::Value;
use testkit::etcd::{Api, Http, STEADY, assert_fails, one, put, txn, watch_all};
use testkit::{Cluster, eventually, free_address};
use tonic::{Code, Status};

use crate::old_formats::{Unattended, upgraded};

const ADVICE: &str = "raft-node upgrade finish";

async fn put_at_once(api: &Api, count: usize) -> Result<(), Status> {
    api.kv().txn(txn((0..count).map(|key| Request::RequestPut(put(&key.to_string(), "v"))))).await.map(drop)
}

/// Asks a follower for all that needs format 4.
async fn assert_unfinished(cluster: &Cluster, follower: NodeId) {
    let api = cluster.api(follower);
    let peer_ur_ls = vec![format!("https://{}", free_address())];
    let add = MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner: false };
    let added = api.cluster().member_add(add).await.unwrap_err();
    let updated = api.cluster().member_update(MemberUpdateRequest { id: 1, peer_ur_ls }).await.unwrap_err();
    for refusal in [added, updated] {
        assert!(refusal.code() == Code::FailedPrecondition && refusal.message().contains(ADVICE), "{refusal}");
    }
    let refusal = api.kv().txn(txn(vec![Request::RequestRange(one("key")); 129])).await.unwrap_err();
    assert!(refusal.message().contains(ADVICE), "{refusal}");
    assert!(add_role(cluster, follower).await["message"].as_str().unwrap().contains(ADVICE));
}

async fn add_role(cluster: &Cluster, id: NodeId) -> Value {
    Http::send(cluster.etcd_address(id), "POST /v3/auth/role/add", r#"{"name": "app"}"#).await.json().await
}

#[tokio::test]
async fn a_cluster_with_format_3_moves_on_by_itself_once_its_leader_is_upgraded() {
    let mut cluster = Cluster::prepare_for_etcd(3);
    let mut old = Unattended::with_format_3(&cluster).await;
    old.write(Command::Put(Put::new("key", "old"))).await;
    old.stop_node(NodeId(1)).await;
    // This node does not stand for election while the test runs.
    cluster.spawn_with_etcd(NodeId(1), "max_txn_ops = 500\n[raft]\nelection_timeout_ms = 60000\n");
    let (api, id) = (cluster.api(NodeId(1)), cluster.api(NodeId(1)).cluster_id().await);
    let revision = api.get("key").await.unwrap().mod_revision;
    let mut watch = api.watch(WatchCreateRequest { prev_kv: true, ..watch_all(revision + 1) }).await;
    assert_unfinished(&cluster, NodeId(1)).await;

    old.stop().await;
    cluster.others(NodeId(1)).into_iter().for_each(|id| cluster.spawn_with_etcd(id, STEADY));
    eventually("a role is added", async || add_role(&cluster, NodeId(1)).await["header"].is_object()).await;
    cluster.run("upgrade finish --timeout 60s").assert_says(0, "the upgrade is finished");

    api.put("key", "new").await.unwrap();
    let event = watch.next().await.events.remove(0);
    assert_eq!([event.prev_kv, event.kv].map(|kv| kv.unwrap().value), ["old", "new"]);
    // The setting of the node that is asked counts, and all nodes apply what it has let through.
    put_at_once(&api, 500).await.unwrap();
    for (node, count) in [(1, 501), (3, 129)] {
        let refused = put_at_once(&cluster.api(NodeId(node)).ready().await, count).await;
        assert_fails(refused, Code::InvalidArgument, "too many operations in txn request");
    }
    for node in cluster.ids() {
        assert_eq!((cluster.api(node).contents().await.1.len(), cluster.api(node).cluster_id().await), (501, id));
    }
    cluster.run("verify --timeout 60s").assert_code(0);
}

#[tokio::test]
async fn a_directory_that_was_stopped_in_the_middle_of_a_switch_moves_on() {
    let upgrade = Command::Upgrade { cluster_id: 7 };
    let logs = [
        vec![Command::Prepare],
        vec![Command::Prepare, upgrade.clone()],
        vec![Command::PrepareUpgrade, upgrade, Command::Prepare],
        vec![Command::Prepare, Command::Enable { is_new: false }, Command::PrepareUpgrade],
    ];
    for log in logs {
        let mut cluster = Cluster::prepare_for_etcd(1);
        let old = Unattended::start(&cluster).await;
        old.propose(kv::Command::Put { key: b"native", value: b"kept" }.encode()).await;
        for command in log {
            old.write(command).await;
        }
        old.stop().await;
        cluster.spawn_with_etcd(NodeId(1), "");
        assert_eq!(upgraded(&cluster, NodeId(1)).await.get("native").await.unwrap().value, "kept");
    }
}

#[tokio::test]
async fn history_comes_in_format_4_and_only_on_request_also_while_a_member_is_down() {
    for finishes_first in [false, true] {
        let mut cluster = Cluster::prepare_for_etcd(3);
        cluster.ids().into_iter().for_each(|id| cluster.spawn_with_config(id, STEADY));
        cluster.run("put native kept --timeout 60s").assert_code(0);
        cluster.kill(NodeId(3));
        if finishes_first {
            cluster.run("upgrade finish --timeout 60s").assert_says(0, "the upgrade is finished");
        }
        cluster.run("history status --timeout 60s").assert_says(0, "history is off");
        cluster.run("history enable --timeout 60s").assert_says(0, "history is on");
        cluster.spawn_with_etcd(NodeId(3), STEADY);
        assert_eq!(upgraded(&cluster, NodeId(3)).await.get("native").await.unwrap().value, "kept");
    }
}

#[tokio::test]
async fn a_cluster_that_is_founded_restored_or_recovered_gets_an_id_of_its_own() {
    let mut cluster = Cluster::start_with_etcd(2, STEADY).await;
    let mut ids = vec![
        cluster.api(NodeId(1)).cluster_id().await,
        Cluster::start_with_etcd(1, "").await.api(NodeId(1)).cluster_id().await,
    ];
    assert_eq!(cluster.api(NodeId(2)).cluster_id().await, ids[0]);
    cluster.run("snapshot --node 1 --timeout 60s").assert_code(0);
    cluster.run("backup --config node-1.toml backup").assert_code(0);
    cluster.kill_all();
    cluster.run("recover --config node-1.toml --force").assert_code(0);
    cluster.spawn_with_etcd(NodeId(1), "");
    ids.push(cluster.api(NodeId(1)).cluster_id().await);
    cluster.kill(NodeId(1));
    cluster.wipe(NodeId(1));
    cluster.run("restore --config node-1.toml backup").assert_code(0);
    cluster.spawn_with_etcd(NodeId(1), "");
    ids.push(cluster.api(NodeId(1)).cluster_id().await);
    assert!(ids.iter().all(|id| *id != 0 && ids.iter().filter(|other| *other == id).count() == 1), "{ids:?}");
}

#[tokio::test]
async fn a_large_delete_reaches_watchers_whole_with_values_from_both_sides_of_the_switch() {
    let mut cluster = Cluster::prepare_for_etcd(1);
    let old = Unattended::with_format_3(&cluster).await;
    for key in 0..12u8 {
        old.write(Command::Put(Put::new(format!("large/{key:02}"), vec![key; 1 << 20]))).await;
    }
    old.stop().await;
    cluster.spawn_with_etcd(NodeId(1), "");
    let api = upgraded(&cluster, NodeId(1)).await;
    for key in 12..24u8 {
        api.put(&format!("large/{key:02}"), vec![key; 1 << 20]).await.unwrap();
    }
    let large =
        |prev_kv| WatchCreateRequest { key: "large/".into(), range_end: "large0".into(), prev_kv, ..watch_all(0) };
    let (mut plain, mut with_previous) = (api.watch(large(false)).await, api.watch(large(true)).await);
    let delete = DeleteRangeRequest { key: "large/".into(), range_end: "large0".into(), prev_kv: false };
    assert_eq!(api.kv().delete_range(delete).await.unwrap().into_inner().deleted, 24);
    let events = plain.next().await.events;
    assert!(events.len() == 24 && events.iter().all(|event| event.prev_kv.is_none()));
    let values = with_previous.next().await.events.into_iter().map(|event| event.prev_kv.unwrap().value);
    assert!(values.eq((0..24).map(|key| vec![key; 1 << 20])));
    api.put("large/later", "").await.unwrap();
    assert_eq!([plain.next().await.events.len(), with_previous.next().await.events.len()], [1, 1]);
}
