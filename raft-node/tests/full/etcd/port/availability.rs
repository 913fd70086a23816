//! A node that cannot serve closes its port, and opens it when it can again.

use std::io::ErrorKind;
use std::time::Duration;

use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::MemberRemoveRequest;
use testkit::etcd::{Http, STEADY, Watches, assert_fails, one, watch_all};
use testkit::{Cluster, eventually, free_address, soon};
use tokio::net::TcpStream;
use tonic::Code;

async fn closes_its_port(cluster: &Cluster, id: NodeId) {
    eventually("connections are refused", async || {
        let has_said = cluster.log(id).contains("the etcd port is closed");
        let refused = TcpStream::connect(cluster.etcd_address(id)).await.err();
        refused.filter(|error| has_said && error.kind() == ErrorKind::ConnectionRefused)
    })
    .await;
}

/// The error is one after which etcd's clients go on at another node.
async fn is_ended(mut watches: Watches) {
    let end =
        eventually("the watch ends", async || soon("the watch stays open", watches.responses.message()).await.err());
    assert_fails(Err::<(), _>(end.await), Code::Unavailable, "server stopped");
}

async fn has_key(cluster: &Cluster, id: NodeId, key: &str) {
    eventually("the node serves", async || cluster.api(id).range(one(key)).await.ok()?.kvs.pop()).await;
}

#[tokio::test]
async fn a_removed_node_answers_its_own_removal_and_serves_again_once_it_is_added() {
    let mut cluster = Cluster::start_with_etcd(3, STEADY).await;
    let leader = cluster.leader().await;
    let (follower, last) = (cluster.others(leader)[0], cluster.others(leader)[1]);
    for id in [follower, leader] {
        let api = cluster.api(id);
        let watches = api.watch(watch_all(0)).await;
        let left = api.cluster().member_remove(MemberRemoveRequest { id: id.0 }).await.unwrap().into_inner().members;
        assert!(left.iter().all(|member| member.id != id.0));
        is_ended(watches).await;
        closes_its_port(&cluster, id).await;
    }
    assert!(cluster.ids().into_iter().all(|id| cluster.is_running(id)), "the processes stay");

    eventually("a put", async || cluster.api(last).put("a", "").await).await;
    cluster.run(&format!("member add {follower} {} --timeout 60s", cluster.etcd_address(follower))).assert_code(0);
    has_key(&cluster, follower, "a").await;
}

#[tokio::test]
async fn a_node_that_was_removed_while_it_was_down_learns_that_and_one_that_joins_waits() {
    let metrics = free_address();
    let mut cluster = Cluster::start_with_etcd(3, STEADY).await;
    let leader = cluster.leader().await;
    let id = cluster.others(leader)[0];
    cluster.kill(id);
    cluster.api(leader).cluster().member_remove(MemberRemoveRequest { id: id.0 }).await.unwrap();
    // Until the next change, the leader would tell it of its removal.
    cluster.run(&format!("member demote {} --timeout 60s", cluster.others(leader)[1])).assert_code(0);
    eventually("a put", async || cluster.api(leader).put("a", "").await).await;
    std::fs::remove_file(cluster.file(id, "log")).unwrap();
    cluster.spawn_with_etcd(id, &format!("{STEADY}[metrics]\nlisten = \"{metrics}\"\n"));
    closes_its_port(&cluster, id).await;
    assert!(!cluster.log(id).contains("etcd's API is served"));
    assert_eq!(Http::get(metrics, "/livez").await.status, 200);

    cluster.kill(id);
    cluster.wipe(id);
    std::fs::remove_file(cluster.file(id, "log")).unwrap();
    cluster.spawn_joining(id);
    closes_its_port(&cluster, id).await;
    assert!(!cluster.log(id).contains("etcd's API is served"));
    assert_eq!(Http::metric(metrics, "raft_etcd_port_open").await, Some(0));
    assert_eq!(Http::get(metrics, "/livez").await.status, 200);
    cluster.run(&format!("member add {id} {} --timeout 60s", cluster.etcd_address(id))).assert_code(0);
    has_key(&cluster, id, "a").await;
    assert_eq!(Http::metric(metrics, "raft_etcd_port_open").await, Some(1));
}

#[tokio::test]
async fn a_leader_or_follower_whose_disk_hangs_sends_its_clients_away_until_that_is_over() {
    let cluster = Cluster::start_with_etcd(3, STEADY).await;
    for (key, leads) in [("follower", false), ("leader", true)] {
        let leader = cluster.leader().await;
        let id = if leads { leader } else { cluster.others(leader)[0] };
        let (watches, other) = (cluster.api(id).watch(watch_all(0)).await, cluster.api(cluster.others(id)[0]));
        let tracer = cluster.slow_down_log(id, Duration::from_mins(10));
        eventually("a put", async || other.put(key, "").await).await;
        is_ended(watches).await;
        closes_its_port(&cluster, id).await;
        drop(tracer);
        has_key(&cluster, id, key).await;
    }
}

/// `etcdctl` is etcd's Go client, and its watches need a leader.
#[tokio::test]
async fn a_watch_that_needs_a_leader_goes_on_at_another_node_or_is_ended_if_it_knows_none() {
    let (metrics, other_metrics) = (free_address(), free_address());
    let mut cluster = Cluster::start_with_etcd(3, STEADY).await;
    let leader = cluster.leader().await;
    let (id, other) = (cluster.others(leader)[0], cluster.others(leader)[1]);
    cluster.spawn_with_etcd(id, &format!("{STEADY}[metrics]\nlisten = \"{metrics}\"\n"));
    cluster.api(id).ready().await;
    // While the other node is down, both watches begin at the one that is to be removed.
    cluster.kill(other);
    let watch = |endpoints: String| cluster.shell().start(&format!("etcdctl --endpoints {endpoints} watch a"));
    let mut alone = watch(cluster.etcd_address(id).to_string());
    let both = watch(format!("{},{}", cluster.etcd_address(id), cluster.etcd_address(other)));
    Http::metric_becomes(metrics, "raft_etcd_watchers", 2).await;
    cluster.spawn_with_etcd(other, &format!("{STEADY}[metrics]\nlisten = \"{other_metrics}\"\n"));
    // The second client finds the other node.
    Http::metric_becomes(other_metrics, "raft_etcd_connections", 1).await;

    cluster.api(leader).cluster().member_remove(MemberRemoveRequest { id: id.0 }).await.unwrap();
    alone.exit_code().await;
    assert!(alone.output().contains("no leader"));
    cluster.api(leader).put("a", "resumed").await.unwrap();
    both.prints("resumed").await;
    closes_its_port(&cluster, id).await;
}
