//! The JSON gateway beside etcd's.

use std::net::SocketAddr;

use raft_core::NodeId;
use serde_json::{Value, json};
use testkit::Cluster;
use testkit::etcd::Http;

use crate::oracle::Oracle;

/// Paths and bodies. In base64, `YQ==`, `Yg==` and `Yw==` are a, b and c.
const CALLS: &[(&str, &str)] = &[
    ("/v3/kv/range", r#"{"key": "YQ=="}"#),
    ("/v3/kv/put", r#"{"key": "YQ==", "value": "+/8=", "unknown": [1, {}]}"#),
    ("/v3beta/kv/put", r#"{"key": "YQ==", "value": "Yg==", "prev_kv": true}"#),
    ("/v3/kv/put", r#"{"key": "YQ==", "prevKv": true}"#),
    ("/v3/kv/put", r#"{"key": "YQ==", "value": null, "lease": null, "prev_kv": null}"#),
    ("/v3/lease/grant", r#"{"ID": 7, "TTL": "1000"}"#),
    ("/v3/lease/grant", r#"{"ID": "7", "TTL": 1000}"#),
    ("/v3/lease/grant", r#"{"ID": "8", "TTL": "9000000001"}"#),
    ("/v3/kv/put", r#"{"key": "Yg==", "value": "Yw==", "lease": "7"}"#),
    ("/v3/kv/put", r#"{"key": "Yg==", "lease": 9}"#),
    ("/v3/kv/put", "{}"),
    ("/v3/kv/put", ""),
    ("/v3/kv/range", r#"{"key": "AA==", "range_end": "AA==", "sort_order": "DESCEND", "sort_target": 3, "limit": 1}"#),
    ("/v3/kv/range", r#"{"key": "YQ==", "revision": "2"}"#),
    ("/v3/kv/range", r#"{"key": "YQ==", "revision": 99}"#),
    (
        "/v3/kv/txn",
        r#"{"compare": [{"key": "Yw==", "target": "CREATE", "create_revision": 0}],
            "success": [{"request_put": {"key": "Yw=="}}, {"request_range": {"key": "Yg=="}}, {"request_txn": {}}]}"#,
    ),
    (
        "/v3/kv/txn",
        r#"{"compare": [{"key": "Yg==", "target": "VALUE", "result": "NOT_EQUAL", "value": "Yw=="}],
            "failure": [{"requestDeleteRange": {"key": "Yw==", "prev_kv": true}}]}"#,
    ),
    ("/v3/lease/grant", r#"{"ID": 1e2, "TTL": 3000.0}"#),
    ("/v3/lease/revoke", r#"{"ID": "100"}"#),
    ("/v3/lease/leases", "{}"),
    ("/v3/kv/lease/leases", ""),
    ("/v3/lease/keepalive", r#"{"ID": 7}"#),
    ("/v3/lease/keepalive", r#"{"ID": 9}"#),
    ("/v3/lease/timetolive", r#"{"ID": 9}"#),
    ("/v3/kv/lease/timetolive", r#"{"ID": 9, "keys": true}"#),
    ("/v3/lock/lock", r#"{"name": "YQ==", "lease": 7}"#),
    ("/v3/lock/unlock", r#"{"key": "YS83"}"#),
    ("/v3/election/leader", r#"{"name": "Yg=="}"#),
    ("/v3/election/campaign", r#"{"name": "Yg==", "lease": 7, "value": "YQ=="}"#),
    ("/v3/election/leader", r#"{"name": "Yg=="}"#),
    ("/v3/kv/lease/revoke", r#"{"ID": 7}"#),
    ("/v3/lease/revoke", r#"{"ID": 7}"#),
    ("/v3/kv/deleterange", r#"{"key": "YQ==", "range_end": "Yw==", "prev_kv": true}"#),
    ("/v3/kv/compaction", r#"{"revision": 3, "physical": true}"#),
    ("/v3/kv/compaction", r#"{"revision": 3}"#),
    ("/v3/maintenance/alarm", "{}"),
    ("/v3/auth/authenticate", r#"{"name": "a", "password": "b"}"#),
];

/// Sends the same to both. Returns the responses, of which only the codes are compared so far.
async fn both(addresses: [SocketAddr; 2], line: &str, body: &'static str) -> [Http; 2] {
    let responses = [Http::send(addresses[0], line, body).await, Http::send(addresses[1], line, body).await];
    assert_eq!(responses[0].status, responses[1].status, "{line} {body}");
    responses
}

async fn same_json([ours, etcd]: &mut [Http; 2], context: &str) -> Value {
    let (mut ours, mut etcd) = (ours.json().await, etcd.json().await);
    // Meant: an error has its message twice, as some builds of etcd have it.
    for body in [&mut ours, &mut etcd].into_iter().filter(|body| body["error"] == body["message"]) {
        body.as_object_mut().unwrap().remove("error");
    }
    assert!(ours == etcd, "{context}\nours: {ours}\netcd: {etcd}");
    ours
}

#[tokio::test]
async fn bodies_and_codes_are_those_of_etcd() {
    let (oracle, cluster) = (Oracle::start(), Cluster::start_with_etcd(1, "").await);
    let addresses = [cluster.etcd_address(NodeId(1)), oracle.address()];
    for (path, body) in CALLS {
        let mut responses = both(addresses, &format!("POST {path}"), body).await;
        same_json(&mut responses, &format!("{path} {body}")).await;
        assert_eq!(responses[0].line().await, None, "{path} {body}");
    }
    // The texts are those of the JSON parsers.
    for body in ["{", "[]", r#"{"key": "!"}"#, r#"{"key": 1}"#, r#"{"key": "YQ==", "limit": "x"}"#] {
        let [mut ours, mut etcd] = both(addresses, "POST /v3/kv/range", body).await;
        assert_eq!((ours.status, &ours.json().await["code"]), (400, &etcd.json().await["code"]), "{body}");
    }
    for line in ["POST /v3/kv/nothing", "GET /nothing", "GET /v3/kv/range"] {
        both(addresses, line, "").await;
    }
    same_json(&mut both(addresses, "GET /health", "").await, "health").await;
    let [mut version, _] = both(addresses, "GET /version", "").await;
    assert_eq!(version.json().await, json!({ "etcdserver": "3.6.0", "etcdcluster": "3.6.0", "storage": "3.6.0" }));
}

#[tokio::test]
async fn streams_are_those_of_etcd() {
    let (oracle, cluster) = (Oracle::start(), Cluster::start_with_etcd(1, "").await);
    let addresses = [cluster.etcd_address(NodeId(1)), oracle.address()];
    let call =
        async |path: &str, body| same_json(&mut both(addresses, &format!("POST {path}"), body).await, path).await;
    let mut watch = both(addresses, "POST /v3/watch", r#"{"create_request": {"key": "YQ==", "prev_kv": true}}"#).await;
    assert_eq!(same_json(&mut watch, "created").await["result"]["created"], true);
    for (path, body) in
        [("put", r#"{"key": "YQ=="}"#), ("put", r#"{"key": "YQ=="}"#), ("deleterange", r#"{"key": "YQ=="}"#)]
    {
        call(&format!("/v3/kv/{path}"), body).await;
        assert_eq!(same_json(&mut watch, path).await["result"]["events"][0]["kv"]["key"], "YQ==");
    }

    call("/v3/kv/compaction", r#"{"revision": 3}"#).await;
    let mut late =
        both(addresses, "POST /v3/watch", r#"{"create_request": {"key": "YQ==", "start_revision": 2}}"#).await;
    same_json(&mut late, "created").await;
    assert_eq!(same_json(&mut late, "compacted").await["result"]["compact_revision"], "3");

    call("/v3/lease/grant", r#"{"ID": 7, "TTL": 1000}"#).await;
    call("/v3/election/campaign", r#"{"name": "Yg==", "lease": 7, "value": "YQ=="}"#).await;
    let mut leaders = both(addresses, "POST /v3/election/observe", r#"{"name": "Yg=="}"#).await;
    assert_eq!(same_json(&mut leaders, "observe").await["result"]["kv"]["value"], "YQ==");

    // One body may have several requests.
    let mut renewals = Http::send(addresses[0], "POST /v3/lease/keepalive", "{\"ID\": 7}\n{\"ID\": 8}").await;
    assert_eq!(renewals.json().await["result"]["TTL"], "1000");
    assert_eq!(renewals.json().await["result"]["ID"], "8");
}
