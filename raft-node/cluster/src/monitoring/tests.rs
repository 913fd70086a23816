//! A node whose state machine is not the key-value store, and adds nothing to monitoring.

use std::net::SocketAddr;
use std::sync::Arc;

use raft_core::NodeId;
use raft_node_runtime::{Builder, Raft};
use testkit::machines::Counter;
use testkit::{CLUSTER, Site, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::{Application, Findings, Monitor, Node, serve};

struct Plain;

impl Application for Plain {}

/// Asks for `path` until the response has all these `words`.
async fn shows(address: SocketAddr, path: &str, words: &[&str]) {
    eventually(&format!("{path} has {words:?}"), async || {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        words.iter().all(|word| response.contains(word)).ok_or(response)
    })
    .await;
}

/// The findings of node 1, and the builder of its Raft.
fn node(site: &Site, application: Arc<dyn Application>) -> (Arc<Findings>, Builder<Counter>) {
    let id = NodeId(1);
    let tls = site.node_tls(id);
    let findings = Findings::new(Node {
        id,
        cluster: CLUSTER.to_owned(),
        data_dir: site.dir().to_owned(),
        tls: watch::channel(tls.clone()).1,
        repair: None,
        application,
    });
    let builder = Raft::builder(Counter::default()).identity(id, CLUSTER).data_dir(site.dir()).tls(tls);
    (findings, builder.listen("127.0.0.1:0".parse().unwrap()))
}

#[tokio::test]
async fn any_state_machine_gets_health_the_page_and_the_metrics_of_the_alerts() {
    let site = Site::new();
    let (findings, builder) = node(&site, Arc::new(Plain));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(listener, findings.clone()));
    shows(address, "/health", &[" 503 ", "it is starting"]).await;

    let raft = builder.start().await.unwrap();
    let mut monitor = Monitor::new(findings, 1);
    let asking = async {
        shows(address, "/health", &[" 200 ", "ready"]).await;
        shows(address, "/", &["Node 1 leads", "expires in"]).await;
        let metrics = [
            "\nraft_ready 1\n",
            "\nraft_certificate_expiry_timestamp_seconds ",
            "\nraft_disk_free_bytes ",
            "\nraft_disk_reserved_bytes ",
            "\nraft_digest_differing_peers 0\n",
            "\nraft_scrub_read_bytes_total ",
        ];
        shows(address, "/metrics", &metrics).await;
    };
    tokio::select! {
        never = monitor.run(&raft) => match never {},
        () = asking => {}
    }
    monitor.stop();
    shows(address, "/health", &[" 503 ", "it is stopping"]).await;
    raft.shutdown();
    raft.stopped().await.unwrap();
}
