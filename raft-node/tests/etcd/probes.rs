//! `/health`, `/livez` and `/readyz` at both ports, and gRPC's health service, beside etcd's.

use std::net::SocketAddr;

use raft_node_etcd_proto::etcdserverpb::StatusRequest;
use raft_node_etcd_proto::health::HealthCheckRequest;
use raft_node_etcd_proto::health::health_client::HealthClient;
use xtask_cluster::free_tcp_address;

use crate::client::{Api, Http, next};
use crate::cluster::{Nodes, Oracle, eventually};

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
    let mut response = Http::send(address, &format!("GET {path}"), "").await;
    let mut lines = Vec::new();
    while let Some(line) = response.line().await {
        lines.push(line.trim_end().to_owned());
    }
    lines.sort();
    (response.status, lines)
}

#[tokio::test]
async fn both_ports_answer_probes_as_etcd_does_with_and_without_an_alarm() {
    let (oracle, metrics) = (Oracle::start(), free_tcp_address().unwrap());
    let nodes = Nodes::start_with(1, &format!("[metrics]\nlisten = \"{metrics}\"\n")).await;
    for has_alarm in [false, true] {
        for address in [oracle.address(), nodes.address(1)].into_iter().filter(|_| has_alarm) {
            let raise = r#"{"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"}"#;
            assert_eq!(Http::send(address, "POST /v3/maintenance/alarm", raise).await.status, 200);
        }
        for path in PATHS {
            let etcd = get(oracle.address(), path).await;
            // A slow disk makes a node unready for a moment.
            eventually(&format!("{path} is {etcd:?}"), async || {
                let (port, other) = (get(nodes.address(1), path).await, get(metrics, path).await);
                let has_texts = etcd.0 == 404 || port == etcd && (other == etcd || path.starts_with("/health"));
                (port.0 == etcd.0 && other.0 == etcd.0 && has_texts).then_some(())
            })
            .await;
        }
    }
    assert!(get(metrics, "/health").await.1[0].contains("NOSPACE"));
}

#[tokio::test]
async fn tools_of_etcd_3_6_find_the_fields_and_the_check_of_that_version() {
    let nodes = Nodes::start(1).await;
    let status = eventually("the disk is measured", async || {
        let status = nodes.api(1).maintenance().status(StatusRequest {}).await.ok()?.into_inner();
        (status.db_size_quota > status.db_size).then_some(status)
    })
    .await;
    assert!(status.db_size > 0 && status.storage_version == "3.6.0", "{status:?}");
    assert!(status.downgrade_info.is_some_and(|info| !info.enabled));
    assert_eq!(get(nodes.address(1), "/readyz/non_learner").await.0, 200);
}

#[tokio::test]
async fn a_node_without_a_leader_does_not_blame_an_old_alarm() {
    let mut nodes = Nodes::start(2).await;
    let address = nodes.address(1);
    let says = async |reason: &str| {
        eventually(reason, async || get(address, "/health").await.1[0].contains(reason).then_some(())).await;
    };
    let raise = r#"{"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"}"#;
    assert_eq!(Http::send(address, "POST /v3/maintenance/alarm", raise).await.status, 200);
    says("ALARM NOSPACE").await;
    nodes.cluster.kill(2).unwrap();
    says("RAFT NO LEADER").await;
}

#[tokio::test]
async fn a_node_without_a_majority_is_alive_and_not_ready() {
    let (mut nodes, metrics) = (Nodes::start(2).await, free_tcp_address().unwrap());
    nodes.cluster.kill(2).unwrap();
    nodes.serve(1, &format!("[metrics]\nlisten = \"{metrics}\"\n"));
    let health = HealthClient::new(nodes.api(1).0);
    eventually("the port opens", async || health.clone().check(HealthCheckRequest::default()).await.ok()).await;
    for address in [nodes.address(1), metrics] {
        for path in ["/livez", "/health?serializable=true", "/readyz?exclude=linearizable_read"] {
            assert_eq!(get(address, path).await.0, 200, "{path}");
        }
        assert_eq!(get(address, "/health").await.0, 503);
        let (status, lines) = get(address, "/readyz").await;
        assert!(status == 503 && lines[3].starts_with("[-]linearizable_read failed: "), "{lines:?}");
    }
    assert!(get(nodes.address(1), "/health").await.1[0].contains("RAFT NO LEADER"));
}

#[tokio::test]
async fn the_health_service_of_grpc_answers_as_in_etcd() {
    let (oracle, nodes) = (Oracle::start(), Nodes::start(1).await);
    let answers = async |api: Api, service: &str| {
        let (mut client, request) = (HealthClient::new(api.0), HealthCheckRequest { service: service.to_owned() });
        let checked = client.check(request.clone()).await;
        let checked = checked.map(|it| it.get_ref().status).map_err(|it| (it.code(), it.message().to_owned()));
        (checked, next(client.watch(request).await.unwrap().get_mut()).await.status)
    };
    for service in ["", "etcdserverpb.KV"] {
        assert_eq!(answers(nodes.api(1), service).await, answers(oracle.api(), service).await, "{service:?}");
    }
}
