//! Leaders, members, alarms and backups.

use std::fs;

use raft_node_etcd_proto::etcdserverpb::watch_client::WatchClient;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{
    DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseRevokeRequest, Member,
};
use raft_node_etcd_proto::etcdserverpb::{MemberListRequest, MemberPromoteRequest, MemberRemoveRequest};
use raft_node_etcd_proto::etcdserverpb::{MoveLeaderRequest, PutRequest, RangeRequest, StatusRequest, WatchRequest};
use tokio::time::timeout;
use tonic::{Code, Request};

use crate::client::{Api, Http, assert_fails, next, one, put, watch_all};
use crate::cluster::{Nodes, PATIENCE, STEADY, eventually};

fn needing_a_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

#[tokio::test]
async fn a_node_without_a_leader_says_so_to_those_who_ask_for_one() {
    let mut nodes = Nodes::start(2).await;
    let api = nodes.api(1);
    eventually("a put", async || api.put("a", "1").await.ok()).await;
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch_all(0))) };
    let mut strict = eventually("a watch", async || {
        let request = needing_a_leader(futures_util::stream::iter([create.clone()]));
        WatchClient::new(api.0.clone()).watch(request).await.ok()
    })
    .await;
    assert!(next(strict.get_mut()).await.created);
    let mut patient = api.watch(watch_all(0)).await;

    nodes.cluster.kill(2).unwrap();
    assert_fails(timeout(PATIENCE, strict.get_mut().message()).await.unwrap(), Code::Unavailable, "no leader");
    let stale = RangeRequest { serializable: true, ..one("a") };
    assert_fails(api.kv().range(needing_a_leader(stale.clone())).await, Code::Unavailable, "no leader");
    assert_fails(api.kv().put(needing_a_leader(put("b", ""))).await, Code::Unavailable, "no leader");
    assert_eq!(api.range(stale).await.unwrap().kvs[0].value, "1");
    let status = api.maintenance().status(StatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.leader, &*status.errors[0]), (0, "etcdserver: no leader"));
    let mut health = Http::send(nodes.address(1), "GET /health", "").await;
    assert_eq!((health.status, &health.json().await["health"]), (503, &"false".into()));

    nodes.serve(2, "");
    eventually("a put", async || api.put("c", "").await.ok()).await;
    assert_eq!(patient.next().await.events[0].kv.as_ref().unwrap().key, "c");
}

#[tokio::test]
async fn the_leader_is_moved_and_members_are_promoted_and_removed() {
    let mut nodes = Nodes::start_with(3, STEADY).await;
    let old = nodes.leader(1).await;
    let (new, third) = (old % 3 + 1, (old + 1) % 3 + 1);
    let move_to = async |at, target_id| nodes.api(at).maintenance().move_leader(MoveLeaderRequest { target_id }).await;
    assert_fails(move_to(new, new).await, Code::FailedPrecondition, "not leader");
    assert_fails(move_to(old, 9).await, Code::FailedPrecondition, "bad leader transferee");
    move_to(old, new).await.unwrap();
    assert_eq!(nodes.leader(third).await, new);

    // A follower is asked for all that follows.
    let mut cluster = nodes.api(old).cluster();
    let learners = |members: &[Member]| members.iter().map(|it| (it.id, it.is_learner)).collect::<Vec<_>>();
    nodes.folder.says(&format!("member demote {third} --timeout 60s"), 0, "");
    let listed = cluster.member_list(MemberListRequest { linearizable: true }).await.unwrap().into_inner().members;
    assert_eq!(learners(&listed), [1, 2, 3].map(|id| (id, id == third)));
    assert_fails(move_to(new, third).await, Code::FailedPrecondition, "bad leader transferee");
    let voter = cluster.member_promote(MemberPromoteRequest { id: new }).await;
    assert_fails(voter, Code::FailedPrecondition, "can only promote a learner member");
    assert_fails(cluster.member_promote(MemberPromoteRequest { id: 9 }).await, Code::NotFound, "member not found");
    let promoted = cluster.member_promote(MemberPromoteRequest { id: third }).await.unwrap().into_inner().members;
    assert_eq!(learners(&promoted), [(1, false), (2, false), (3, false)]);

    // Without the promotion, one voter would be left.
    let left = cluster.member_remove(MemberRemoveRequest { id: new }).await.unwrap().into_inner().members;
    assert_eq!(learners(&left), [(old.min(third), false), (old.max(third), false)]);
    nodes.cluster.kill(new).unwrap();
    let api = nodes.api(third);
    eventually("a put", async || api.put("a", "").await.ok()).await;
    let listed =
        api.cluster().member_list(MemberListRequest { linearizable: true }).await.unwrap().into_inner().members;
    assert_eq!(learners(&listed), learners(&left));
    assert_fails(cluster.member_remove(MemberRemoveRequest { id: new }).await, Code::NotFound, "member not found");
}

#[tokio::test]
async fn an_alarm_stops_puts_at_both_ports_until_it_is_cleared() {
    let mut nodes = Nodes::start(1).await;
    let (address, full) = (nodes.address(1), "mvcc: database space exceeded");
    nodes.api(1).put("a", "").await.unwrap();
    let raise = r#"{"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"}"#;
    assert_eq!(Http::send(address, "POST /v3/maintenance/alarm", raise).await.status, 200);
    nodes.serve(1, "");
    let api = nodes.api(1).ready().await;
    assert_fails(api.put("b", "").await, Code::ResourceExhausted, full);
    assert_fails(api.lease().lease_grant(LeaseGrantRequest { id: 1, ttl: 9 }).await, Code::ResourceExhausted, full);
    nodes.folder.says("put b 1 --timeout 60s", 1, "NOSPACE");
    let mut health = Http::send(address, "GET /health", "").await;
    assert_eq!((health.status, &health.json().await["reason"]), (503, &"ALARM NOSPACE".into()));
    api.kv().delete_range(DeleteRangeRequest { key: "a".into(), ..Default::default() }).await.unwrap();

    for command in ["list", "disarm"] {
        nodes.folder.says(&format!("etcdctl --endpoints {address} alarm {command}"), 0, "memberID:1 alarm:NOSPACE");
    }
    assert_eq!(api.put("b", "").await.unwrap(), 4);
}

#[tokio::test]
async fn what_is_not_supported_says_what_to_do_instead() {
    let nodes = Nodes::start(1).await;
    for (grpc, json, instead) in [
        ("Maintenance/Downgrade", "maintenance/downgrade", "cannot return"),
        ("KV/RangeStream", "kv/rangestream", "use Range"),
    ] {
        let status = nodes.api(1).raw(&format!("/etcdserverpb.{grpc}"), vec![0; 5]).await.unwrap_err();
        assert!(status.code() == Code::Unimplemented && status.message().contains(instead), "{grpc}: {status}");
        let mut response = Http::send(nodes.address(1), &format!("POST /v3/{json}"), "{}").await;
        assert_eq!((response.status, &response.json().await["message"]), (501, &status.message().into()));
    }
    assert_eq!(nodes.api(1).raw("/other.Service/Call", vec![0; 5]).await.unwrap_err().code(), Code::Unimplemented);
    let etcdctl = format!("etcdctl --endpoints {}", nodes.address(1));
    nodes.folder.says(&format!("{etcdctl} auth status"), 0, "Status: false");
    nodes.folder.says(&format!("{etcdctl} --user name:password put a 1"), 0, "OK");
}

#[tokio::test]
async fn a_snapshot_that_etcdctl_saves_is_restored_with_history_and_leases() {
    let (source, mut copy) = (Nodes::start(1).await, Nodes::new(1));
    let api = source.api(1);
    api.grant(7, 1000).await;
    api.put("a", "old").await.unwrap();
    api.put("a", (0..700_000).map(|_| rand::random()).collect::<Vec<u8>>()).await.unwrap();
    api.kv().put(PutRequest { lease: 7, ..put("b", "leased") }).await.unwrap();
    copy.folder.says(&format!("etcdctl --endpoints {} snapshot save saved", source.address(1)), 0, "Snapshot saved");

    let saved = fs::read(copy.folder.path("saved")).unwrap();
    let mut damaged = saved.clone();
    damaged[saved.len() / 2] ^= 1;
    copy.cluster.configure(1, &copy.cluster.addresses, "").unwrap();
    for (name, bytes) in [("damaged", &damaged[..]), ("cut", &saved[..saved.len() / 1024 * 512])] {
        fs::write(copy.folder.path(name), bytes).unwrap();
        copy.folder.says(&format!("restore --config node-1.toml --data-dir {name}.data {name}"), 1, name);
    }
    copy.folder.says("restore --config node-1.toml saved --bump-revision 0", 0, "");
    copy.serve(1, "");
    let restored = copy.api(1).ready().await;
    assert!(restored.contents().await == api.contents().await, "the contents differ");
    let hash =
        async |api: &Api, revision| api.maintenance().hash_kv(HashKvRequest { revision }).await.unwrap().get_ref().hash;
    assert_eq!(hash(&restored, 3).await, hash(&api, 3).await);
    assert_ne!(hash(&restored, 2).await, hash(&api, 3).await);
    assert_eq!(restored.range(RangeRequest { revision: 2, ..one("a") }).await.unwrap().kvs[0].value, "old");
    restored.lease().lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap();
    assert_eq!(restored.get("b").await, None);

    // Caches that know lost revisions start over.
    let mut watches = restored.watch(watch_all(0)).await;
    copy.folder.says("history bump --by 1000 --timeout 60s", 0, "1005");
    assert_eq!(watches.next().await.compact_revision, 1005);
}

#[tokio::test]
async fn a_node_without_a_majority_refuses_a_snapshot_and_names_the_way_to_its_data() {
    let mut nodes = Nodes::start_with(2, STEADY).await;
    let survivor = nodes.leader(1).await;
    nodes.api(survivor).put("a", "1").await.unwrap();
    nodes.cluster.kill(3 - survivor).unwrap();
    let save = format!("etcdctl --endpoints {} snapshot save saved", nodes.address(survivor));
    let names_the_way = async || {
        let (code, said) = nodes.folder.run(&save);
        assert_ne!(code, Some(0), "{said}");
        (said.contains("raft-node backup --stale") && said.contains("raft-node recover")).then_some(())
    };
    eventually("it knows that it has no majority", names_the_way).await;
    nodes.folder.says(&format!("backup --stale --config node-{survivor}.toml --timeout 60s saved"), 0, "1 keys");
}
