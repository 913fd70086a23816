//! Every route of both ports, for those who may do nothing.

use std::time::Duration;

use raft_core::NodeId;
use raft_node::client::{Client, Error};
use raft_node::{Consistency, TlsIdentity, kv};
use raft_node_kv::commands::{Command, KeyRange, Put, Query, Range, Txn};
use raft_node_kv::{auth, commands};
use serde_json::json;
use testkit::etcd::{Http, User, framed, key};
use testkit::{Cluster, TIMEOUT, eventually};

use super::{BAD_TOKEN, DENIED, NO_USER, leader};

const FOR_ANYBODY: [&str; 4] = ["AuthStatus", "Authenticate", "Health/Check", "Health/Watch"];
const FOR_ANY_USER: [&str; 3] = ["LeaseGrant", "MemberList", "Maintenance/Status"];

/// Each path of gRPC with those of the gateway, from the source, so that a new route is walked too.
fn routes() -> Vec<(&'static str, Vec<&'static str>)> {
    let table = include_str!("../../../../etcd/src/routes.rs").split_once("= routes! {\n").unwrap().1;
    let paths = |line: &'static str| line.split('"').skip(1).step_by(2);
    let lines = table.lines().take_while(|line| *line != "};");
    lines.map(|line| (paths(line).next().unwrap(), paths(line).skip(1).collect())).collect()
}

pub(super) fn native(cluster: &Cluster, name: &str) -> Client {
    cluster.run(&format!("cert client --ca certs --name {name} --out certs")).assert_code(0);
    let [cert, key] = ["pem", "key"].map(|extension| cluster.path(&format!("certs/client-{name}.{extension}")));
    let tls = TlsIdentity::load(&cluster.path("certs/ca.pem"), &cert, &key).unwrap();
    cluster.client_with(|config| config.tls = tls).with_timeout(TIMEOUT)
}

/// Among these is etcd's CVE-2026-33413.
#[tokio::test]
async fn no_route_serves_a_client_without_a_user_or_a_role() {
    let (cluster, root) =
        Cluster::start_with_users(1, "[access]\nadministrators = ['admin', 'stranger', 'guest']\n").await;
    root.ok("lease/grant", json!({ "ID": 7, "TTL": 1000 })).await;
    root.ok("kv/put", json!({ "key": key("a"), "lease": 7 })).await;
    let (anonymous, guest) = (User::anonymous(root.address), User::log_in(root.address, "guest").await);
    let forged = User { token: Some(format!("{:032x}.1", 1)), ..guest.clone() };
    let one = json!({ "key": key("a") });
    // Each route takes the fields that it knows.
    let request = json!({
        "key": key("a"), "name": "root", "role": "app", "ID": 7, "keys": true, "action": "ACTIVATE", "alarm": "NOSPACE",
        "leader": one, "create_request": one, "success": [{ "request_range": one }],
    });
    let routes = routes();
    assert!(routes.len() >= 47, "{routes:?}");
    for (grpc, paths) in routes {
        let is_among = |names: &[&str]| names.iter().any(|name| grpc.ends_with(name));
        if is_among(&FOR_ANYBODY) {
            continue;
        }
        if grpc != "/etcdserverpb.Watch/Watch" {
            assert_eq!(cluster.api(NodeId(1)).raw(grpc, framed(&[])).await.unwrap_err().message(), NO_USER, "{grpc}");
        }
        for path in paths {
            for (user, expected) in [(&anonymous, NO_USER), (&forged, BAD_TOKEN), (&guest, DENIED)] {
                let outcome = user.call(path, request.clone()).await;
                let is_refused = outcome.as_ref().is_err_and(|error| error.ends_with(expected));
                assert_eq!(is_refused, expected != DENIED || !is_among(&FOR_ANY_USER), "{path}: {outcome:?}");
            }
        }
    }
    for (path, request) in [
        ("maintenance/alarm", json!({})),
        ("lease/timetolive", json!({ "ID": 7 })),
        ("auth/user/get", json!({ "name": "guest" })),
    ] {
        guest.ok(path, request).await;
    }
    User::log_in(root.address, "app").await.ok("auth/role/get", json!({ "role": "app" })).await;
    assert_eq!(forged.ok("auth/status", json!({})).await["enabled"], true);
    for path in ["/version", "/health", "/readyz", "/livez"] {
        assert_eq!(Http::send(root.address, &format!("GET {path}"), "").await.status, 200, "{path}");
    }

    for name in ["stranger", "guest"] {
        walk_the_native_port(&native(&cluster, name)).await;
    }
    assert_eq!(root.ok("lease/timetolive", json!({ "ID": 7, "keys": true })).await["keys"], json!([key("a")]));
    assert_eq!(root.ok("kv/range", one).await["header"]["revision"], "2");
}

async fn walk_the_native_port(client: &Client) {
    let denied = |outcome: Result<(), Error>| {
        assert!(matches!(&outcome, Err(Error::BadRequest(why)) if why.starts_with("permission denied")), "{outcome:?}");
    };
    let (put, node) = (commands::encode(&Command::Put(Put::new("a", ""))), NodeId(1));
    let entries = client.status(node).await.unwrap().last_index;
    let native = [
        kv::Command::Put { key: b"a", value: b"" },
        kv::Command::Delete { key: b"a" },
        kv::Command::Cas { key: b"a", expected: 2, value: b"" },
    ];
    let of_history = [
        Command::Txn(Txn::of(commands::Op::Put(Put::new("a", "")))),
        Command::Revoke { lease: 7 },
        Command::Renew { leases: vec![7] },
        Command::Compact { revision: 2 },
        Command::Bump { by: 2 },
        Command::Prepare,
        Command::PrepareUpgrade,
    ];
    let commands = native.iter().map(kv::Command::encode).chain(of_history.iter().map(commands::encode));
    for command in commands.chain([put.clone(), raft_node_kv::Checksum::request(1)]) {
        denied(client.write(command).await.map(drop));
    }
    let (get, keys) = (kv::Query::Get { key: b"a" }.encode(), KeyRange::one("a"));
    let of_history = [
        Query::Slice { range: Range::of(keys.clone()), continues: false },
        Query::Txn(Txn::of(commands::Op::Range(Range::of(keys.clone())))),
        Query::Changes { keys, from: 2 },
        Query::Lease { lease: 7, with_keys: true },
        Query::Leases,
    ];
    let scan = kv::Query::Scan { start: b"", end: None, limit: 1 }.encode();
    for query in of_history.iter().map(commands::encode).chain([get.clone(), scan]) {
        denied(client.read(query, Consistency::Stale).await.map(drop));
    }
    denied(client.snapshot(node, Duration::from_secs(1)).await.map(drop));
    let first = raft_node::client::protocol::BackupPiece::first(1, true);
    denied(client.backup_piece(node, first, client.timeout()).await.map(drop));
    denied(client.transfer_leadership(None).await.map(drop));
    let removal = raft_node::client::protocol::MemberChange { removed: vec![NodeId(9)], ..Default::default() };
    denied(client.change_membership(removal).await.map(drop));

    let malformed =
        |outcome| assert!(matches!(&outcome, Err(Error::BadRequest(why)) if why.contains("decoded")), "{outcome:?}");
    malformed(client.write(auth::wrap(&auth::Caller::Node, &put)).await);
    malformed(client.write(auth::AuthCommand::Change(auth::AuthChange::Disable).encode()).await);
    malformed(client.read(auth::wrap(&auth::Caller::Node, &get), Consistency::Stale).await);
    assert_eq!(client.status(node).await.unwrap().last_index, entries, "nothing that is refused takes an entry");
}

#[tokio::test]
async fn a_native_client_has_the_rights_of_its_user_and_the_nodes_do_their_own_work() {
    let (cluster, root) = Cluster::start_with_users(3, "[storage]\nhistory_retention_ms = 1000\n").await;
    let app = native(&cluster, "app");
    let revision = app.put(b"app/a", b"1").await.unwrap();
    assert_eq!(app.get(b"app/a", Consistency::Linearizable).await.unwrap().unwrap().revision, revision);
    assert!(app.put(b"other", b"1").await.is_err());
    cluster.run("verify --timeout 60s").assert_code(0);
    cluster.run("lock a --timeout 60s -- true").assert_code(0);
    cluster.run("put leased 1 --ttl 2 --timeout 60s").assert_code(0);
    eventually("the lease ends, and the old revision is compacted", async || {
        let old = root.call("kv/range", json!({ "key": key("a"), "revision": revision })).await;
        old.is_err() && root.ok("kv/range", json!({ "key": key("leased") })).await["kvs"].is_null()
    })
    .await;
}

/// etcd's #20874.
#[tokio::test]
async fn root_promotes_a_learner_at_a_follower() {
    let (cluster, root) = Cluster::start_with_users(3, "").await;
    let leader = leader(&root).await;
    let (follower, learner) = (cluster.others(leader)[0], cluster.others(leader)[1]);
    cluster.run(&format!("member demote {learner} --timeout 60s")).assert_code(0);
    let promoted =
        root.at(cluster.etcd_address(follower)).ok("cluster/member/promote", json!({ "ID": learner.0 })).await;
    assert!(promoted["members"].as_array().unwrap().iter().all(|member| member["isLearner"].is_null()));
}
