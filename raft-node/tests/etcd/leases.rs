//! Renewals and ends of leases.

use std::time::Duration;

use raft_core::{GroupId, NodeId};
use raft_node::{Consistency, TlsIdentity};
use raft_node_api::protocol::{Request, Response};
use raft_node_client::Dialler;
use raft_node_etcd_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, StatusRequest,
};
use raft_node_kv::commands::{Command, Put, Query, encode};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};
use xtask_cluster::Signal;

use crate::client::{Api, assert_fails, next, put, stream};
use crate::cluster::{Nodes, PATIENCE, STEADY, eventually};
use crate::unattended::{Unattended, upgraded};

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
    let index = async || leader.maintenance().status(StatusRequest {}).await.unwrap().into_inner().raft_index;
    let before = index().await;
    assert!(renew(api, id).await.unwrap() > 0);
    index().await > before
}

async fn until_renewals_need_no_entry(api: &Api, leader: &Api, id: i64) {
    eventually("a renewal needs no entry", async || (!renewal_is_logged(api, leader, id).await).then_some(())).await;
}

#[tokio::test]
async fn short_leases_are_renewed_without_entries_and_every_node_tells_their_time() {
    let mut nodes = Nodes::start_with(3, STEADY).await;
    let leader_id = nodes.leader(1).await;
    let (leader, follower) = (nodes.api(leader_id), nodes.api(leader_id % 3 + 1));
    leader.grant(1, 60).await;
    leader.grant(2, 61).await;
    eventually("time passes", async || remaining(&follower, 1).await.filter(|ttl| *ttl <= 54)).await;
    for api in [&leader, &follower] {
        until_renewals_need_no_entry(api, &leader, 1).await;
        assert!(renewal_is_logged(api, &leader, 2).await);
        assert_eq!(renew(api, 3).await.unwrap(), 0);
    }
    for id in 1..=3 {
        let api = nodes.api(id);
        let shows_renewal = async || {
            renew(&leader, 1).await.unwrap();
            remaining(&api, 1).await.filter(|ttl| *ttl >= 58)
        };
        eventually("the renewal shows", shows_renewal).await;
    }

    // The next leader has heard of none of these renewals, nor of the member that is now down.
    let others = [leader_id % 3 + 1, (leader_id + 1) % 3 + 1];
    nodes.cluster.kill(leader_id).unwrap();
    others.iter().for_each(|id| nodes.serve(*id, STEADY));
    let leader = nodes.api(nodes.leader(others[0]).await);
    until_renewals_need_no_entry(&leader, &leader, 1).await;
}

#[tokio::test]
async fn a_lease_that_is_renewed_outlives_its_leader_and_then_expires() {
    let mut nodes = Nodes::start_with(3, STEADY).await;
    let leader = nodes.leader(1).await;
    let api = nodes.api(leader % 3 + 1);
    api.grant(1, 8).await;
    api.grant(2, 9).await;
    api.kv().put(PutRequest { lease: 1, ..put("held", "") }).await.unwrap();
    let outlived = async || {
        assert_eq!(renew(&api, 1).await.unwrap(), 8);
        remaining(&api, 2).await.filter(|ttl| *ttl < 0)
    };
    eventually("the lease has outlived its grant", outlived).await;
    nodes.cluster.kill(leader).unwrap();
    assert!(eventually("a new leader answers", async || remaining(&api, 1).await).await > 0);
    sleep(Duration::from_secs(1)).await;
    assert!(api.get("held").await.is_some());
    eventually("it expires", async || api.get("held").await.is_none().then_some(())).await;
}

#[tokio::test]
async fn a_leader_without_a_majority_renews_nothing() {
    let nodes = Nodes::start_with(3, STEADY).await;
    let leader = nodes.leader(1).await;
    let api = nodes.api(leader);
    api.grant(1, 60).await;
    until_renewals_need_no_entry(&api, &api, 1).await;
    (1..=3).filter(|id| *id != leader).for_each(|id| nodes.cluster.signal(id, Signal::STOP).unwrap());
    // The signal may take a moment.
    sleep(Duration::from_millis(200)).await;
    let renewed = timeout(Duration::from_secs(1), renew(&api, 1)).await;
    assert!(!matches!(renewed, Ok(Ok(_))), "{renewed:?}");
}

/// As when another node still takes it for the leader.
#[tokio::test]
async fn a_follower_renews_nothing_and_tells_no_time_to_live() {
    let nodes = Nodes::start_with(3, STEADY).await;
    let leader = nodes.leader(1).await;
    let (follower, api) = (leader % 3 + 1, nodes.api(leader));
    api.grant(1, 60).await;
    until_renewals_need_no_entry(&api, &api, 1).await;
    let [ca, cert, key] = nodes.cluster.certificate(&format!("node-{leader}"));
    let forwarder = Dialler::new(raft_net::NetSettings::default(), TlsIdentity::load(&ca, &cert, &key).unwrap())
        .forwarder()
        .unwrap();
    forwarder.locate(NodeId(follower), nodes.address(follower).to_string());
    let renewal = Request::Write { group: GroupId::FIRST, command: encode(&Command::Renew { leases: vec![1] }) };
    let query = encode(&Query::Lease { lease: 1, with_keys: false });
    let time_to_live = Request::Read { group: GroupId::FIRST, consistency: Consistency::Linearizable, query };
    for request in [&renewal, &time_to_live].repeat(5) {
        let response = forwarder.ask(NodeId(follower), request, Instant::now() + PATIENCE).await.unwrap();
        assert!(matches!(response, Response::NotLeader { .. }), "{response:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn a_burst_of_keep_alives_is_answered_in_order() {
    let nodes = Nodes::start(1).await;
    let api = nodes.api(1);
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
    let mut nodes = Nodes::new(1);
    let old = Unattended::with_format_3(&nodes).await;
    old.write(Command::Grant { lease: 1, ttl: 600 }).await;
    for key in 0..256 {
        old.write(Command::Put(Put { lease: 1, ..Put::new(key.to_string(), vec![7; 1 << 20]) })).await;
    }
    old.stop().await;
    nodes.serve(1, "");
    let api = upgraded(&nodes, 1).await;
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
