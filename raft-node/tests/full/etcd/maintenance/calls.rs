//! Leaders, members, alarms and backups.

use std::fs;
use std::time::{Duration, Instant};

use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::watch_client::WatchClient;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{
    DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseRevokeRequest, Member,
};
use raft_node_etcd_proto::etcdserverpb::{MemberListRequest, MemberPromoteRequest, MemberRemoveRequest};
use raft_node_etcd_proto::etcdserverpb::{MoveLeaderRequest, PutRequest, RangeRequest, WatchRequest};
use testkit::etcd::{Api, Http, STEADY, assert_fails, next, one, put, watch_all};
use testkit::files::noise;
use testkit::{Cluster, eventually, soon};
use tonic::{Code, Request};

fn needing_a_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

#[tokio::test]
async fn a_node_without_a_leader_keeps_its_port_and_tells_those_who_need_a_leader() {
    let mut cluster = Cluster::start_with_etcd(2, "").await;
    let api = cluster.api(NodeId(1));
    eventually("a put", async || api.put("a", "1").await).await;
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch_all(0))) };
    let (began, mut strict) = eventually("a watch", async || {
        let request = needing_a_leader(futures_util::stream::iter([create.clone()]));
        // The node has a leader at some time after this.
        let began = Instant::now();
        Some((began, WatchClient::new(api.0.clone()).watch(request).await.ok()?))
    })
    .await;
    assert!(next(strict.get_mut()).await.created);
    let mut patient = api.watch(watch_all(0)).await;

    cluster.kill(NodeId(2));
    assert_fails(soon("a reply", strict.get_mut().message()).await, Code::Unavailable, "no leader");
    assert!(began.elapsed() >= Duration::from_secs(4), "it waits as long as etcd does: {:?}", began.elapsed());
    // It fails after seconds, in which the node has asked for the others several times.
    assert!(api.range(one("a")).await.is_err());
    let stale = RangeRequest { serializable: true, ..one("a") };
    assert_fails(api.kv().range(needing_a_leader(stale.clone())).await, Code::Unavailable, "no leader");
    assert_fails(api.kv().put(needing_a_leader(put("b", ""))).await, Code::Unavailable, "no leader");
    assert_eq!(cluster.api(NodeId(1)).range(stale).await.unwrap().kvs[0].value, "1");
    let status = api.status().await.unwrap();
    assert_eq!((status.leader, &*status.errors[0]), (0, "etcdserver: no leader"));
    let mut health = Http::get(cluster.etcd_address(NodeId(1)), "/health").await;
    assert_eq!((health.status, &health.json().await["health"]), (503, &"false".into()));

    cluster.spawn_with_etcd(NodeId(2), "");
    eventually("a put", async || api.put("c", "").await).await;
    assert_eq!(patient.next().await.events[0].kv.as_ref().unwrap().key, "c");
}

#[tokio::test]
async fn the_leader_is_moved_and_members_are_promoted_and_removed() {
    let mut cluster = Cluster::start_with_etcd(3, STEADY).await;
    let old = cluster.leader().await;
    let (new, third) = (cluster.others(old)[0], cluster.others(old)[1]);
    let move_to =
        async |at, NodeId(target_id)| cluster.api(at).maintenance().move_leader(MoveLeaderRequest { target_id }).await;
    assert_fails(move_to(new, new).await, Code::FailedPrecondition, "not leader");
    assert_fails(move_to(old, NodeId(9)).await, Code::FailedPrecondition, "bad leader transferee");
    move_to(old, new).await.unwrap();
    assert_eq!(cluster.api(third).ready().await.status().await.unwrap().leader, new.0);

    // A follower is asked for all that follows.
    let mut members_api = cluster.api(old).cluster();
    let learners = |members: &[Member]| members.iter().map(|it| (it.id, it.is_learner)).collect::<Vec<_>>();
    cluster.run(&format!("member demote {third} --timeout 60s")).assert_code(0);
    let listed = members_api.member_list(MemberListRequest { linearizable: true }).await.unwrap().into_inner().members;
    assert_eq!(learners(&listed), [1, 2, 3].map(|id| (id, id == third.0)));
    assert_fails(move_to(new, third).await, Code::FailedPrecondition, "bad leader transferee");
    let voter = members_api.member_promote(MemberPromoteRequest { id: new.0 }).await;
    assert_fails(voter, Code::FailedPrecondition, "can only promote a learner member");
    assert_fails(members_api.member_promote(MemberPromoteRequest { id: 9 }).await, Code::NotFound, "member not found");
    let promoted = members_api.member_promote(MemberPromoteRequest { id: third.0 }).await.unwrap().into_inner().members;
    assert_eq!(learners(&promoted), [(1, false), (2, false), (3, false)]);

    // Without the promotion, one voter would be left.
    let left = members_api.member_remove(MemberRemoveRequest { id: new.0 }).await.unwrap().into_inner().members;
    assert_eq!(learners(&left), [(old.min(third).0, false), (old.max(third).0, false)]);
    cluster.kill(new);
    let api = cluster.api(third);
    eventually("a put", async || api.put("a", "").await).await;
    let listed =
        api.cluster().member_list(MemberListRequest { linearizable: true }).await.unwrap().into_inner().members;
    assert_eq!(learners(&listed), learners(&left));
    assert_fails(
        members_api.member_remove(MemberRemoveRequest { id: new.0 }).await,
        Code::NotFound,
        "member not found",
    );
}

#[tokio::test]
async fn an_alarm_stops_puts_at_both_ports_until_it_is_cleared() {
    let mut cluster = Cluster::start_with_etcd(1, "").await;
    let (address, full) = (cluster.etcd_address(NodeId(1)), "mvcc: database space exceeded");
    cluster.api(NodeId(1)).put("a", "").await.unwrap();
    let raise = r#"{"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"}"#;
    assert_eq!(Http::send(address, "POST /v3/maintenance/alarm", raise).await.status, 200);
    cluster.spawn_with_etcd(NodeId(1), "");
    let api = cluster.api(NodeId(1)).ready().await;
    assert_fails(api.put("b", "").await, Code::ResourceExhausted, full);
    assert_fails(api.lease().lease_grant(LeaseGrantRequest { id: 1, ttl: 9 }).await, Code::ResourceExhausted, full);
    cluster.run("put b 1 --timeout 60s").assert_says(1, "NOSPACE");
    let mut health = Http::get(address, "/health").await;
    assert_eq!((health.status, &health.json().await["reason"]), (503, &"ALARM NOSPACE".into()));
    api.kv().delete_range(DeleteRangeRequest { key: "a".into(), ..Default::default() }).await.unwrap();

    for command in ["list", "disarm"] {
        cluster
            .run(&format!("etcdctl --endpoints {address} alarm {command}"))
            .assert_says(0, "memberID:1 alarm:NOSPACE");
    }
    assert_eq!(api.put("b", "").await.unwrap(), 4);
}

#[tokio::test]
async fn what_is_not_supported_says_what_to_do_instead() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    for (grpc, json, instead) in [
        ("Maintenance/Downgrade", "maintenance/downgrade", "cannot return"),
        ("KV/RangeStream", "kv/rangestream", "use Range"),
    ] {
        let status = cluster.api(NodeId(1)).raw(&format!("/etcdserverpb.{grpc}"), vec![0; 5]).await.unwrap_err();
        assert!(status.code() == Code::Unimplemented && status.message().contains(instead), "{grpc}: {status}");
        let mut response = Http::send(cluster.etcd_address(NodeId(1)), &format!("POST /v3/{json}"), "{}").await;
        assert_eq!((response.status, &response.json().await["message"]), (501, &status.message().into()));
    }
    assert_eq!(
        cluster.api(NodeId(1)).raw("/other.Service/Call", vec![0; 5]).await.unwrap_err().code(),
        Code::Unimplemented
    );
    let etcdctl = format!("etcdctl --endpoints {}", cluster.etcd_address(NodeId(1)));
    cluster.run(&format!("{etcdctl} auth status")).assert_says(0, "Status: false");
    cluster.run(&format!("{etcdctl} --user name:password put a 1")).assert_says(0, "OK");
}

#[tokio::test]
async fn a_snapshot_that_etcdctl_saves_is_restored_with_history_and_leases() {
    let (source, mut copy) = (Cluster::start_with_etcd(1, "").await, Cluster::prepare_for_etcd(1));
    let api = source.api(NodeId(1));
    api.grant(7, 1000).await;
    api.put("a", "old").await.unwrap();
    api.put("a", noise(700_000)).await.unwrap();
    api.kv().put(PutRequest { lease: 7, ..put("b", "leased") }).await.unwrap();
    copy.run(&format!("etcdctl --endpoints {} snapshot save saved", source.etcd_address(NodeId(1))))
        .assert_says(0, "Snapshot saved");

    let saved = fs::read(copy.path("saved")).unwrap();
    let mut damaged = saved.clone();
    damaged[saved.len() / 2] ^= 1;
    for (name, bytes) in [("damaged", &damaged[..]), ("cut", &saved[..saved.len() / 1024 * 512])] {
        fs::write(copy.path(name), bytes).unwrap();
        copy.run(&format!("restore --config node-1.toml --data-dir {name}.data {name}")).assert_says(1, name);
    }
    copy.run("restore --config node-1.toml saved --bump-revision 0").assert_code(0);
    copy.spawn_with_etcd(NodeId(1), "");
    let restored = copy.api(NodeId(1)).ready().await;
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
    copy.run("history bump --by 1000 --timeout 60s").assert_says(0, "1005");
    assert_eq!(watches.next().await.compact_revision, 1005);
}

#[tokio::test]
async fn a_node_without_a_majority_refuses_a_snapshot_and_names_the_way_to_its_data() {
    let mut cluster = Cluster::start_with_etcd(2, STEADY).await;
    let survivor = cluster.leader().await;
    cluster.api(survivor).put("a", "1").await.unwrap();
    cluster.kill(cluster.others(survivor)[0]);
    let save = format!("etcdctl --endpoints {} snapshot save saved", cluster.etcd_address(survivor));
    let names_the_way = async || {
        let outcome = cluster.run(&save);
        assert_ne!(outcome.code, 0, "{outcome:?}");
        let said = outcome.text();
        said.contains("raft-node backup --stale") && said.contains("raft-node recover")
    };
    eventually("it knows that it has no majority", names_the_way).await;
    cluster.run(&format!("backup --stale --config node-{survivor}.toml --timeout 60s saved")).assert_says(0, "1 keys");
}
