//! A node's endpoint, for peers and clients alike.
//!
//! [`transport`] opens it. An incoming connection passes [`handshakes`] and [`admission`], and then becomes a peer's session
//! or one of the [`clients`]. This file has the state that these share.

mod admission;
mod clients;
mod handshakes;
mod transport;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::crypto::rustls::HandshakeData;
use quinn::{ClientConfig, Connection, ServerConfig};
use raft_core::NodeId;
use tokio::sync::{Semaphore, mpsc, watch};

pub use self::clients::ClientConnection;
pub use self::transport::{Certificates, QuicTransport};
use crate::ports::{LogLimit, Places};
use crate::quic::config::{Limits, NetSettings, with_first_windows};
use crate::quic::congestion::CongestionControl;
use crate::quic::dial::Dial;
use crate::quic::endpoints::Endpoints;
use crate::quic::error::NetError;
use crate::quic::fallback::Fallback;
use crate::quic::founding;
use crate::quic::link::Link;
use crate::quic::metrics::{NetMetrics, Reject};
use crate::quic::refusal::{Refusal, TurnedAway};
use crate::quic::sender::Lookups;
use crate::quic::statement;
use crate::tls::hosts::{Excluded, SECRET_REFUSED};
use crate::tls::identity::TlsIdentity;
use crate::tls::names::CertifiedName;
use crate::transport::Inbound;
use crate::wire::close::CloseCode;
use crate::wire::incarnation::{OwnIncarnation, PeerCheck};
use crate::wire::snapshot::SnapshotReceiver;

/// What the tasks of an endpoint have in common.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) node: NodeId,
    pub(crate) cluster: String,
    pub(crate) incarnation: OwnIncarnation,
    pub(crate) peer_check: PeerCheck,
    pub(crate) about: Bytes,
    elsewhere: BTreeMap<NodeId, String>,
    pub(crate) limits: Limits,
    pub(crate) metrics: Arc<NetMetrics>,
    pub(crate) endpoints: Endpoints,
    pub(crate) inbound: mpsc::Sender<Inbound>,
    /// The identity in use. Its receivers are also notified when the peers change.
    pub(crate) tls: watch::Sender<TlsIdentity>,
    pub(crate) dialling: Mutex<ClientConfig>,
    accepting: Mutex<ServerConfig>,
    pub(super) forwarding: bool,
    pub(crate) congestion_control: CongestionControl,
    tcp: bool,
    tcp_at_once: bool,
    pub(crate) founding: founding::FoundingState,
    /// Notified when the addresses of the peers are those of a committed membership.
    pub(crate) addresses_committed: watch::Sender<()>,
    /// Permits for the [`WIDE_CLIENTS`](clients::WIDE_CLIENTS).
    wide_clients: Semaphore,
    pub(super) clients: mpsc::Sender<ClientConnection>,
    client_places: Arc<Places>,
    node_client_places: Arc<Places>,
    /// For the connections of all TCP listeners, until their callers are known.
    stranger_places: Arc<Places>,
    pub(crate) links: Mutex<BTreeMap<NodeId, Arc<Link>>>,
    handshakes: AtomicUsize,
    /// Handshakes in progress, by source: a peer's address, or the network of anybody else.
    sources: Mutex<HashMap<IpAddr, usize>>,
    /// Limit how often failed handshakes and refused clients are logged.
    failures: LogLimit,
    refused_clients: LogLimit,
    /// The same for revoked certificates, which other refusals must not hide.
    revoked: LogLimit,
    /// Whether nodes that are not peers are reported: [`take_introductions`](crate::Transport::take_introductions).
    introductions: AtomicBool,
    pub(crate) turned_away: Mutex<TurnedAway>,
    lookups: Lookups,
    /// Permits for the snapshots that are sent at a time, and received at a time.
    pub(crate) sending: Semaphore,
    pub(crate) receiving: Semaphore,
    receiver: Mutex<Option<Arc<dyn SnapshotReceiver>>>,
}

impl Shared {
    pub(crate) fn settings(&self) -> NetSettings {
        let Shared { congestion_control, tcp, tcp_at_once, .. } = *self;
        NetSettings { limits: self.limits.clone(), congestion_control, tcp, tcp_at_once }
    }

    /// What is needed to dial `link`'s peer once.
    pub(crate) fn dial(&self, link: &Link) -> Dial {
        let mut addresses: Vec<String> = Vec::new();
        for address in link.addresses().into_iter().chain(self.elsewhere.get(&link.peer).cloned()) {
            if !address.is_empty() && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        Dial {
            endpoints: self.endpoints.clone(),
            config: self.dialling.lock().clone(),
            node: link.peer,
            tls: self.tls.borrow().clone(),
            fallback: self.fallback(self.limits.handshake_timeout),
            home: link.address(),
            addresses,
        }
    }

    /// When TCP is tried in a dial that has this `timeout`.
    pub(crate) fn fallback(&self, timeout: Duration) -> Fallback {
        Fallback::new(self.tcp_at_once, timeout)
    }

    /// Whether `ip` is a known address of a peer.
    fn has_peer_at(&self, ip: IpAddr) -> bool {
        self.links.lock().values().any(|link| link.is_at(ip))
    }

    /// The receiver for incoming snapshots, if there is one.
    pub(crate) fn receiver(&self) -> Option<Arc<dyn SnapshotReceiver>> {
        self.receiver.lock().clone()
    }

    /// Closes a connection because of what the other end is or did. Counts and logs that.
    pub(crate) fn reject(&self, connection: &Connection, reason: Reject, code: CloseCode, detail: &str) {
        self.metrics.reject(reason);
        tracing::warn!(address = %origin(connection), ?reason, detail, "connection refused");
        code.close(connection, detail);
    }

    /// Ends a connection whose other end has a certificate that is revoked now. That is a security event.
    pub(crate) fn cut_off_revoked(&self, connection: &Connection) {
        let detail = Excluded::Revoked.to_string();
        self.metrics.reject(Reject::Unnamed);
        if let Some(suppressed) = self.revoked.admit() {
            let suppressed = (suppressed > 0).then_some(suppressed);
            tracing::warn!(target: "audit", address = %origin(connection), detail, suppressed, "connection refused");
        }
        CloseCode::Unnamed.close(connection, &detail);
    }

    /// Ends a connection whose other end may no longer show the secret. It may come back with a certificate.
    pub(crate) fn cut_off_secret(&self, connection: &Connection) {
        self.reject(connection, Reject::Unnamed, CloseCode::CannotTell, SECRET_REFUSED);
    }

    /// The configured address of a peer.
    fn address_of(&self, peer: NodeId) -> Option<String> {
        self.links.lock().get(&peer).map(|link| link.address())
    }

    /// [`reject`](Self::reject) for a node, of this cluster or another. It soon tries again, so a repetition is logged at debug level only.
    pub(crate) fn reject_node(
        &self,
        connection: &Connection,
        (cluster, node): (&str, NodeId),
        reason: Reject,
        code: CloseCode,
        detail: &str,
    ) {
        // A node that dials in the wrong direction only knocks: no reason for a warning.
        if code != CloseCode::WrongDirection && self.turned_away.lock().note(cluster, node, code) {
            return self.reject(connection, reason, code, detail);
        }
        self.metrics.reject(reason);
        tracing::debug!(address = %origin(connection), ?reason, detail, "connection refused, as before");
        code.close(connection, detail);
    }

    /// [`reject`](Self::reject) for a client. Clients may be many, and connect anew for each request: so only some refusals are logged.
    fn reject_client(&self, connection: &Connection, reason: Reject, code: CloseCode, detail: &str) {
        self.metrics.reject(reason);
        if let Some(untold) = self.refused_clients.admit() {
            tracing::warn!(address = %origin(connection), ?reason, detail, untold, "client refused");
        }
        code.close(connection, detail);
    }

    /// Reports that `link`'s peer has refused this node. Logs a warning if its last answer was another.
    pub(crate) async fn refused(&self, link: &Link, Refusal { code, reason }: Refusal) {
        let peer = link.peer;
        if link.note_refusal(Some(code)) == Some(code) {
            tracing::debug!(%peer, ?code, reason, "refused again");
        } else {
            tracing::warn!(%peer, ?code, reason, "the peer refuses this node; will ask again");
        }
        // An error means that nobody listens any more.
        let _ = self.inbound.send(Inbound::Refused { peer, code, reason }).await;
    }

    /// Reports that `link`'s peer has admitted this node.
    pub(crate) async fn accepted(&self, link: &Link) {
        let peer = link.peer;
        if link.note_refusal(None).is_some() {
            tracing::info!(%peer, "the peer does not refuse this node any more");
        }
        let _ = self.inbound.send(Inbound::Accepted { peer }).await;
    }
}

fn accepting(
    tls: &TlsIdentity,
    limits: &Limits,
    forwarding: bool,
    congestion_control: CongestionControl,
) -> Result<ServerConfig, NetError> {
    let mut config = ServerConfig::with_crypto(Arc::new(tls.server_config(forwarding)?));
    let transport = with_first_windows(limits.transport(congestion_control));
    // Nodes do not roam: their address does not change in the middle of a connection.
    config.migration(false).max_incoming(64).transport_config(Arc::new(transport));
    Ok(config)
}

pub(crate) fn dialling(
    tls: &TlsIdentity,
    limits: &Limits,
    algorithm: CongestionControl,
    alpn: &[u8],
) -> Result<ClientConfig, NetError> {
    let mut config = ClientConfig::new(tls.client_config(alpn)?);
    config.transport_config(Arc::new(limits.transport(algorithm)));
    Ok(config)
}

/// The ALPN protocol on which the two ends have agreed.
pub(crate) fn protocol(connection: &Connection) -> Vec<u8> {
    let data = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    data.and_then(|data| data.protocol).unwrap_or_default()
}

/// Address of the other end.
pub(crate) fn origin(connection: &Connection) -> SocketAddr {
    let address = connection.remote_address();
    // A socket for both IP versions reports IPv4 addresses as IPv4-mapped IPv6 ones.
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// The name in the other end's certificate.
pub(crate) fn certified_name(connection: &Connection) -> Result<CertifiedName, String> {
    let chain = statement::chain(connection);
    let own = chain.first().ok_or("no certificate")?;
    CertifiedName::from_certificate(own).map_err(|error| error.to_string())
}
