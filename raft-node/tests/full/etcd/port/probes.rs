//! `/health`, `/livez` and `/readyz` at both ports, and gRPC's health service, beside etcd's.

use std::net::SocketAddr;

use raft_core::NodeId;
use raft_node_etcd_proto::health::HealthCheckRequest;
use raft_node_etcd_proto::health::health_client::HealthClient;
use testkit::etcd::{Api, Http, next};
use testkit::{Cluster, eventually, free_address};

use crate::oracle::Oracle;

const PATHS: [&str; 16] = [
    "/health",
    "/health?serializable=true",
    "/health?serializable=false",
    "/health?exclude=NOSPACE",
    "/health?exclude=CORRUPT",
    "/health?exclude=CORRUPT&exclude=NO%53PACE&serializable=true",
    "/livez",
    "/livez?verbose",
    "/livez/serializable_read",
    "/livez/linearizable_read",
    "/readyz",
    "/readyz?verbose=1",
    "/readyz?verbose&exclude=linearizable_read&exclude=other",
    "/readyz/data_corruption",
    "/readyz/linearizable_read?verbose",
    "/readyz/",
];

/// The status, and the lines of the text. They are sorted, since etcd's have no fixed order.
async fn get(address: SocketAddr, path: &str) -> (u16, Vec<String>) {
    let response = Http::get(address, path).await;
    let status = response.status;
    let mut lines: Vec<_> = response.text().await.lines().map(|line| line.trim_end().to_owned()).collect();
    lines.sort();
    (status, lines)
}

#[tokio::test]
async fn both_ports_answer_probes_as_etcd_does_with_and_without_an_alarm() {
    let (oracle, metrics) = (Oracle::start(), free_address());
    let cluster = Cluster::start_with_etcd(1, &format!("[metrics]\nlisten = \"{metrics}\"\n")).await;
    for has_alarm in [false, true] {
        for address in [oracle.address(), cluster.etcd_address(NodeId(1))].into_iter().filter(|_| has_alarm) {
            let raise = r#"{"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"}"#;
            assert_eq!(Http::send(address, "POST /v3/maintenance/alarm", raise).await.status, 200);
        }
        for path in PATHS {
            let etcd = get(oracle.address(), path).await;
            // A slow disk makes a node unready for a moment.
            eventually(&format!("{path} is {etcd:?}"), async || {
                let (port, other) = (get(cluster.etcd_address(NodeId(1)), path).await, get(metrics, path).await);
                let has_texts = etcd.0 == 404 || port == etcd && (other == etcd || path.starts_with("/health"));
                port.0 == etcd.0 && other.0 == etcd.0 && has_texts
            })
            .await;
        }
    }
    assert!(get(metrics, "/health").await.1[0].contains("NOSPACE"));
}

#[tokio::test]
async fn tools_of_etcd_3_6_find_the_fields_and_the_check_of_that_version() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let status = eventually("the disk is measured", async || {
        let status = cluster.api(NodeId(1)).status().await.ok()?;
        (status.db_size_quota > status.db_size).then_some(status)
    })
    .await;
    assert!(status.db_size > 0 && status.storage_version == "3.6.0", "{status:?}");
    assert!(status.downgrade_info.is_some_and(|info| !info.enabled));
    assert_eq!(get(cluster.etcd_address(NodeId(1)), "/readyz/non_learner").await.0, 200);
}

#[tokio::test]
async fn a_node_without_a_leader_does_not_blame_an_old_alarm() {
    let mut cluster = Cluster::start_with_etcd(2, "").await;
    let address = cluster.etcd_address(NodeId(1));
    let says = async |reason: &str| {
        eventually(reason, async || get(address, "/health").await.1[0].contains(reason)).await;
    };
    let raise = r#"{"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"}"#;
    assert_eq!(Http::send(address, "POST /v3/maintenance/alarm", raise).await.status, 200);
    says("ALARM NOSPACE").await;
    cluster.kill(NodeId(2));
    says("RAFT NO LEADER").await;
}

#[tokio::test]
async fn a_node_without_a_majority_is_alive_and_not_ready() {
    let (mut cluster, metrics) = (Cluster::start_with_etcd(2, "").await, free_address());
    cluster.kill(NodeId(2));
    cluster.spawn_with_etcd(NodeId(1), &format!("[metrics]\nlisten = \"{metrics}\"\n"));
    let health = HealthClient::new(cluster.api(NodeId(1)).0);
    eventually("the port opens", async || health.clone().check(HealthCheckRequest::default()).await).await;
    for address in [cluster.etcd_address(NodeId(1)), metrics] {
        for path in ["/livez", "/health?serializable=true", "/readyz?exclude=linearizable_read"] {
            assert_eq!(get(address, path).await.0, 200, "{path}");
        }
        assert_eq!(get(address, "/health").await.0, 503);
        let (status, lines) = get(address, "/readyz").await;
        assert!(status == 503 && lines[3].starts_with("[-]linearizable_read failed: "), "{lines:?}");
    }
    assert!(get(cluster.etcd_address(NodeId(1)), "/health").await.1[0].contains("RAFT NO LEADER"));
}

#[tokio::test]
async fn the_health_service_of_grpc_answers_as_in_etcd() {
    let (oracle, cluster) = (Oracle::start(), Cluster::start_with_etcd(1, "").await);
    let answers = async |api: Api, service: &str| {
        let (mut client, request) = (HealthClient::new(api.0), HealthCheckRequest { service: service.to_owned() });
        let checked = client.check(request.clone()).await;
        let checked = checked.map(|it| it.get_ref().status).map_err(|it| (it.code(), it.message().to_owned()));
        (checked, next(client.watch(request).await.unwrap().get_mut()).await.status)
    };
    for service in ["", "etcdserverpb.KV"] {
        assert_eq!(answers(cluster.api(NodeId(1)), service).await, answers(oracle.api(), service).await, "{service:?}");
    }
}
