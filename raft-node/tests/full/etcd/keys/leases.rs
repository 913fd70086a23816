//! Renewals and ends of leases.

use std::time::Duration;

use raft_core::{GroupId, NodeId};
use raft_node::Consistency;
use raft_node_api::protocol::{Request, Response};
use raft_node_client::Dialler;
use raft_node_etcd_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest,
};
use raft_node_kv::commands::{Command, Put, Query, encode};
use testkit::etcd::{Api, STEADY, assert_fails, next, put, stream};
use testkit::{Cluster, TIMEOUT, eventually};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use crate::old_formats::{Unattended, upgraded};

/// Returns the time to live.
async fn renew(api: &Api, id: i64) -> Result<i64, Status> {
    let requests = futures_util::stream::iter([LeaseKeepAliveRequest { id }]);
    Ok(api.lease().lease_keep_alive(requests).await?.into_inner().message().await?.expect("an answer").ttl)
}

async fn remaining(api: &Api, id: i64) -> Option<i64> {
    Some(api.lease().lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await.ok()?.into_inner().ttl)
}

/// Renews a lease through `api`, and returns whether the leader has committed an entry meanwhile.
async fn renewal_is_logged(api: &Api, leader: &Api, id: i64) -> bool {
    let index = async || leader.status().await.unwrap().raft_index;
    let before = index().await;
    assert!(renew(api, id).await.unwrap() > 0);
    index().await > before
}

async fn until_renewals_need_no_entry(api: &Api, leader: &Api, id: i64) {
    eventually("a renewal needs no entry", async || !renewal_is_logged(api, leader, id).await).await;
}

#[tokio::test]
async fn short_leases_are_renewed_without_entries_and_every_node_tells_their_time() {
    let mut cluster = Cluster::start_with_etcd(3, STEADY).await;
    let leader_id = cluster.leader().await;
    let (leader, follower) = (cluster.api(leader_id), cluster.api(cluster.others(leader_id)[0]));
    leader.grant(1, 60).await;
    leader.grant(2, 61).await;
    eventually("time passes", async || remaining(&follower, 1).await.filter(|ttl| *ttl <= 54)).await;
    for api in [&leader, &follower] {
        until_renewals_need_no_entry(api, &leader, 1).await;
        assert!(renewal_is_logged(api, &leader, 2).await);
        assert_eq!(renew(api, 3).await.unwrap(), 0);
    }
    for id in cluster.ids() {
        let api = cluster.api(id);
        let shows_renewal = async || {
            renew(&leader, 1).await.unwrap();
            remaining(&api, 1).await.filter(|ttl| *ttl >= 58)
        };
        eventually("the renewal shows", shows_renewal).await;
    }

    // The next leader has heard of none of these renewals, nor of the member that is now down.

    cluster.kill(leader_id);
    cluster.others(leader_id).into_iter().for_each(|id| cluster.spawn_with_etcd(id, STEADY));
    let leader = cluster.api(cluster.leader().await).ready().await;
    until_renewals_need_no_entry(&leader, &leader, 1).await;
}

#[tokio::test]
async fn a_lease_that_is_renewed_outlives_its_leader_and_then_expires() {
    let mut cluster = Cluster::start_with_etcd(3, STEADY).await;
    let leader = cluster.leader().await;
    let api = cluster.api(cluster.others(leader)[0]);
    api.grant(1, 8).await;
    api.grant(2, 9).await;
    api.kv().put(PutRequest { lease: 1, ..put("held", "") }).await.unwrap();
    let outlived = async || {
        assert_eq!(renew(&api, 1).await.unwrap(), 8);
        remaining(&api, 2).await.filter(|ttl| *ttl < 0)
    };
    eventually("the lease has outlived its grant", outlived).await;
    cluster.kill(leader);
    assert!(eventually("a new leader answers", async || remaining(&api, 1).await).await > 0);
    sleep(Duration::from_secs(1)).await;
    assert!(api.get("held").await.is_some());
    eventually("it expires", async || api.get("held").await.is_none()).await;
}

#[tokio::test]
async fn a_leader_without_a_majority_renews_nothing() {
    let mut cluster = Cluster::start_with_etcd(3, STEADY).await;
    let leader = cluster.leader().await;
    let api = cluster.api(leader);
    api.grant(1, 60).await;
    until_renewals_need_no_entry(&api, &api, 1).await;
    cluster.others(leader).into_iter().for_each(|id| cluster.pause(id));

    let renewed = timeout(Duration::from_secs(1), renew(&api, 1)).await;
    assert!(!matches!(renewed, Ok(Ok(_))), "{renewed:?}");
}

/// As when another node still takes it for the leader.
#[tokio::test]
async fn a_follower_renews_nothing_and_tells_no_time_to_live() {
    let cluster = Cluster::start_with_etcd(3, STEADY).await;
    let leader = cluster.leader().await;
    let (follower, api) = (cluster.others(leader)[0], cluster.api(leader));
    api.grant(1, 60).await;
    until_renewals_need_no_entry(&api, &api, 1).await;

    let forwarder = Dialler::new(raft_net::NetSettings::default(), cluster.node_tls(leader)).forwarder().unwrap();
    forwarder.locate(follower, cluster.address(follower));
    let renewal = Request::Write { group: GroupId::FIRST, command: encode(&Command::Renew { leases: vec![1] }) };
    let query = encode(&Query::Lease { lease: 1, with_keys: false });
    let time_to_live = Request::Read { group: GroupId::FIRST, consistency: Consistency::Linearizable, query };
    for request in [&renewal, &time_to_live].repeat(5) {
        let response = forwarder.ask(follower, request, Instant::now() + TIMEOUT).await.unwrap();
        assert!(matches!(response, Response::NotLeader { .. }), "{response:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn a_burst_of_keep_alives_is_answered_in_order() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let api = cluster.api(NodeId(1));
    api.grant(7, 600).await;
    let (requests, stream) = stream();
    let ids = 1..=30_000;
    ids.clone().for_each(|id| requests.send(LeaseKeepAliveRequest { id }).unwrap());
    drop(requests);
    let mut responses = api.lease().lease_keep_alive(stream).await.unwrap().into_inner();
    for id in ids {
        let response = next(&mut responses).await;
        assert_eq!((response.id, response.ttl), (id, if id == 7 { 600 } else { 0 }));
    }
    assert_eq!(responses.message().await.unwrap(), None);
}

#[tokio::test]
async fn a_lease_takes_no_more_than_can_end_in_one_revision() {
    // Only inline values count.
    let mut cluster = Cluster::prepare_for_etcd(1);
    let old = Unattended::with_format_3(&cluster).await;
    old.write(Command::Grant { lease: 1, ttl: 600 }).await;
    for key in 0..256 {
        old.write(Command::Put(Put { lease: 1, ..Put::new(key.to_string(), vec![7; 1 << 20]) })).await;
    }
    old.stop().await;
    cluster.spawn_with_etcd(NodeId(1), "");
    let api = upgraded(&cluster, NodeId(1)).await;
    api.grant(2, 600).await;
    let attach = async |key: usize, lease, bytes| {
        api.kv().put(PutRequest { lease, ..put(&key.to_string(), vec![7; bytes]) }).await
    };
    let limit = "the keys of one lease may have at most 256 MiB: spread them over several leases";
    assert_fails(attach(256, 1, 1).await, Code::InvalidArgument, limit);
    attach(0, 1, 1 << 20).await.expect("the lease does not grow");
    attach(256, 2, 1 << 20).await.expect("it is another lease");
    let before = attach(257, 1, 1).await.unwrap().into_inner().header.unwrap().revision;
    // It may take longer than a request waits.
    let _ = api.lease().lease_revoke(LeaseRevokeRequest { id: 1 }).await;
    eventually("the lease ends", async || remaining(&api, 1).await.filter(|ttl| *ttl < 0)).await;
    let (revision, keys) = api.contents().await;
    assert_eq!((revision, keys.len()), (before + 1, 1), "the key of the other lease");
}
