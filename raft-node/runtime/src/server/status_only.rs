//! What a node that takes no requests from other nodes still tells a stopped one: its status. A node that is to be
//! recovered or restored asks for that.

use std::sync::Arc;

use raft_net::{ClientConnection, CloseCode};
use raft_node_api::protocol::{Request, Response};
use tokio::sync::mpsc;

use super::service::Service;
use crate::node_handle::Node;
use crate::port::limits::ServiceLimits;

/// Serves those of the `connections` that are from nodes, and passes the others on to `clients`.
pub(crate) async fn run(
    node: Node,
    cluster: String,
    mut connections: mpsc::Receiver<ClientConnection>,
    clients: mpsc::Sender<ClientConnection>,
) {
    let callers = serve(&node, &cluster, |request| matches!(request, Request::Status { .. }));
    // A peer that got a status on its link would take that for a way to forward its writes.
    let peers = serve(&node, &cluster, |_| false);
    while let Some(connection) = connections.recv().await {
        if connection.stream.is_some() {
            // Sending does not fail: these services run until their senders are dropped.
            let _ = peers.send(connection).await;
        } else if ClientConnection::node_named(&connection.name).is_some() {
            let _ = callers.send(connection).await;
        } else if let Err(mpsc::error::SendError(client)) = clients.send(connection).await {
            client.connection.close((CloseCode::Shutdown as u8).into(), b"no client service");
        }
    }
}

/// Starts a service that refuses all requests but those that it `admits`.
fn serve(node: &Node, cluster: &str, admits: fn(&Request) -> bool) -> mpsc::Sender<ClientConnection> {
    let why = format!("node {} takes no requests from other nodes: it was not started as a `Replica`", node.id());
    let admission = move |_: &str, request: &Request| {
        if admits(request) { Ok(()) } else { Err(Response::Refused { later: false, why: why.clone() }) }
    };
    let service = Service::all_groups(node.clone(), cluster, ServiceLimits::default()).admission(Arc::new(admission));
    let (sender, connections) = mpsc::channel(1);
    tokio::spawn(service.run(connections));
    sender
}
