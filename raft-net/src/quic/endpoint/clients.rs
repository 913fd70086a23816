//! The connections of clients, and of nodes that forward: their slots, their windows, and what ends them.

use std::sync::Arc;
use std::time::Duration;

use quinn::{Connection, RecvStream, SendStream, VarInt};
use raft_core::NodeId;
use tokio::sync::watch;

use super::Shared;
use crate::ports::{Activity, Mark, Origin};
use crate::quic::founding::{self, Heard};
use crate::quic::metrics::Reject;
use crate::quic::{statement, tcp};
use crate::tls::pair::Shown;
use crate::wire::close::CloseCode;

/// Clients that have large windows at a time. The memory for those must not grow with the number of clients.
pub(super) const WIDE_CLIENTS: usize = 16;
/// Most connections on which other nodes act as clients. They have places of their own, which no client can take.
pub(super) const MAX_NODE_CLIENTS: usize = 256;
/// Round trip from which a client needs large windows.
const DISTANT: Duration = Duration::from_millis(5);

/// An authenticated client. The receiver serves it, and closes the connection when it is done.
#[derive(Debug)]
pub struct ClientConnection {
    /// The connection. The client may open bidirectional streams, [`Limits::max_client_streams`](crate::Limits::max_client_streams) at a time.
    pub connection: Connection,
    /// The name in the client's certificate. For a node that [forwards](crate::NetConfig::forwarding) it is
    /// like `node 2`, which no client can be called.
    pub name: String,
    /// For a peer that forwards on the connection that it has as a peer: its stream. Then no other stream of the connection
    /// is the receiver's, and the connection must not be closed.
    pub stream: Option<(SendStream, RecvStream)>,
    activity: Arc<Activity>,
    /// Keeps the connection from being displaced by a new client.
    served: Option<Mark>,
}

impl ClientConnection {
    /// For a receiver that reports what the client does. From now on, an idle connection may be displaced.
    #[doc(hidden)]
    pub fn report_activity(&mut self) -> Arc<Activity> {
        self.served = None;
        self.activity.clone()
    }

    /// A peer's stream has no place, so nobody looks at its activity.
    pub(crate) fn of_peer(peer: NodeId, connection: Connection, stream: (SendStream, RecvStream)) -> Self {
        let name = format!("node {peer}");
        ClientConnection { connection, name, stream: Some(stream), activity: Activity::new(), served: None }
    }

    /// The node that a connection with this [`name`](Self::name) is from; `None` for a client.
    pub fn node_named(name: &str) -> Option<NodeId> {
        name.strip_prefix("node ")?.parse().ok().map(NodeId)
    }
}

/// Hands a client over to the service, and keeps its counters until the connection ends. `heard` is from a
/// node that forwards.
pub(super) async fn serve_client(
    shared: &Shared,
    connection: Connection,
    name: String,
    heard: Option<Heard>,
    shown: &Shown,
    stated_address: Option<String>,
) {
    let node = ClientConnection::node_named(&name);
    let places = if node.is_some() { &shared.node_client_places } else { &shared.client_places };
    let has_file = tcp::is_tunnel(connection.remote_address());
    let Some(place) = places.admit_with(Origin::Client(name.clone()), has_file).await else {
        return shared.reject_client(&connection, Reject::Busy, CloseCode::Busy, "too many clients");
    };
    let activity = place.activity().clone();
    let served = Some(activity.serving());
    activity.set_unfinished(false);
    shared.metrics.add_client(&connection, &name);
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(shared.limits.max_client_streams));
    connection.set_max_concurrent_uni_streams(VarInt::from_u32(0));
    tracing::debug!(name, address = %connection.remote_address(), "client connected");
    let client = ClientConnection { connection: connection.clone(), name, stream: None, activity, served };
    if shared.clients.send(client).await.is_err() {
        CloseCode::Shutdown.close(&connection, "no client service");
    }
    // It may have opened unidirectional streams, which are allowed until it is known to be a client. Nobody would read them, and their data would stay in memory.
    let stop_streams = async {
        while let Ok(mut stream) = connection.accept_uni().await {
            // An error means that the stream has ended already.
            let _ = stream.stop(VarInt::from_u32(0));
        }
    };
    let other_founding = async {
        let (Some(node), Some(heard)) = (node, heard) else { return std::future::pending().await };
        founding::end_on_conflict(shared, &connection, node, watch::channel(heard.stated).1).await;
    };
    let address =
        || node.and_then(|node| shared.address_of(node)).or_else(|| stated_address.clone()).unwrap_or_default();
    tokio::select! {
        () = stop_streams => {}
        eviction = place.evicted() => {
            shared.reject_client(&connection, Reject::Busy, CloseCode::Busy, &eviction.to_string());
        }
        () = statement::secret_refused(shared.tls.subscribe(), shown, address) => shared.cut_off_secret(&connection),
        () = other_founding => {}
        () = widen_if_distant(shared, &connection, node.is_some()) => {}
        () = statement::revoked(shared.tls.subscribe(), shown) => shared.cut_off_revoked(&connection),
        () = is_another_host(shared, shown, node) => {
            shared.reject(&connection, Reject::Unnamed, CloseCode::Unnamed, "its id is that of another host now");
        }
    }
    shared.metrics.retire(&connection);
}

/// Returns when the id that a forwarding `node` has stated belongs to a peer whose host its certificate does not name.
async fn is_another_host(shared: &Shared, shown: &Shown, node: Option<NodeId>) {
    let mut changes = shared.tls.subscribe();
    let tls = changes.borrow_and_update().clone();
    let (Some(hosts), Some(node)) = (tls.hosts_for(shown), node) else { return std::future::pending().await };
    while shared.address_of(node).is_none_or(|address| hosts.is_for(&shown.for_server, &address)) {
        // The sender lives as long as `shared`.
        let _ = changes.changed().await;
    }
}

/// Gives a distant client large windows, as soon as it can be one of the [`WIDE_CLIENTS`]. A node that forwards need not
/// wait, since nodes are few. Never returns.
async fn widen_if_distant(shared: &Shared, connection: &Connection, is_node: bool) {
    let mut permit = None;
    if connection.min_rtt() >= DISTANT && !is_node {
        // At a busy node, the handshake of a near client takes long, too. Later packets tell.
        tokio::time::sleep(2 * connection.min_rtt()).await;
        if connection.min_rtt() >= DISTANT {
            // The semaphore is never closed.
            permit = shared.wide_clients.acquire().await.ok();
        }
    }
    if connection.min_rtt() >= DISTANT {
        shared.limits.widen_for_client(connection);
    } else {
        drop(permit);
    }
    std::future::pending::<()>().await;
}
