//! Short reports that nodes exchange beside the protocol, as QUIC datagrams (RFC 9221).
//!
//! The first byte of a datagram is its topic, and the rest is the report.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::Connection;
use raft_core::NodeId;
use tokio::sync::watch;

use crate::quic::config::NetSettings;
use crate::quic::endpoint::Shared;
use crate::quic::founding::Foundings;
use crate::quic::link::Link;
use crate::quic::requests::PeerConnection;
use crate::quic::tcp::is_tunnel;
use crate::tls::identity::TlsIdentity;

/// Bytes of reports that a connection keeps in each direction. The oldest are dropped.
pub(crate) const BUFFER: usize = 8 << 10;
/// The topic of those who choose none.
const DEFAULT_TOPIC: u8 = b'r';

/// The last report of each peer on each topic, with the id of the connection on which it came.
type Last = BTreeMap<(NodeId, u8), (usize, Bytes)>;

/// Exchanges reports with the peers of a [`QuicTransport`](crate::QuicTransport), from any thread. Does not keep the
/// transport alive.
///
/// A report says how a node is at present, in a form that is the caller's business. It may be lost or come late, so
/// send it again and again, and base no decision on it that safety depends on.
#[derive(Clone, Debug)]
pub struct Reports {
    shared: Weak<Shared>,
    topic: u8,
    last: Arc<Mutex<Last>>,
    settings: Arc<NetSettings>,
    tls: watch::Receiver<TlsIdentity>,
}

/// What has passed between this node and one peer, since that became a peer. Snapshots do not count.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct PeerTraffic {
    /// Of the messages to it.
    pub sent_bytes: u64,
    /// Of the messages from it.
    pub received_bytes: u64,
    /// Messages for it that were dropped: there was no connection, or no room in its queue.
    pub dropped: u64,
    /// As QUIC measures it, while there is a connection.
    pub round_trip: Option<Duration>,
    /// Whether there is a connection, and it travels over TCP.
    pub is_over_tcp: bool,
}

impl Reports {
    /// The traffic with each peer.
    pub fn traffic(&self) -> BTreeMap<NodeId, PeerTraffic> {
        let links = self.shared.upgrade().map_or_default(|shared| shared.links.lock().clone());
        let traffic = |link: Arc<Link>| PeerTraffic {
            sent_bytes: link.sent_bytes.load(Relaxed),
            received_bytes: link.received_bytes.load(Relaxed),
            dropped: link.dropped.load(Relaxed),
            round_trip: link.connection().map(|connection| connection.rtt()),
            is_over_tcp: link.connection().is_some_and(|connection| is_tunnel(connection.remote_address())),
        };
        links.into_iter().map(|(peer, link)| (peer, traffic(link))).collect()
    }

    /// The transport's settings.
    pub fn settings(&self) -> &NetSettings {
        &self.settings
    }

    /// The certificate that the transport uses, as it is renewed.
    pub fn tls(&self) -> watch::Receiver<TlsIdentity> {
        self.tls.clone()
    }

    /// The transport's handle for foundings.
    #[doc(hidden)]
    pub fn foundings(&self) -> Foundings {
        Foundings(self.shared.clone())
    }

    /// Says that the present addresses of the peers are committed. Where certificates name hosts, that ends the
    /// connections with peers at their former hosts.
    pub fn addresses_are_committed(&self) {
        if let Some(shared) = self.shared.upgrade() {
            shared.addresses_committed.send_replace(());
        }
    }

    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Reports {
            shared: Arc::downgrade(shared),
            topic: DEFAULT_TOPIC,
            last: Arc::default(),
            settings: Arc::new(shared.settings()),
            tls: shared.tls.subscribe(),
        }
    }

    /// Reports that neither replace those on other topics nor are taken for them. The ASCII letters are reserved for
    /// `raft-node`.
    #[must_use]
    pub fn on_topic(&self, topic: u8) -> Self {
        Reports { topic, ..self.clone() }
    }

    /// Sends `own`, which must fit into a packet (1000 bytes do), to all peers that are connected. Returns these peers,
    /// each with the last report that has come on its connection, if any has. Never waits.
    pub fn exchange(&self, own: &Bytes) -> BTreeMap<NodeId, Option<Bytes>> {
        let connected = self.shared.upgrade().map_or_default(|shared| connected(&shared));
        let own = Bytes::from([&[self.topic], &own[..]].concat());
        for connection in connected.values() {
            // Fails if the peer takes no datagrams, or has just gone.
            let _ = connection.send_datagram(own.clone());
        }
        self.received()
    }

    /// Returns what [`exchange`](Self::exchange) does, but sends nothing.
    pub fn received(&self) -> BTreeMap<NodeId, Option<Bytes>> {
        let Some(shared) = self.shared.upgrade() else { return BTreeMap::new() };
        let connected = connected(&shared);
        let mut last = self.last.lock();
        last.retain(|(peer, _), (id, _)| connected.get(peer).is_some_and(|connection| connection.stable_id() == *id));
        for (peer, connection) in &connected {
            for datagram in std::iter::from_fn(|| arrived(connection)).filter(|datagram| !datagram.is_empty()) {
                last.insert((*peer, datagram[0]), (connection.stable_id(), datagram.slice(1..)));
            }
        }
        let report = |peer| last.get(&(peer, self.topic)).map(|(_, report)| report.clone());
        connected.into_keys().map(|peer| (peer, report(peer))).collect()
    }

    /// The connection to `peer`, if there is one.
    pub fn for_requests(&self, peer: NodeId) -> Option<PeerConnection> {
        let link = self.shared.upgrade()?.links.lock().get(&peer)?.clone();
        link.connection().map(PeerConnection)
    }

    /// The peers that are connected.
    pub fn connected_peers(&self) -> BTreeSet<NodeId> {
        self.shared.upgrade().map_or_default(|shared| connected(&shared)).into_keys().collect()
    }
}

fn connected(shared: &Shared) -> BTreeMap<NodeId, Connection> {
    let links: Vec<_> = shared.links.lock().values().cloned().collect();
    links.iter().filter_map(|link| Some((link.peer, link.connection()?))).collect()
}

fn arrived(connection: &Connection) -> Option<Bytes> {
    match pin!(connection.read_datagram()).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(report)) => Some(report),
        Poll::Ready(Err(_)) | Poll::Pending => None,
    }
}
