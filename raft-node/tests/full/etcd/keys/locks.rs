//! The Lock and Election services beside etcd's. A script runs on each, and what it notes must be equal.

use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::LeaseRevokeRequest;
use raft_node_etcd_proto::v3electionpb::election_client::ElectionClient;
use raft_node_etcd_proto::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use raft_node_etcd_proto::v3lockpb::lock_client::LockClient;
use raft_node_etcd_proto::v3lockpb::{LockRequest, UnlockRequest};
use serde_json::Value;
use testkit::etcd::{Api, STEADY, comparable, next};
use testkit::{Cluster, eventually};

use crate::oracle::{Oracle, outcome};

type Notes = Vec<(&'static str, Value)>;

#[tokio::test]
async fn locks_and_elections_go_as_in_etcd() {
    let (oracle, cluster) = (Oracle::start(), Cluster::start_with_etcd(3, STEADY).await);
    let (ours, etcd) = ([1, 2, 3].map(|id| cluster.api(NodeId(id))), [(); 3].map(|()| oracle.api()));
    let ours = [locks(&ours).await, elections(&ours).await].concat();
    let mut etcd = [locks(&etcd).await, elections(&etcd).await].concat();
    // Meant: errors of the store keep their codes, where etcd has Unknown.
    for (_, note) in &mut etcd {
        match note["message"].as_str() {
            Some("etcdserver: requested lease not found") => note["code"] = "NotFound".into(),
            Some("etcdserver: key is not provided") => note["code"] = "InvalidArgument".into(),
            _ => {}
        }
    }
    let differences = ours.iter().zip(&etcd).filter(|(ours, etcd)| ours != etcd);
    let differences: Vec<_> =
        differences.map(|((step, ours), (_, etcd))| format!("{step}\nours: {ours}\netcd: {etcd}")).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

async fn until_key(api: &Api, key: &str, exists: bool) {
    eventually(key, async || api.get(key).await.is_some() == exists).await;
}

async fn locks([a, b, c]: &[Api; 3]) -> Notes {
    let lock = |api: &Api, lease| {
        let mut client = LockClient::new(api.0.clone());
        tokio::spawn(async move { outcome(client.lock(LockRequest { name: "lock".into(), lease }).await) })
    };
    let unlock =
        async |key: &'static str| outcome(LockClient::new(c.0.clone()).unlock(UnlockRequest { key: key.into() }).await);
    for lease in 0xa..=0xe {
        a.grant(lease, 1000).await;
    }
    let mut notes =
        vec![("an unknown lease", lock(a, 99).await.unwrap()), ("a free lock", lock(a, 0xa).await.unwrap())];
    let mut waiters = Vec::new();
    // The order of their keys is not that of their arrival.
    for (api, lease) in [(b, 0xe), (c, 0xd), (a, 0xc), (b, 0xb)] {
        waiters.push(lock(api, lease));
        until_key(a, &format!("lock/{lease:x}"), true).await;
    }
    let [first, gives_up, expires, last] = waiters.try_into().unwrap();
    notes.push(("the queue", comparable(&a.contents().await)));
    gives_up.abort();
    until_key(a, "lock/d", false).await;
    assert!(!first.is_finished());
    notes.push(("unlock", unlock("lock/a").await));
    notes.push(("the first waiter", first.await.unwrap()));
    a.lease().lease_revoke(LeaseRevokeRequest { id: 0xc }).await.unwrap();
    notes.push(("unlock twice", unlock("lock/a").await));
    notes.push(("unlock nothing", unlock("").await));
    assert!(!last.is_finished());
    a.lease().lease_revoke(LeaseRevokeRequest { id: 0xe }).await.unwrap();
    notes.push(("a waiter without its lease", expires.await.unwrap()));
    notes.push(("after the holder's lease", last.await.unwrap()));
    notes.push(("what is left", comparable(&a.contents().await)));
    notes
}

async fn elections(apis: &[Api; 3]) -> Notes {
    let [mut a, mut b, mut c] = apis.each_ref().map(|api| ElectionClient::new(api.0.clone()));
    let campaign = |lease, value: &'static str| CampaignRequest { name: "vote".into(), lease, value: value.into() };
    let proclaim = |leader, value: &'static str| ProclaimRequest { leader, value: value.into() };
    let name = || LeaderRequest { name: "vote".into() };
    let mut notes = vec![("no leader", outcome(a.leader(name()).await))];
    notes.push(("an unknown lease", outcome(a.campaign(campaign(99, "")).await)));
    let won = a.campaign(campaign(0xa, "first")).await;
    let first = won.as_ref().unwrap().get_ref().leader.clone();
    notes.push(("the first campaign", outcome(won)));
    let mut leaders = c.observe(name()).await.unwrap().into_inner();
    notes.push(("observed at first", comparable(&next(&mut leaders).await)));
    // Meant: the header has the current revision, and in etcd that from the beginning of the call.
    notes.push(("the leader campaigns again", outcome(b.campaign(campaign(0xa, "again")).await)["leader"].take()));
    notes.push(("observed again", comparable(&next(&mut leaders).await)));
    let second = tokio::spawn(async move { outcome(b.campaign(campaign(0xb, "second")).await) });
    until_key(&apis[0], "vote/b", true).await;
    notes.push(("proclaim", outcome(a.proclaim(proclaim(first.clone(), "news")).await)));
    notes.push(("observed news", comparable(&next(&mut leaders).await)));
    notes.push(("the leader", outcome(c.leader(name()).await)));
    let stale = first.clone().map(|key| LeaderKey { rev: key.rev - 1, ..key });
    for leader in [None, stale] {
        notes.push(("proclaim with a wrong key", outcome(a.proclaim(proclaim(leader.clone(), "")).await)));
        notes.push(("resign with a wrong key", outcome(a.resign(ResignRequest { leader }).await)));
    }
    assert!(!second.is_finished());
    notes.push(("resign", outcome(c.resign(ResignRequest { leader: first.clone() }).await)));
    notes.push(("the second campaign", second.await.unwrap()["leader"].take()));
    notes.push(("observed the second", comparable(&next(&mut leaders).await)));
    notes.push(("proclaim too late", outcome(a.proclaim(proclaim(first, "")).await)));
    notes.push(("what is left", comparable(&apis[0].contents().await)));
    // Meant: we put the holder's key again, and etcd does not. So this comes last.
    let again = LockClient::new(apis[0].0.clone()).lock(LockRequest { name: "lock".into(), lease: 0xb }).await;
    notes.push(("the holder locks again", outcome(again)["key"].take()));
    notes
}
