//! Helpers that ask the port for health and metrics.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::net::SocketAddr;

use raft_core::NodeId;
use testkit::apps::http_get;
use testkit::{Cluster, eventually, free_address};
use tokio::net::TcpStream;

/// Gives a node that does not run a port for metrics.
pub(super) fn export(cluster: &Cluster, id: NodeId) -> SocketAddr {
    let address = free_address();
    let file = OpenOptions::new().append(true).open(cluster.file(id, "toml"));
    write!(file.expect("it is there"), "\n[metrics]\nlisten = \"{address}\"\n").expect("writable");
    address
}

/// Waits until `/health` has this code, and these words in its text.
pub(super) async fn has_health(address: SocketAddr, code: u16, words: &str) {
    eventually(&format!("{code} with `{words}`"), async || {
        let response = get(address, "/health").await;
        (response.0 == code && response.1.contains(words)).ok_or(response)
    })
    .await;
}

/// Returns the status code and the body of a response, once the node listens.
pub(super) async fn get(address: SocketAddr, path: &str) -> (u16, String) {
    eventually("the node listens", async || TcpStream::connect(address).await).await;
    let response = http_get(address, path).await;
    let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
    (head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status code"), body.to_owned())
}
