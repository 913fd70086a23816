//! The store's format 4: how a cluster gets it, and what comes with it.

use std::fs;

use raft_node::kv;
use raft_node_etcd_proto::etcdserverpb::request_op::Request;
use raft_node_etcd_proto::etcdserverpb::{DeleteRangeRequest, RequestOp, TxnRequest, WatchCreateRequest};
use raft_node_etcd_proto::etcdserverpb::{MemberAddRequest, MemberUpdateRequest};
use raft_node_kv::commands::{Command, Put};
use serde_json::Value;
use tonic::{Code, Status};
use xtask_cluster::free_tcp_address;

use crate::client::{Api, Http, assert_fails, one, put, watch_all};
use crate::cluster::{Nodes, STEADY, eventually};
use crate::unattended::{Unattended, upgraded};

const ADVICE: &str = "raft-node upgrade finish";

async fn cluster_id(api: Api) -> u64 {
    api.ready().await.range(one("any")).await.unwrap().header.unwrap().cluster_id
}

async fn put_at_once(api: &Api, count: usize) -> Result<(), Status> {
    let success = (0..count).map(|key| RequestOp { request: Some(Request::RequestPut(put(&key.to_string(), "v"))) });
    api.kv().txn(TxnRequest { success: success.collect(), ..TxnRequest::default() }).await.map(drop)
}

/// Asks a follower for all that needs format 4.
async fn assert_unfinished(nodes: &Nodes, follower: u64) {
    let api = nodes.api(follower);
    let peer_ur_ls = vec![format!("https://{}", free_tcp_address().unwrap())];
    let add = MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner: false };
    let added = api.cluster().member_add(add).await.unwrap_err();
    let updated = api.cluster().member_update(MemberUpdateRequest { id: 1, peer_ur_ls }).await.unwrap_err();
    for refusal in [added, updated] {
        assert!(refusal.code() == Code::FailedPrecondition && refusal.message().contains(ADVICE), "{refusal}");
    }
    let success = vec![RequestOp { request: Some(Request::RequestRange(one("key"))) }; 129];
    let refusal = api.kv().txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap_err();
    assert!(refusal.message().contains(ADVICE), "{refusal}");
    assert!(add_role(nodes, follower).await["message"].as_str().unwrap().contains(ADVICE));
}

async fn add_role(nodes: &Nodes, id: u64) -> Value {
    Http::send(nodes.address(id), "POST /v3/auth/role/add", r#"{"name": "app"}"#).await.json().await
}

#[tokio::test]
async fn a_cluster_with_format_3_moves_on_by_itself_once_its_leader_is_upgraded() {
    let mut nodes = Nodes::new(3);
    let mut old = Unattended::with_format_3(&nodes).await;
    old.write(Command::Put(Put::new("key", "old"))).await;
    old.stop_node(1).await;
    // This node does not stand for election while the test runs.
    nodes.serve(1, "max_txn_ops = 500\n[raft]\nelection_timeout_ms = 60000\n");
    let (api, id) = (nodes.api(1), cluster_id(nodes.api(1)).await);
    let revision = api.get("key").await.unwrap().mod_revision;
    let mut watch = api.watch(WatchCreateRequest { prev_kv: true, ..watch_all(revision + 1) }).await;
    assert_unfinished(&nodes, 1).await;

    old.stop().await;
    (2..=3).for_each(|id| nodes.serve(id, STEADY));
    eventually("a role is added", async || add_role(&nodes, 1).await["header"].is_object().then_some(())).await;
    nodes.folder.says("upgrade finish --timeout 60s", 0, "the upgrade is finished");

    api.put("key", "new").await.unwrap();
    let event = watch.next().await.events.remove(0);
    assert_eq!([event.prev_kv, event.kv].map(|kv| kv.unwrap().value), ["old", "new"]);
    // The setting of the node that is asked counts, and all nodes apply what it has let through.
    put_at_once(&api, 500).await.unwrap();
    for (node, count) in [(1, 501), (3, 129)] {
        let refused = put_at_once(&nodes.api(node).ready().await, count).await;
        assert_fails(refused, Code::InvalidArgument, "too many operations in txn request");
    }
    for node in 1..=3 {
        assert_eq!((nodes.api(node).contents().await.1.len(), cluster_id(nodes.api(node)).await), (501, id));
    }
    nodes.folder.says("verify --timeout 60s", 0, "");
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
        let mut nodes = Nodes::new(1);
        let old = Unattended::start(&nodes).await;
        old.propose(kv::Command::Put { key: b"native", value: b"kept" }.encode()).await;
        for command in log {
            old.write(command).await;
        }
        old.stop().await;
        nodes.serve(1, "");
        assert_eq!(upgraded(&nodes, 1).await.get("native").await.unwrap().value, "kept");
    }
}

#[tokio::test]
async fn history_comes_in_format_4_and_only_on_request_also_while_a_member_is_down() {
    for finishes_first in [false, true] {
        let mut nodes = Nodes::new(3);
        (1..=3).for_each(|id| nodes.serve_with(id, STEADY));
        nodes.folder.says("put native kept --timeout 60s", 0, "");
        nodes.cluster.kill(3).unwrap();
        if finishes_first {
            nodes.folder.says("upgrade finish --timeout 60s", 0, "the upgrade is finished");
        }
        nodes.folder.says("history status --timeout 60s", 0, "history is off");
        nodes.folder.says("history enable --timeout 60s", 0, "history is on");
        nodes.serve(3, STEADY);
        assert_eq!(upgraded(&nodes, 3).await.get("native").await.unwrap().value, "kept");
    }
}

#[tokio::test]
async fn a_cluster_that_is_founded_restored_or_recovered_gets_an_id_of_its_own() {
    let mut nodes = Nodes::start_with(2, STEADY).await;
    let mut ids = vec![cluster_id(nodes.api(1)).await, cluster_id(Nodes::start(1).await.api(1)).await];
    assert_eq!(cluster_id(nodes.api(2)).await, ids[0]);
    nodes.folder.says("snapshot --node 1 --timeout 60s", 0, "");
    nodes.folder.says("backup --config node-1.toml backup", 0, "");
    (1..=2).for_each(|id| nodes.cluster.kill(id).unwrap());
    nodes.folder.says("recover --config node-1.toml --force", 0, "");
    nodes.serve(1, "");
    ids.push(cluster_id(nodes.api(1)).await);
    nodes.cluster.kill(1).unwrap();
    fs::remove_dir_all(nodes.folder.path("node-1.data")).unwrap();
    nodes.folder.says("restore --config node-1.toml backup", 0, "");
    nodes.serve(1, "");
    ids.push(cluster_id(nodes.api(1)).await);
    assert!(ids.iter().all(|id| *id != 0 && ids.iter().filter(|other| *other == id).count() == 1), "{ids:?}");
}

#[tokio::test]
async fn a_large_delete_reaches_watchers_whole_with_values_from_both_sides_of_the_switch() {
    let mut nodes = Nodes::new(1);
    let old = Unattended::with_format_3(&nodes).await;
    for key in 0..12u8 {
        old.write(Command::Put(Put::new(format!("large/{key:02}"), vec![key; 1 << 20]))).await;
    }
    old.stop().await;
    nodes.serve(1, "");
    let api = upgraded(&nodes, 1).await;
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
