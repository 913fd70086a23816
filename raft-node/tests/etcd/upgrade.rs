//! The store's format 4: how a cluster gets it, and what comes with it.

use std::fs;

use raft_node_etcd_proto::etcdserverpb::request_op::Request;
use raft_node_etcd_proto::etcdserverpb::{DeleteRangeRequest, RequestOp, TxnRequest, WatchCreateRequest};
use serde_json::Value;
use tonic::{Code, Status};

use crate::client::{Api, assert_fails, one, put, watch_all};
use crate::cluster::{Nodes, STEADY, eventually};

const ADVICE: &str = "raft-node upgrade finish";

async fn cluster_id(api: Api) -> u64 {
    api.ready().await.range(one("any")).await.unwrap().header.unwrap().cluster_id
}

async fn put_at_once(api: &Api, count: usize) -> Result<(), Status> {
    let success = (0..count).map(|key| RequestOp { request: Some(Request::RequestPut(put(&key.to_string(), "v"))) });
    api.kv().txn(TxnRequest { success: success.collect(), ..TxnRequest::default() }).await.map(drop)
}

#[tokio::test]
async fn an_existing_cluster_switches_on_request_when_all_members_run() {
    let more = "max_txn_ops = 500\n";
    let mut nodes = Nodes::before_the_upgrade(3, more).await;
    let (api, id) = (nodes.api(1), cluster_id(nodes.api(1)).await);
    let revision = api.put("key", "old").await.unwrap();
    let mut watch = api.watch(WatchCreateRequest { prev_kv: true, ..watch_all(revision + 1) }).await;
    nodes.folder.says("status", 0, ADVICE);
    assert!(put_at_once(&api, 129).await.unwrap_err().message().contains(ADVICE));

    nodes.cluster.kill(3).unwrap();
    let is_missed = async || {
        let status: Value = serde_json::from_str(&nodes.folder.run("status --json").1).ok()?;
        (0..2).all(|at| status["nodes"][at]["metrics"]["net.peers_connected"] == 1).then_some(())
    };
    eventually("node 3 is missed", is_missed).await;
    nodes.folder.says("upgrade finish --timeout 60s", 1, "node 3 is down, or runs version 0.1.0");
    nodes.folder.says("status", 0, ADVICE);
    nodes.serve(3, STEADY);
    eventually("it is finished", async || (nodes.folder.run("upgrade finish").0 == Some(0)).then_some(())).await;
    nodes.folder.says("upgrade finish", 0, "format 4");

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
        assert_eq!((nodes.api(node).contents().await.1.len(), cluster_id(nodes.api(node)).await), (502, id));
    }
    assert!(!nodes.folder.says("status", 0, "").contains(ADVICE));
    nodes.folder.says("verify --timeout 60s", 0, "");
}

#[tokio::test]
async fn a_cluster_that_is_founded_restored_or_recovered_gets_an_id_of_its_own() {
    let mut nodes = Nodes::start_with(2, STEADY).await;
    assert!(!nodes.folder.says("status", 0, "").contains(ADVICE));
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
    let nodes = Nodes::before_the_upgrade(1, "").await;
    let api = nodes.api(1);
    for key in 0..24u8 {
        if key == 12 {
            nodes.folder.says("upgrade finish --timeout 60s", 0, "format 4");
        }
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
