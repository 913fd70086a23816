//! A node that cannot serve closes its port, and opens it when it can again.

use std::io::ErrorKind;
use std::time::Duration;

use raft_node_etcd_proto::etcdserverpb::{MemberRemoveRequest, RangeRequest};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Code;
use xtask_cluster::{Injection, Syncs, free_tcp_address};

use crate::client::{Http, Watches, assert_fails, one, watch_all};
use crate::cluster::{Nodes, PATIENCE, STEADY, eventually};

async fn closes_its_port(nodes: &Nodes, id: u64) {
    eventually("connections are refused", async || {
        let has_said = nodes.cluster.log(id).unwrap().contains("the etcd port is closed");
        let refused = TcpStream::connect(nodes.address(id)).await.err();
        refused.filter(|error| has_said && error.kind() == ErrorKind::ConnectionRefused)
    })
    .await;
}

/// The error is one after which etcd's clients go on at another node.
async fn is_ended(mut watches: Watches) {
    let end = eventually("the watch ends", async || {
        timeout(PATIENCE, watches.responses.message()).await.expect("the watch stays open").err()
    });
    assert_fails(Err::<(), _>(end.await), Code::Unavailable, "server stopped");
}

async fn has_key(nodes: &Nodes, id: u64, key: &str) {
    eventually("the node serves", async || nodes.api(id).range(one(key)).await.ok()?.kvs.pop()).await;
}

#[tokio::test]
async fn a_removed_node_answers_its_own_removal_and_serves_again_once_it_is_added() {
    let mut nodes = Nodes::start_with(3, STEADY).await;
    let leader = nodes.leader(1).await;
    let (follower, last) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    for id in [follower, leader] {
        let api = nodes.api(id);
        let watches = api.watch(watch_all(0)).await;
        let left = api.cluster().member_remove(MemberRemoveRequest { id }).await.unwrap().into_inner().members;
        assert!(left.iter().all(|member| member.id != id));
        is_ended(watches).await;
        closes_its_port(&nodes, id).await;
    }
    assert!(nodes.cluster.reap().unwrap().is_empty(), "the processes stay");

    eventually("a put", async || nodes.api(last).put("a", "").await.ok()).await;
    nodes.folder.says(&format!("member add {follower} {} --timeout 60s", nodes.address(follower)), 0, "");
    has_key(&nodes, follower, "a").await;
}

#[tokio::test]
async fn a_node_that_was_removed_while_it_was_down_learns_that_and_one_that_joins_waits() {
    let metrics = free_tcp_address().unwrap();
    let mut nodes = Nodes::start_with(3, STEADY).await;
    let leader = nodes.leader(1).await;
    let id = leader % 3 + 1;
    nodes.cluster.kill(id).unwrap();
    nodes.api(leader).cluster().member_remove(MemberRemoveRequest { id }).await.unwrap();
    // Until the next change, the leader would tell it of its removal.
    nodes.folder.says(&format!("member demote {} --timeout 60s", id % 3 + 1), 0, "");
    eventually("a put", async || nodes.api(leader).put("a", "").await.ok()).await;
    std::fs::remove_file(nodes.cluster.file(id, "log")).unwrap();
    nodes.serve(id, &format!("{STEADY}[metrics]\nlisten = \"{metrics}\"\n"));
    closes_its_port(&nodes, id).await;
    assert!(!nodes.cluster.log(id).unwrap().contains("etcd's API is served"));
    assert_eq!(Http::send(metrics, "GET /livez", "").await.status, 200);

    nodes.cluster.kill(id).unwrap();
    std::fs::remove_dir_all(nodes.cluster.file(id, "data")).unwrap();
    std::fs::remove_file(nodes.cluster.file(id, "log")).unwrap();
    nodes.cluster.start(id, &["--join"]).unwrap();
    closes_its_port(&nodes, id).await;
    assert!(!nodes.cluster.log(id).unwrap().contains("etcd's API is served"));
    assert_eq!(Http::metric(metrics, "raft_etcd_port_open").await, Some(0));
    assert_eq!(Http::send(metrics, "GET /livez", "").await.status, 200);
    nodes.folder.says(&format!("member add {id} {} --timeout 60s", nodes.address(id)), 0, "");
    has_key(&nodes, id, "a").await;
    assert_eq!(Http::metric(metrics, "raft_etcd_port_open").await, Some(1));
}

#[tokio::test]
async fn a_leader_or_follower_whose_disk_hangs_sends_its_clients_away_until_that_is_over() {
    let nodes = Nodes::start_with(3, STEADY).await;
    for (key, leads) in [("follower", false), ("leader", true)] {
        let leader = nodes.leader(1).await;
        let id = if leads { leader } else { leader % 3 + 1 };
        let (watches, other) = (nodes.api(id).watch(watch_all(0)).await, nodes.api(id % 3 + 1));
        let hang = Injection::Delay(Duration::from_mins(10));
        let tracer = nodes.cluster.trace(id, Syncs::Writer, hang).unwrap().attached().unwrap();
        eventually("a put", async || other.put(key, "").await.ok()).await;
        is_ended(watches).await;
        closes_its_port(&nodes, id).await;
        drop(tracer);
        has_key(&nodes, id, key).await;
    }
}

/// `etcdctl` is etcd's Go client, and its watches need a leader.
#[tokio::test]
async fn a_watch_that_needs_a_leader_goes_on_at_another_node_or_is_ended_if_it_knows_none() {
    let (metrics, other_metrics) = (free_tcp_address().unwrap(), free_tcp_address().unwrap());
    let mut nodes = Nodes::start_with(3, STEADY).await;
    let leader = nodes.leader(1).await;
    let (id, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    nodes.serve(id, &format!("{STEADY}[metrics]\nlisten = \"{metrics}\"\n"));
    nodes.api(id).ready().await;
    // While the other node is down, both watches begin at the one that is to be removed.
    nodes.cluster.kill(other).unwrap();
    let watch = |endpoints: String| nodes.folder.start(&format!("etcdctl --endpoints {endpoints} watch a"));
    let mut alone = watch(nodes.address(id).to_string());
    let both = watch(format!("{},{}", nodes.address(id), nodes.address(other)));
    eventually("two watchers", async || Http::metric(metrics, "raft_etcd_watchers").await.filter(|it| *it == 2)).await;
    nodes.serve(other, &format!("{STEADY}[metrics]\nlisten = \"{other_metrics}\"\n"));
    let has_client = async || Http::metric(other_metrics, "raft_etcd_connections").await.filter(|it| *it == 1);
    eventually("the node runs", async || TcpStream::connect(other_metrics).await.ok()).await;
    eventually("the second client has found the other node", has_client).await;

    nodes.api(leader).cluster().member_remove(MemberRemoveRequest { id }).await.unwrap();
    alone.exit_code().await;
    assert!(alone.output().contains("no leader"));
    nodes.api(leader).put("a", "resumed").await.unwrap();
    both.prints("resumed").await;
    closes_its_port(&nodes, id).await;
}

#[tokio::test]
async fn a_node_without_a_majority_keeps_its_port() {
    let mut nodes = Nodes::start(2).await;
    let api = nodes.api(1);
    let mut watches = api.watch(watch_all(0)).await;
    nodes.cluster.kill(2).unwrap();
    // It fails after seconds, in which the node has asked for the others several times.
    assert!(api.range(one("a")).await.is_err());
    nodes.api(1).range(RangeRequest { serializable: true, ..one("a") }).await.unwrap();
    nodes.serve(2, "");
    eventually("a put", async || api.put("a", "").await.ok()).await;
    assert_eq!(watches.next().await.events.len(), 1);
}
