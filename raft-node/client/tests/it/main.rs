//! The client against scripted nodes. Its tests against real servers are in `raft-node/tests`.

mod full;
mod requests;
mod routing;

use raft_core::NodeId;
use raft_node_client::{Client, ClientConfig};
use testkit::Site;

/// A client that knows the addresses of these nodes.
fn client_with(site: &Site, nodes: &[u64], change: impl FnOnce(&mut ClientConfig)) -> Client {
    let mut config = ClientConfig::new(site.peers(nodes.iter().copied().map(NodeId)), site.client_tls("admin"));
    change(&mut config);
    Client::new(config).expect("a client")
}

fn without_sessions(site: &Site, nodes: &[u64]) -> Client {
    client_with(site, nodes, |config| config.sessions = false)
}
