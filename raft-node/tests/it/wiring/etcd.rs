//! etcd's API, in native mode and in etcd mode. `full/etcd` has the other cases, and the comparisons with etcd.

use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::request_op::Request as Op;
use raft_node_etcd_proto::etcdserverpb::{CompactionRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, RangeRequest};
use serde_json::json;
use testkit::etcd::{Api, Http, User, one, put, txn, watch_all};
use testkit::{Cluster, eventually, free_address};

#[tokio::test]
async fn a_follower_takes_puts_and_transactions_and_each_page_counts_the_rest_of_its_revision_at_any_node() {
    let cluster = Cluster::start_with_etcd(3, "").await;
    let follower = cluster.api(cluster.others(cluster.leader().await)[0]);
    let apis = [1, 2, 3].map(|id| cluster.api(NodeId(id)));
    let mut revision = 0;
    for number in 0..30 {
        revision = follower.put(&format!("k{number:02}"), "old").await.unwrap();
    }
    for _ in 0..2 {
        for (page, api) in (0..10).zip(apis.iter().cycle()) {
            follower.kv().txn(txn([Op::RequestPut(put(&format!("k29/{page}"), "new"))])).await.unwrap();
            let start = if page == 0 { "k".to_owned() } else { format!("k{:02}\0", 3 * page - 1) };
            let found =
                api.range(RangeRequest { range_end: "l".into(), limit: 3, revision, ..one(&start) }).await.unwrap();
            assert_eq!((found.count, found.kvs.len(), found.more), (30 - 3 * page, 3, page < 9));
            assert_eq!(found.kvs[0].key, format!("k{:02}", 3 * page));
        }
    }
    assert_eq!(follower.get("k29/9").await.unwrap().version, 2);
}

#[tokio::test]
async fn a_key_with_a_time_to_live_has_a_lease_and_ends_with_it() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let api = cluster.api(NodeId(1));
    cluster.run("put long 1 --ttl 1h --timeout 60s").assert_code(0);
    let id = api.get("long").await.unwrap().lease;
    let lease = api.lease().lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true }).await.unwrap().into_inner();
    assert_eq!((lease.granted_ttl, lease.keys), (3600, vec!["long".into()]));
    api.lease().lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
    assert_eq!(api.get("long").await, None);
}

#[tokio::test]
async fn with_tls_only_clients_of_the_cluster_are_served() {
    let mut cluster = Cluster::prepare_for_etcd(1);
    let address = cluster.etcd_address(NodeId(1));
    cluster.run("cert etcd --ca certs --host 127.0.0.1 --out certs").assert_code(0);
    cluster.run("cert ca --cluster test --out other").assert_code(0);
    cluster.run("cert client --ca other --name admin --out other").assert_code(0);
    let files = "ca = 'certs/ca.pem'\ncert = 'certs/etcd.pem'\nkey = 'certs/etcd.key'";
    cluster.spawn_with_config(NodeId(1), &format!("[etcd]\nlisten = '{address}'\n{files}\n"));
    let ca = cluster.path("certs/ca.pem");
    let client = |owner| Api::with_tls(address, &ca, Some(&cluster.path(owner)));
    let admin = client("certs/client-admin").ready().await;
    for (who, api) in [
        ("without TLS", Api::new(address)),
        ("without a certificate", Api::with_tls(address, &ca, None)),
        ("of another CA", client("other/client-admin")),
        ("the port's own certificate", client("certs/etcd")),
        ("a node", client("certs/node-1")),
    ] {
        assert!(api.put("a", "1").await.is_err() && api.range(one("a")).await.is_err(), "{who}");
    }
    cluster.prints(NodeId(1), "a connection to the etcd API is refused").await;
    assert_eq!(admin.contents().await, (1, Vec::new()));
}

#[tokio::test]
async fn the_gateway_takes_whole_numbers_in_any_form_and_its_errors_name_their_field() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let call = async |path: &str, body| {
        Http::send(cluster.etcd_address(NodeId(1)), &format!("POST /v3/{path}"), body).await.json().await
    };
    let id = json!("9007199254740993");
    let granted = call("lease/grant", r#"{"ID": 9007199254740993.0, "TTL": "1e3"}"#).await;
    assert_eq!((&granted["ID"], &granted["TTL"]), (&id, &json!("1000")));
    assert_eq!(call("lease/keepalive", r#"{"ID": 9.007199254740993e15}"#).await["result"]["ID"], id);
    for (path, body, field) in [
        ("lease/grant", r#"{"TTL": 30.5}"#, "TTL"),
        ("kv/range", r#"{"key": "YQ==", "sort_order": "UP"}"#, "sort_order"),
        ("kv/txn", r#"{"success": [{"request_put": {"key": "not base64"}}]}"#, "success[0].request_put.key"),
        ("watch", r#"{"create_request": {"prev_kv": 1}}"#, "create_request.prev_kv"),
    ] {
        let error = call(path, body).await.to_string();
        assert!(error.contains(&format!("cannot be decoded: {field}: ")), "{error}");
    }
}

#[tokio::test]
async fn watches_at_both_ports_show_the_same_keys_and_changes() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let api = cluster.api(NodeId(1));
    let native = |line: &str| cluster.run(&format!("{line} --json --timeout 60s")).assert_code(0).json();
    let mut watches = api.watch(watch_all(0)).await;
    let mut printed = cluster.shell().start("watch --prefix a/ --from 2 --count 4");
    assert_eq!(native("put a/1 native")["revision"], 2);
    assert_eq!(api.get("a/1").await.unwrap().value, "native");
    assert_eq!(api.put("a/1", "etcd").await.unwrap(), 3);
    let got = native("get a/1");
    assert_eq!((&got["value"], &got["revision"]), (&"etcd".into(), &3.into()));
    api.put("b", "other").await.unwrap();
    native("cas a/1 swapped --expect 3");
    native("delete a/1");
    assert_eq!(api.get("a/1").await, None);

    let mut events = Vec::new();
    while events.len() < 5 {
        events.extend(watches.next().await.events.into_iter().map(|event| event.kv.unwrap()));
    }
    let versions: Vec<_> = events.iter().map(|item| (item.mod_revision, item.version)).collect();
    assert_eq!(versions, [(2, 1), (3, 2), (4, 1), (5, 3), (6, 0)]);
    assert_eq!(printed.exit_code().await, 0);
    assert_eq!(printed.output(), "put\ta/1\t2\tnative\nput\ta/1\t3\tetcd\nput\ta/1\t5\tswapped\ndelete\ta/1\t6\t\n");
    assert_eq!(native("history compact 5")["oldest_revision"], 5);
    cluster.run("watch --from 4").assert_says(1, "the oldest is 5");
}

#[tokio::test]
async fn health_passes_and_metrics_count_requests_watchers_and_history() {
    let address = free_address();
    let cluster = Cluster::start_with_etcd(1, &format!("[metrics]\nlisten = \"{address}\"\n")).await;
    for port in [address, cluster.etcd_address(NodeId(1))] {
        eventually("health passes", async || Http::get(port, "/health").await.status == 200).await;
    }
    let api = cluster.api(NodeId(1));
    let mut watches = api.watch(watch_all(0)).await;
    for key in ["a", "b"] {
        api.put(key, "").await.unwrap();
        watches.next().await;
    }
    api.put("", "").await.unwrap_err();
    api.grant(1, 1000).await;
    api.kv().compact(CompactionRequest { revision: 2, physical: false }).await.unwrap();
    for (series, value) in [
        (r#"raft_etcd_requests_total{method="Put",code="OK"}"#, 2),
        (r#"raft_etcd_requests_total{method="Put",code="InvalidArgument"}"#, 1),
        (r#"raft_etcd_request_seconds_count{method="Put"}"#, 3),
        ("raft_etcd_connections", 1),
        ("raft_etcd_watchers", 1),
        ("raft_etcd_watch_events_total", 2),
        ("raft_history_revision", 3),
        ("raft_history_compacted_revision", 2),
        ("raft_history_leases", 1),
    ] {
        Http::metric_becomes(address, series, value).await;
    }
    drop((watches, api));
    Http::metric_becomes(address, "raft_etcd_watchers", 0).await;
    Http::metric_becomes(address, "raft_etcd_connections", 0).await;
}

/// etcd's GHSA-xg4h-6gfc-h4m8.
#[tokio::test]
async fn a_user_that_has_logged_in_needs_the_right_to_the_whole_range_of_a_watch() {
    let (_cluster, root) = Cluster::start_with_users(1, "").await;
    let (_, refused) = User::log_in(root.address, "app").await.watch("app/a", "\0").await;
    let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let expected = [json!("-1"), json!(true), json!(true), json!(reason)];
    assert_eq!(["watch_id", "created", "canceled", "cancel_reason"].map(|field| refused[field].clone()), expected);
}

#[tokio::test]
async fn a_member_in_etcd_mode_serves_as_soon_as_its_log_says_so() {
    let (mut cluster, [member]) = Cluster::prepare_members();
    // With a secret for peers, it would first listen 5 s for former members.
    cluster.spawn_command(member.node, &mut cluster.command(&format!("etcd {}", member.flags("--log-format console"))));
    cluster.prints(member.node, "ready to serve client requests").await;
    assert_eq!(member.api().put("a", "").await.unwrap(), 2);
}
