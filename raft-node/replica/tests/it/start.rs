//! The order of a start.

use std::assert_matches;
use std::sync::mpsc;

use raft_core::NodeId;
use raft_node_client::{Client, ClientConfig};
use raft_node_replica::Replica;
use raft_node_runtime::StartError;
use testkit::apps::{Counter, DiskCounter, http_get};
use testkit::{Site, eventually, free_address};
use tokio::sync::oneshot;

const ONE: NodeId = NodeId(1);

#[tokio::test]
async fn the_port_answers_while_a_one_node_cluster_waits_for_former_members() {
    let site = Site::new();
    let client = Client::new(ClientConfig::new(site.peers([ONE]), site.client_tls("admin"))).unwrap();
    let status = tokio::select! {
        biased;
        started = site.builder(Counter::default(), 1, &[1]).start() => panic!("it has started first: {started:?}"),
        status = eventually("the port answers", async || client.status(ONE).await) => status,
    };
    assert_eq!((status.node, status.term, status.leader), (ONE, 0, None));

    // The start was given up, so the node stops and frees its address.
    eventually("the address is free", async || std::net::UdpSocket::bind(site.address(ONE))).await;
}

#[tokio::test]
async fn probes_are_answered_while_the_application_is_opened() {
    let site = Site::for_one();
    let metrics = free_address();
    let (tell_opening, is_opening) = oneshot::channel();
    let (finish, may_finish) = mpsc::channel::<()>();
    let builder = Replica::on_disk(move |dir| {
        tell_opening.send(()).unwrap();
        let _ = may_finish.recv();
        DiskCounter::open(dir)
    });
    let start = tokio::spawn(site.place(builder, 1, &[1]).metrics(metrics).start());
    is_opening.await.unwrap();
    for probe in ["/health", "/livez", "/readyz"] {
        let response = http_get(metrics, probe).await;
        assert!(response.contains(" 503 ") && response.contains("it is starting"), "{response}");
    }

    drop(finish);
    let node = start.await.unwrap().unwrap();
    eventually("the node is ready", async || http_get(metrics, "/health").await.contains(" 200 ")).await;
    node.shutdown().await.unwrap();
    std::net::TcpListener::bind(metrics).expect("the port for probes is free");
}

#[tokio::test]
async fn a_wrong_certificate_changes_no_file() {
    let site = Site::new();
    let builder = site.place(Replica::on_disk(DiskCounter::open), 1, &[1]);
    assert_matches!(builder.tls(site.client_tls("admin")).start().await, Err(StartError::Setting(_)));
    assert!(!site.data_dir(ONE).exists());
}
