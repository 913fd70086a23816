//! A cluster of three nodes with metrics ports, and with etcd ports, which have metrics of their own.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use raft_core::NodeId;
use testkit::etcd::Http;
use testkit::{Cluster, eventually, free_address};

/// The metrics port of each node.
pub(crate) type Ports = BTreeMap<NodeId, SocketAddr>;

/// Node 3 has the longest name that a node can have, with no place to break the line.
pub(crate) fn name(id: NodeId) -> String {
    if id == NodeId(3) { "w".repeat(63) } else { format!("berlin-{id}") }
}

/// Starts the cluster, and writes a key.
pub(crate) fn start() -> (Cluster, Ports) {
    let mut cluster = Cluster::prepare_for_etcd(3);
    let ports: Ports = cluster.ids().into_iter().map(|id| (id, free_address())).collect();
    for (&id, port) in &ports {
        let files = format!("ca = 'certs/ca.pem'\ncert = 'certs/node-{id}.pem'\nkey = 'certs/node-{id}.key'");
        let sections = format!("[metrics]\nlisten = '{port}'\n[etcd]\nlisten = '127.0.0.1:0'\n{files}\n");
        cluster.spawn_with_config(id, &format!("name = '{}'\n{sections}", name(id)));
    }
    write(&cluster);
    (cluster, ports)
}

pub(crate) fn write(cluster: &Cluster) {
    cluster.run("put key value --timeout 2m").assert_code(0);
}

/// A node that leads and is ready, with its metrics. Waits until all nodes serve theirs.
pub(crate) async fn leader(ports: &Ports) -> (NodeId, String) {
    eventually("a leader is ready", async || {
        let mut leader = None;
        for (&id, &port) in ports {
            let metrics = Http::try_get(port, "/metrics").await?.text().await;
            if metrics.contains("\nraft_is_leader 1\n") && metrics.contains("\nraft_ready 1\n") {
                leader = Some((id, metrics));
            }
        }
        leader
    })
    .await
}
