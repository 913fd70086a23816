//! A node whose state machine is not the key-value store, and adds nothing to monitoring.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raft_core::NodeId;
use raft_node_api::protocol::{Request, Response};
use raft_node_runtime::cluster::route::Policy;
use raft_node_runtime::layout::Layout;
use raft_node_runtime::repair::{Repair, Repairs};
use raft_node_runtime::server::{Batch, GroupService, ServiceStatus, carry_out};
use raft_node_runtime::{Node, NodeSettings};
use raft_storage::Identity;
use testkit::machines::Counter;
use testkit::{CLUSTER, Site, TIMEOUT, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Monitoring;
use super::application::Plain;

const ANY_PORT: &str = "127.0.0.1:0";

impl GroupService for Plain {
    fn serve(self: Arc<Self>, batch: Batch) {
        carry_out(batch);
    }

    fn status(&self, _: &str, _: &Request) -> Result<ServiceStatus, Response> {
        Ok(ServiceStatus::default())
    }
}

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

#[tokio::test]
async fn any_state_machine_gets_health_the_page_and_the_metrics_of_the_alerts() {
    let site = Site::new();
    let id = NodeId(1);
    let mut settings = NodeSettings::default();
    settings.identity = Some(Identity::new(CLUSTER, id));
    settings.data_dir = Some(site.dir().to_owned());
    settings.tls = Some(site.node_tls(id));
    settings.listen = Some(ANY_PORT.parse().unwrap());
    let repair = Repair::open(site.dir(), Layout::default(), CLUSTER, id, Repairs::Never).unwrap();
    let mut monitoring = Monitoring::new(&mut settings, repair.clone()).unwrap();
    monitoring.listen(ANY_PORT.parse().unwrap()).await.unwrap();
    let address = monitoring.address().unwrap();
    shows(address, "/health", &[" 503 ", "it is starting"]).await;

    let policy = Policy { timeout: TIMEOUT, last_answer: Duration::ZERO, waits_out_refusals: true };
    let launched = Node::launch(settings, repair, Counter::default(), policy).await.unwrap();
    let node = monitoring.serve(launched, Arc::new(Plain), Arc::new(Plain)).await;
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

    monitoring.report_stopping();
    shows(address, "/health", &[" 503 ", "it is stopping"]).await;
    node.shutdown();
    node.stopped().await.unwrap();
}
