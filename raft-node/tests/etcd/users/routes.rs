//! Every route of both ports, for those who may do nothing.

use std::time::Duration;

use raft_core::NodeId;
use raft_node::client::{Client, ClientConfig, Error};
use raft_node::config::ClientFile;
use raft_node::{Consistency, kv};
use raft_node_kv::commands::{Command, KeyRange, Put, Query, Range, Txn};
use raft_node_kv::{auth, commands};
use serde_json::json;

use super::{BAD_TOKEN, DENIED, NO_USER, User, key, secured};
use crate::client::{Http, framed};
use crate::cluster::{Nodes, PATIENCE};

const FOR_ANYBODY: [&str; 4] = ["AuthStatus", "Authenticate", "Health/Check", "Health/Watch"];
const FOR_ANY_USER: [&str; 3] = ["LeaseGrant", "MemberList", "Maintenance/Status"];

/// Each path of gRPC with those of the gateway, from the source, so that a new route is walked too.
fn routes() -> Vec<(&'static str, Vec<&'static str>)> {
    let table = include_str!("../../../etcd/src/routes.rs").split_once("= routes! {\n").unwrap().1;
    let paths = |line: &'static str| line.split('"').skip(1).step_by(2);
    let lines = table.lines().take_while(|line| *line != "};");
    lines.map(|line| (paths(line).next().unwrap(), paths(line).skip(1).collect())).collect()
}

pub(super) fn native(nodes: &Nodes, name: &str) -> Client {
    nodes.folder.says(&format!("cert client --ca certs --name {name} --out certs"), 0, "");
    let path = nodes.folder.path("client.toml");
    let text = std::fs::read_to_string(&path).unwrap().replace("client-admin", &format!("client-{name}"));
    let file = ClientFile::parse(&path, &text).unwrap();
    Client::new(ClientConfig::new(file.nodes, file.tls.load().unwrap())).unwrap().with_timeout(PATIENCE)
}

/// Among these is etcd's CVE-2026-33413.
#[tokio::test]
async fn no_route_serves_a_client_without_a_user_or_a_role() {
    let (nodes, root) = secured(1, "[access]\nadministrators = ['admin', 'stranger', 'guest']\n").await;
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
            assert_eq!(nodes.api(1).raw(grpc, framed(&[])).await.unwrap_err().message(), NO_USER, "{grpc}");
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
        walk_the_native_port(&native(&nodes, name)).await;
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
    malformed(client.write(auth::Command::Change(auth::Change::Disable).encode()).await);
    malformed(client.read(auth::wrap(&auth::Caller::Node, &get), Consistency::Stale).await);
    assert_eq!(client.status(node).await.unwrap().last_index, entries, "nothing that is refused takes an entry");
}

#[tokio::test]
async fn a_native_client_has_the_rights_of_its_user_and_the_nodes_do_their_own_work() {
    let (nodes, root) = secured(3, "[storage]\nhistory_retention_ms = 1000\n").await;
    let app = native(&nodes, "app");
    let revision = app.put(b"app/a", b"1").await.unwrap();
    assert_eq!(app.get(b"app/a", Consistency::Linearizable).await.unwrap().unwrap().revision, revision);
    assert!(app.put(b"other", b"1").await.is_err());
    nodes.folder.says("verify --timeout 60s", 0, "");
    nodes.folder.says("lock a --timeout 60s -- true", 0, "");
    nodes.folder.says("put leased 1 --ttl 2 --timeout 60s", 0, "");
    crate::cluster::eventually("the lease ends, and the old revision is compacted", async || {
        let old = root.call("kv/range", json!({ "key": key("a"), "revision": revision })).await;
        (old.is_err() && root.ok("kv/range", json!({ "key": key("leased") })).await["kvs"].is_null()).then_some(())
    })
    .await;
}

/// etcd's #20874.
#[tokio::test]
async fn root_promotes_a_learner_at_a_follower() {
    let (nodes, root) = secured(3, "").await;
    let leader: u64 = root.ok("maintenance/status", json!({})).await["leader"].as_str().unwrap().parse().unwrap();
    let follower = leader % 3 + 1;
    let learner = follower % 3 + 1;
    nodes.folder.says(&format!("member demote {learner} --timeout 60s"), 0, "");
    let promoted = root.at(nodes.address(follower)).ok("cluster/member/promote", json!({ "ID": learner })).await;
    assert!(promoted["members"].as_array().unwrap().iter().all(|member| member["isLearner"].is_null()));
}
