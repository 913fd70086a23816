//! The metrics under etcd's names.

use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::{DeleteRangeRequest, LeaseRevokeRequest, PutRequest, TxnRequest};
use testkit::etcd::{Http, framed, put, watch_all};
use testkit::{Cluster, eventually};

use super::{hex_id, members, start_alone, start_etcd};

#[tokio::test]
async fn calls_and_streams_are_counted_at_the_client_port_of_any_node() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let (api, metric) =
        (cluster.api(NodeId(1)), async |series: &str| Http::metric(cluster.etcd_address(NodeId(1)), series).await);
    let put = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    let watch = r#"grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#;
    api.put("a", vec![0; 100_000]).await.unwrap();
    api.put("", "").await.unwrap_err();
    api.kv().txn(TxnRequest::default()).await.unwrap();
    let ranges = metric("etcd_mvcc_range_total").await.unwrap();
    api.get("a").await.unwrap();
    let watches = api.watch(watch_all(0)).await;
    for (series, expected) in [
        (format!("grpc_server_started_total{{{put}"), 2),
        (format!(r#"grpc_server_handled_total{{grpc_code="OK",{put}"#), 1),
        (format!(r#"grpc_server_handled_total{{grpc_code="InvalidArgument",{put}"#), 1),
        (format!("grpc_server_handling_seconds_count{{{put}"), 2),
        (format!("grpc_server_started_total{{{watch}"), 1),
        (format!("grpc_server_handling_seconds_count{{{watch}"), 0),
        ("etcd_mvcc_txn_total".to_owned(), 1),
        ("etcd_mvcc_range_total".to_owned(), ranges + 1),
        ("etcd_server_has_leader".to_owned(), 1),
        ("etcd_server_proposals_pending".to_owned(), 0),
        ("etcd_debugging_mvcc_current_revision".to_owned(), 2),
    ] {
        assert_eq!(metric(&series).await, Some(expected), "{series}");
    }
    for series in [
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_mvcc_db_total_size_in_bytes",
        "process_resident_memory_bytes",
    ] {
        assert!(metric(series).await > Some(100_000), "{series}");
    }
    assert!(metric("etcd_server_slow_apply_total").await.is_some());
    assert!(metric("etcd_disk_backend_commit_duration_seconds_count").await > Some(0));
    drop((watches, api));
    let ended = format!("grpc_server_handling_seconds_count{{{watch}");
    eventually("the stream has ended", async || metric(&ended).await == Some(1)).await;
}

#[tokio::test]
async fn a_peer_that_is_down_shows_in_the_metrics_and_probes() {
    let (mut cluster, all @ [one, two]) = members();
    cluster.start_members(&all).await;
    assert_eq!(Http::get(one.metrics, "/health").await.json().await["health"], "true");
    let to_two = async |name: &str| one.metric(&format!("etcd_network_peer_{name}{{To=\"{}\"}}", hex_id(two))).await;
    eventually("a round trip", async || to_two("round_trip_time_seconds_count").await.filter(|count| *count > 0)).await;
    assert!(
        to_two("sent_bytes_total").await > Some(0)
            && one.metric("etcd_server_leader_changes_seen_total").await > Some(0)
    );
    let dropped = to_two("sent_failures_total").await;
    let active = format!("etcd_network_active_peers{{Local=\"{}\",Remote=\"{}\"}}", hex_id(one), hex_id(two));
    assert_eq!(one.metric(&active).await, Some(1));
    cluster.kill(two.node);
    one.metric_becomes(&active, 0).await;
    eventually("messages are dropped", async || to_two("sent_failures_total").await > dropped).await;
    one.metric_becomes("etcd_server_has_leader", 0).await;
    assert_eq!(Http::get(one.metrics, "/health").await.json().await["reason"], "RAFT NO LEADER");
    assert_eq!((one.probe("/livez").await, one.probe("/health?serializable=true").await), (Some(200), Some(200)));
}

#[tokio::test]
async fn puts_deletes_and_the_versions_of_clients_are_counted_as_in_etcd() {
    let (mut cluster, [ours, etcd]) = members();
    start_alone(&mut cluster, ours, "").await;
    start_etcd(&mut cluster, etcd, "").await;
    for member in [ours, etcd] {
        let api = member.api();
        api.grant(7, 1000).await;
        for (key, lease) in [("a", 0), ("b", 0), ("c", 0), ("x", 7), ("y", 7)] {
            api.kv().put(PutRequest { lease, ..put(key, "") }).await.unwrap();
        }
        // The second time there is nothing to delete.
        for _ in 0..2 {
            let range = DeleteRangeRequest { key: "a".into(), range_end: "d".into(), prev_kv: false };
            api.kv().delete_range(range).await.unwrap();
        }
        api.lease().lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap();
        for version in ["3.4", "made up"] {
            let headers = [("client-api-version", version)];
            api.raw_with("/etcdserverpb.Lease/LeaseLeases", &headers, framed(&[])).await.unwrap();
        }
        for (series, expected) in [
            ("etcd_mvcc_put_total", 5),
            ("etcd_mvcc_delete_total", 4),
            (r#"etcd_server_client_requests_total{client_api_version="3.4",type="unary"}"#, 1),
        ] {
            assert_eq!(member.metric(series).await, Some(expected), "{series} of {}", member.name);
        }
    }
    let unknown = r#"etcd_server_client_requests_total{client_api_version="unknown",type="unary"}"#;
    assert_eq!(ours.metric(unknown).await, Some(10));
    assert_eq!(ours.metric(r#"etcd_server_version{server_version="3.6.0"}"#).await, Some(1));
    assert_eq!(ours.metric(r#"etcd_cluster_version{cluster_version="3.6"}"#).await, Some(1));
}
