//! A node whose state machine is not the key-value store, and adds nothing to monitoring.

use std::convert::Infallible;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use raft_core::{Entries, LogIndex, NodeId};
use raft_net::TlsIdentity;
use raft_net::pki::{CertificateAuthority, DEFAULT_VALIDITY};
use raft_node_api::{Cut, Replies, StateMachine};
use raft_node_runtime::{Builder, Raft};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::{Application, Findings, Monitor, Node, serve};

#[derive(Default)]
struct Empty(LogIndex);

impl StateMachine for Empty {
    type Error = Infallible;

    fn applied(&self) -> LogIndex {
        self.0
    }

    fn apply(&mut self, entries: &Entries, _: &mut Replies) -> Result<(), Infallible> {
        self.0 = entries.iter().last().map_or(self.0, |entry| entry.index);
        Ok(())
    }

    fn query(&mut self, _: &[u8], _: &mut BytesMut) -> Result<(), Infallible> {
        Ok(())
    }

    fn cut(&mut self) -> Result<Option<Box<dyn Cut>>, Infallible> {
        Ok(Some(Box::new(Empty::default())))
    }
}

impl Cut for Empty {
    fn write_to(self: Box<Self>, _: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}

struct Plain;

impl Application for Plain {}

/// Asks for `path` until the response has all these `words`.
async fn wait_for(address: SocketAddr, path: &str, words: &[&str]) {
    let mut response = String::new();
    let asking = async {
        while !words.iter().all(|word| response.contains(word)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
            response.clear();
            stream.read_to_string(&mut response).await.unwrap();
        }
    };
    let is_in_time = tokio::time::timeout(Duration::from_mins(1), asking).await.is_ok();
    assert!(is_in_time, "{path} lacks one of {words:?}: {response}");
}

/// The findings of node 1, and the builder of its Raft.
fn node(dir: &Path, application: Arc<dyn Application>) -> (Arc<Findings>, Builder<Empty>) {
    let id = NodeId(1);
    let ca = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
    let own = ca.issue_node("demo", id, DEFAULT_VALIDITY).unwrap();
    let tls = TlsIdentity::from_pem(&ca.credentials().cert_pem, &own.cert_pem, &own.key_pem).unwrap();
    let findings = Findings::new(Node {
        id,
        cluster: "demo".to_owned(),
        data_dir: dir.to_owned(),
        tls: watch::channel(tls.clone()).1,
        repair: None,
        application,
    });
    let builder = Raft::builder(Empty::default()).identity(id, "demo").data_dir(dir).tls(tls);
    (findings, builder.listen("127.0.0.1:0".parse().unwrap()))
}

#[tokio::test]
async fn any_state_machine_gets_health_the_page_and_the_metrics_of_the_alerts() {
    let dir = tempfile::tempdir().unwrap();
    let (findings, builder) = node(dir.path(), Arc::new(Plain));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(listener, findings.clone()));
    wait_for(address, "/health", &[" 503 ", "it is starting"]).await;

    let raft = builder.start().await.unwrap();
    let mut monitor = Monitor::new(findings, 1);
    let asking = async {
        wait_for(address, "/health", &[" 200 ", "ready"]).await;
        wait_for(address, "/", &["Node 1 leads", "expires in"]).await;
        let metrics = [
            "\nraft_ready 1\n",
            "\nraft_certificate_expiry_timestamp_seconds ",
            "\nraft_disk_free_bytes ",
            "\nraft_disk_reserved_bytes ",
            "\nraft_digest_differing_peers 0\n",
            "\nraft_scrub_read_bytes_total ",
        ];
        wait_for(address, "/metrics", &metrics).await;
    };
    tokio::select! {
        never = monitor.run(&raft) => match never {},
        () = asking => {}
    }
    monitor.stop();
    wait_for(address, "/health", &[" 503 ", "it is stopping"]).await;
    raft.shutdown();
    raft.stopped().await.unwrap();
}
