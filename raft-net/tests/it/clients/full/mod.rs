//! A client that is idle for longer than the idle timeout.

use raft_core::NodeId;
use raft_net::Limits;
use testkit::{Site, soon};

use crate::support::{Node, SiteExt as _};

/// The shorter of the two idle timeouts counts, and the client does not know the node's.
#[tokio::test]
async fn a_node_keeps_a_connection_alive_if_the_client_does_not() {
    let site = Site::new();
    let mut node = Node::start(site.config(1));
    let hour = std::time::Duration::from_hours(1);
    let limits = Limits { keep_alive: hour, idle_timeout: 2 * hour, ..Limits::default() };
    let endpoint = site.alice(limits);
    let dialled = endpoint.connect(NodeId(1), &node.address.to_string()).await.unwrap();
    let _accepted = soon("client", node.clients.recv()).await.unwrap();
    let closed = tokio::time::timeout(Limits::default().idle_timeout * 3 / 2, dialled.closed()).await;
    assert!(closed.is_err(), "{closed:?}");
}
