//! A node's endpoint, for peers and clients alike.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::crypto::rustls::HandshakeData;
use quinn::{
    ClientConfig, Connection, ConnectionError, Endpoint, Incoming, RecvStream, SendStream, ServerConfig,
    TransportErrorCode, VarInt,
};
use raft_core::{Envelope, GroupId, NodeId};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::AbortHandle;

use crate::ports::{Activity, CLIENT_TIMEOUT, LogLimit, Mark, OpenFiles, Origin, Places, network};
use crate::quic::config::{Limits, NetConfig, NetSettings, with_first_windows};
use crate::quic::congestion::CongestionControl;
use crate::quic::dial::{Dial, keep_dialling, keep_knocking};
use crate::quic::endpoints::{Endpoints, Sockets};
use crate::quic::error::NetError;
use crate::quic::fallback::Fallback;
use crate::quic::founding::{self, Heard};
use crate::quic::link::Link;
use crate::quic::metrics::{NetMetrics, Reject, bump};
use crate::quic::refusal::{Refusal, TurnedAway};
use crate::quic::reports::Reports;
use crate::quic::sender::Lookups;
use crate::quic::statement::{self, Misdirected};
use crate::quic::{inquiry, mtu, session, tcp, transfer};
use crate::tls::explain::explain;
use crate::tls::hosts::{Excluded, Hosts, SECRET_REFUSED, Statement};
use crate::tls::identity::{ALPN_CLIENT, ALPN_NODE, TlsIdentity, is_between_peers, is_forwarding, is_inquiry};
use crate::tls::names::{CertifiedName, PeerIdentity};
use crate::tls::pair::Shown;
use crate::transport::{Inbound, Transport};
use crate::wire::close::CloseCode;
use crate::wire::codec::MAX_ABOUT;
use crate::wire::incarnation::{OwnIncarnation, PeerCheck};
use crate::wire::snapshot::{OutgoingSnapshot, SendError, SnapshotReceiver};

/// How long [`QuicTransport::close`] waits for peers to confirm.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Clients that have large windows at a time. The memory for those must not grow with the number of clients.
const WIDE_CLIENTS: usize = 16;
/// Most connections on which other nodes act as clients. They have places of their own, which no client can take.
const MAX_NODE_CLIENTS: usize = 256;
/// Round trip from which a client needs large windows.
const DISTANT: Duration = Duration::from_millis(5);

/// An authenticated client. The receiver serves it, and closes the connection when it is done.
#[derive(Debug)]
pub struct ClientConnection {
    /// The connection. The client may open bidirectional streams, [`Limits::max_client_streams`] at a time.
    pub connection: Connection,
    /// The name in the client's certificate. For a node that [forwards](NetConfig::forwarding) it is
    /// like `node 2`, which no client can be called.
    pub name: String,
    /// For a peer that forwards on the connection that it has as a peer: its stream. Then no other stream of the connection
    /// is the receiver's, and the connection must not be closed.
    #[doc(hidden)]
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
    pub(super) fn of_peer(peer: NodeId, connection: Connection, stream: (SendStream, RecvStream)) -> Self {
        let name = format!("node {peer}");
        ClientConnection { connection, name, stream: Some(stream), activity: Activity::new(), served: None }
    }

    /// The node that a connection with this [`name`](Self::name) is from; `None` for a client.
    pub fn node_named(name: &str) -> Option<NodeId> {
        name.strip_prefix("node ")?.parse().ok().map(NodeId)
    }
}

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
    pub(crate) founding: founding::State,
    /// Notified when the addresses of the peers are those of a committed membership.
    pub(crate) addresses_committed: watch::Sender<()>,
    /// Permits for the [`WIDE_CLIENTS`].
    wide_clients: Semaphore,
    pub(super) clients: mpsc::Sender<ClientConnection>,
    client_places: Arc<Places>,
    node_client_places: Arc<Places>,
    /// For the connections of all TCP listeners, until their callers are known.
    stranger_places: Arc<Places>,
    pub(crate) links: Mutex<BTreeMap<NodeId, Arc<Link>>>,
    handshakes: AtomicUsize,
    /// Handshakes in progress, by source: a peer's address, or the [`network`] of anybody else.
    sources: Mutex<HashMap<IpAddr, usize>>,
    /// Limit how often failed handshakes and refused clients are logged.
    failures: LogLimit,
    refused_clients: LogLimit,
    /// The same for revoked certificates, which other refusals must not hide.
    revoked: LogLimit,
    /// Whether nodes that are not peers are reported: [`Transport::take_introductions`].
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

/// The QUIC transport of a node. Dropping it closes every connection.
#[derive(Debug)]
pub struct QuicTransport {
    shared: Arc<Shared>,
    /// A copy of the links in `shared`, to be read without a lock.
    links: BTreeMap<NodeId, Arc<Link>>,
    runtime: Handle,
    accepting: Vec<AbortHandle>,
}

/// Replaces the certificates of a [`QuicTransport`], from any thread. Does not keep the transport alive.
#[derive(Clone)]
pub struct Certificates(Weak<Shared>);

impl Certificates {
    /// Uses `tls` for all new connections, incoming and outgoing. Existing ones are kept.
    ///
    /// # Errors
    /// The certificate is not this node's, or not usable; then nothing has changed.
    pub fn replace(&self, tls: &TlsIdentity) -> Result<(), NetError> {
        let Some(shared) = self.0.upgrade() else { return Ok(()) };
        tls.expect_node(&shared.cluster, shared.node)?;
        let server = accepting(tls, &shared.limits, shared.forwarding, shared.congestion_control)?;
        let client = dialling(tls, &shared.limits, shared.congestion_control, ALPN_NODE)?;
        for endpoint in shared.endpoints.all() {
            endpoint.set_server_config(Some(server.clone()));
        }
        *shared.accepting.lock() = server;
        *shared.dialling.lock() = client;
        shared.tls.send_replace(tls.clone());
        Ok(())
    }
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Certificates")
    }
}

#[cfg(test)]
impl QuicTransport {
    /// Where a peer is dialled, in this order.
    pub(crate) fn looks_for(&self, peer: NodeId) -> Vec<String> {
        self.shared.dial(&self.links[&peer]).addresses
    }
}

impl QuicTransport {
    /// Opens the socket, begins to accept, and dials every peer with a higher id. Messages and link resets go to
    /// `inbound`, authenticated clients to `clients`. Must be called within a tokio runtime, which then runs all of it.
    ///
    /// # Errors
    /// [`NetError`]: the address is in use, the certificate is not this node's, a setting cannot work.
    pub fn bind(
        config: NetConfig,
        inbound: mpsc::Sender<Inbound>,
        clients: mpsc::Sender<ClientConnection>,
    ) -> Result<Self, NetError> {
        let NetConfig { node, cluster, listen, peers, tls, data_dir, incarnation, peer_check, limits, .. } = config;
        let NetConfig { listen_at_each, elsewhere, about, forwarding, congestion_control, tcp, tcp_at_once, .. } =
            config;
        limits.check().map_err(|(key, reason)| NetError::Setting { key, reason })?;
        if about.len() > MAX_ABOUT {
            return Err(NetError::Setting { key: "about", reason: "is longer than 448 bytes" });
        }
        tls.expect_node(&cluster, node)?;
        let runtime = Handle::try_current().map_err(|_| NetError::NoRuntime)?;
        let server = accepting(&tls, &limits, forwarding, congestion_control)?;
        let sockets = Sockets::bind(listen, &listen_at_each, tcp, &limits)?;
        let (endpoints, listeners) = Endpoints::of_node(sockets, &server, data_dir.as_deref(), &limits)?;
        let files = OpenFiles::of_process();
        let client_places = Places::with_files(limits.max_clients, files.native_clients, CLIENT_TIMEOUT);
        let shared = Arc::new(Shared {
            node,
            cluster,
            incarnation,
            peer_check,
            about,
            elsewhere,
            dialling: Mutex::new(dialling(&tls, &limits, congestion_control, ALPN_NODE)?),
            accepting: Mutex::new(server),
            tls: watch::Sender::new(tls),
            forwarding,
            congestion_control,
            tcp,
            tcp_at_once,
            founding: founding::State::default(),
            addresses_committed: watch::Sender::default(),
            wide_clients: Semaphore::new(WIDE_CLIENTS),
            sending: Semaphore::new(limits.max_snapshots),
            receiving: Semaphore::new(limits.max_snapshots),
            receiver: Mutex::new(None),
            // The handshake may take its time, and so may the caller's statement.
            stranger_places: Places::new(files.strangers, limits.handshake_timeout.saturating_mul(2)),
            node_client_places: Places::with_files(MAX_NODE_CLIENTS, files.strangers, CLIENT_TIMEOUT),
            limits,
            metrics: Arc::new(NetMetrics::with_client_places(client_places.clone())),
            client_places,
            endpoints,
            inbound,
            clients,
            links: Mutex::new(BTreeMap::new()),
            handshakes: AtomicUsize::new(0),
            sources: Mutex::default(),
            failures: LogLimit::new(1),
            refused_clients: LogLimit::new(1),
            revoked: LogLimit::new(20),
            introductions: AtomicBool::new(false),
            turned_away: Mutex::default(),
            lookups: Lookups::default(),
        });
        let accept_at = |endpoint: &Endpoint| runtime.spawn(accept(shared.clone(), endpoint.clone())).abort_handle();
        let mut accepting: Vec<_> = shared.endpoints.all().map(accept_at).collect();
        for listener in listeners {
            accepting.push(runtime.spawn(accept_tcp(shared.clone(), listener)).abort_handle());
        }
        let mut transport = QuicTransport { shared, links: BTreeMap::new(), runtime, accepting };
        transport.set_peers(&peers);
        Ok(transport)
    }

    /// Where this endpoint listens: the port that was chosen when the configured one was 0.
    ///
    /// # Errors
    /// The operating system does not say.
    pub fn local_addr(&self) -> Result<SocketAddr, NetError> {
        Ok(self.shared.endpoints.local_addr())
    }

    /// The counters.
    pub fn metrics(&self) -> Arc<NetMetrics> {
        self.shared.metrics.clone()
    }

    /// A handle to replace the certificates when they have been renewed.
    pub fn certificates(&self) -> Certificates {
        Certificates(Arc::downgrade(&self.shared))
    }

    /// A handle to exchange reports with the peers. Make one, and clone it: each report arrives at one handle only.
    pub fn reports(&self) -> Reports {
        Reports::new(&self.shared)
    }

    /// Closes all connections, telling the other ends, and waits until they know (a second at most). The port is free
    /// soon after the transport and its inbox have been dropped.
    pub async fn close(&mut self) {
        self.stop();
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.shared.endpoints.wait_idle()).await;
        self.shared.metrics.retire_all();
    }

    fn stop(&mut self) {
        self.accepting.iter().for_each(AbortHandle::abort);
        self.shared.links.lock().clear();
        for link in std::mem::take(&mut self.links).into_values() {
            link.stop(CloseCode::Shutdown, "shutting down");
        }
        self.shared.endpoints.close("shutting down");
    }
}

impl Drop for QuicTransport {
    fn drop(&mut self) {
        self.stop();
        self.shared.metrics.retire_all();
    }
}

impl Transport for QuicTransport {
    fn send(&mut self, group: GroupId, messages: &mut Vec<Envelope>) {
        let Shared { limits, metrics, .. } = &*self.shared;
        for envelope in messages.drain(..) {
            match self.links.get(&envelope.to) {
                Some(link) => link.post(group, &envelope, limits, metrics),
                None => bump(&metrics.dropped_unconnected, 1),
            }
        }
    }

    fn set_peers(&mut self, peers: &BTreeMap<NodeId, String>) {
        let own = self.shared.node;
        self.links.retain(|id, link| {
            let stays = peers.contains_key(id);
            if !stays {
                link.stop(CloseCode::Removed, "no longer a peer");
            }
            stays
        });
        for (&id, address) in peers.iter().filter(|&(&id, _)| id != own) {
            if let Some(link) = self.links.get(&id) {
                link.set_address(address);
                continue;
            }
            let link = Arc::new(Link::new(id, address.clone(), &self.shared.limits));
            self.links.insert(id, link.clone());
            // One of the two has to dial: the lower id does.
            if own < id {
                self.runtime.spawn(keep_dialling(self.shared.clone(), link));
            } else {
                self.runtime.spawn(keep_knocking(self.shared.clone(), link));
            }
        }
        self.shared.links.lock().clone_from(&self.links);
        self.shared.tls.send_modify(|_| {});
    }

    fn take_introductions(&mut self, taken: bool) {
        self.shared.introductions.store(taken, Ordering::Relaxed);
    }

    fn send_snapshot(&mut self, outgoing: OutgoingSnapshot) {
        match self.links.get(&outgoing.to) {
            Some(link) => drop(self.runtime.spawn(transfer::send(self.shared.clone(), link.clone(), outgoing))),
            None => (outgoing.done)(Err(SendError::Lost("not a peer".into()))),
        }
    }

    fn receive_snapshots(&mut self, receiver: Arc<dyn SnapshotReceiver>) {
        *self.shared.receiver.lock() = Some(receiver);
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

async fn accept_tcp(shared: Arc<Shared>, listener: TcpListener) {
    let (tunnels, strangers) = (shared.endpoints.tunnels.clone(), shared.stranger_places.clone());
    tcp::accept(listener, tunnels, strangers, |ip| shared.has_peer_at(ip)).await;
}

/// Accepts until the endpoint is closed.
async fn accept(shared: Arc<Shared>, endpoint: Endpoint) {
    while let Some(incoming) = endpoint.accept().await {
        let is_busy = shared.handshakes.load(Ordering::Relaxed) >= shared.limits.retry_above;
        // TCP's own handshake has proved the address.
        let is_proven = incoming.remote_address_validated() || tcp::is_tunnel(incoming.remote_address());
        if is_busy && !is_proven {
            // Under load, a dialler must first prove that it receives at the address it claims. `retry` may fail for one that has done a retry before; that is no error.
            let _ = incoming.retry();
        } else if let Some(handshake) = Handshake::begin(&shared, incoming.remote_address().ip()) {
            tokio::spawn(serve(shared.clone(), incoming, handshake));
        } else {
            shared.metrics.reject(Reject::Busy);
            incoming.refuse();
        }
    }
    // `QuicTransport::stop` aborts this task before it closes the endpoint. If that happened on another thread just now,
    // the task ends here. Otherwise the socket has failed.
    tokio::task::yield_now().await;
    tracing::error!("the UDP socket has failed: this node hears nobody any more");
    let _ = shared.inbound.send(Inbound::SocketLost).await;
}

/// Counts a handshake as in progress until it is dropped.
struct Handshake {
    shared: Arc<Shared>,
    source: IpAddr,
}

impl Handshake {
    /// `None` if [`Limits::max_handshakes`] are in progress, or a quarter of that from the same network: a host that begins handshakes and never goes on must not keep out all
    /// others. The address of a peer is exempt from the total, and has a quarter for itself.
    fn begin(shared: &Arc<Shared>, source: IpAddr) -> Option<Self> {
        let is_peer = shared.has_peer_at(source);
        if !is_peer && shared.handshakes.load(Ordering::Relaxed) >= shared.limits.max_handshakes {
            return None;
        }
        let source = if is_peer { source.to_canonical() } else { network(source) };
        let mut sources = shared.sources.lock();
        let own = sources.entry(source).or_default();
        if *own >= (shared.limits.max_handshakes / 4).max(1) {
            return None;
        }
        *own += 1;
        shared.handshakes.fetch_add(1, Ordering::Relaxed);
        Some(Handshake { shared: shared.clone(), source })
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        self.shared.handshakes.fetch_sub(1, Ordering::Relaxed);
        let mut sources = self.shared.sources.lock();
        if let Some(own) = sources.get_mut(&self.source) {
            *own -= 1;
            if *own == 0 {
                sources.remove(&self.source);
            }
        }
    }
}

async fn serve(shared: Arc<Shared>, incoming: Incoming, handshake: Handshake) {
    let address = incoming.remote_address();
    let tunnel = shared.endpoints.tunnels.claim(address);
    let connection = match tokio::time::timeout(shared.limits.handshake_timeout, shake_hands(&shared, incoming)).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(ConnectionError::LocallyClosed)) => return,
        Ok(Err(error)) => {
            let reason = handshake_reject(&error);
            if has_given_up(&error) {
                tracing::debug!(%address, "the caller has given up its handshake");
            } else if let Some(untold) = shared.failures.admit() {
                tracing::warn!(%address, ?reason, error = explain(&error), untold, "handshake failed");
            }
            return shared.metrics.reject(reason);
        }
        Err(_) => {
            if let Some(untold) = shared.failures.admit() {
                tracing::warn!(%address, untold, "handshake timed out");
            }
            return shared.metrics.reject(Reject::Handshake);
        }
    };
    let caller = identify(&shared, &connection).await;
    drop(handshake);
    let Caller { name, stated_address, shown } = match caller {
        Ok(Some(caller)) => caller,
        Ok(None) => return,
        Err((reason, code, detail)) => return shared.reject_client(&connection, reason, code, &detail),
    };
    if let Some(tunnel) = &tunnel {
        tunnel.caller_is_known();
    }
    let mut heard = None;
    if let PeerIdentity::Node(id) = name.identity {
        let has_same_name = name.cluster == shared.cluster;
        if is_inquiry(&protocol(&connection)) {
            return inquiry::answer(&shared, &connection, id, has_same_name).await;
        }
        // Before `admit`, which takes note of the caller's address.
        if has_same_name {
            let Ok(judged) = founding::hear(&shared, &connection, id).await else { return };
            heard = judged;
        }
    }
    match admit(&shared, &connection, name.clone()) {
        Ok(Admitted::Peer(link)) => {
            shared.limits.widen_for_peer(&connection);
            session::run(&shared, &link, connection, heard, Some(shown)).await;
        }
        Ok(Admitted::Stranger(id)) => introduce(&shared, &connection, id, stated_address).await,
        Ok(Admitted::Client(name)) => serve_client(&shared, connection, name, heard, &shown, stated_address).await,
        Err((reason, code, detail)) => match name {
            CertifiedName { cluster, identity: PeerIdentity::Node(id) } => {
                shared.reject_node(&connection, (&cluster, id), reason, code, &detail);
            }
            _ => shared.reject_client(&connection, reason, code, &detail),
        },
    }
}

/// How a refusal is counted, its code, and its explanation.
type Rejection = (Reject, CloseCode, String);

/// Who has dialled.
struct Caller {
    name: CertifiedName,
    /// Where certificates name hosts.
    stated_address: Option<String>,
    shown: Shown,
}

/// `None` if the connection has been dealt with.
async fn identify(shared: &Shared, connection: &Connection) -> Result<Option<Caller>, Rejection> {
    let unnamed = |why| (Reject::Unnamed, CloseCode::Unnamed, why);
    let tls = shared.tls.borrow().clone();
    let Some(hosts) = tls.hosts() else {
        let shown = Shown::one(statement::chain(connection));
        if tls.revokes(&shown) {
            shared.cut_off_revoked(connection);
            return Ok(None);
        }
        return Ok(Some(Caller { name: certified_name(connection).map_err(unnamed)?, stated_address: None, shown }));
    };
    let identified = identify_by_host(shared, &tls, hosts, connection);
    let late =
        |_| Err((Reject::Busy, CloseCode::CannotTell, "no statement, or no address of its host, in time".into()));
    tokio::time::timeout(shared.limits.handshake_timeout, identified).await.unwrap_or_else(late)
}

/// Believes the caller's statement if it passes the [rules](crate::tls::hosts).
async fn identify_by_host(
    shared: &Shared,
    tls: &TlsIdentity,
    hosts: &Hosts,
    connection: &Connection,
) -> Result<Option<Caller>, Rejection> {
    statement::prove_client_use(tls, connection).await;
    let Some((caller, shown)) = statement::receive(connection).await else {
        return Err((Reject::Malformed, CloseCode::Malformed, "it does not say which node it is".to_owned()));
    };
    let refuse = |reason, code, detail: &str| {
        shared.reject_node(connection, (&caller.cluster, caller.node), reason, code, detail);
        Ok(None)
    };
    // A node that inquires gets no rights under the id that it states, which may be another host's by now.
    let inquires = is_inquiry(&protocol(connection));
    // This node is a member too, so nobody else may forward under its id.
    let own = (caller.node == shared.node).then(|| hosts.holder.address.clone());
    let known =
        own.or_else(|| shared.address_of(caller.node)).filter(|_| caller.cluster == shared.cluster && !inquires);
    let address = known.unwrap_or_else(|| caller.address.clone());
    if let Err(why) = statement::check_caller(tls, &shared.lookups, connection, &shown, &address).await {
        return refuse(Reject::Unnamed, CloseCode::Unnamed, &format!("the caller cannot be {address}: {why}"));
    }
    if inquires {
        return Ok(Some(Caller {
            name: CertifiedName::node(&caller.cluster, caller.node),
            stated_address: None,
            shown,
        }));
    }
    let Some(to) = caller.to else {
        statement::send(connection, &hosts.statement(None)).await;
        connection.closed().await;
        return Ok(None);
    };
    match statement::check_addressee(hosts, &caller, to) {
        Err(Misdirected::Cluster(why)) => return refuse(Reject::WrongCluster, CloseCode::WrongCluster, &why),
        Err(Misdirected::Node(why)) => return refuse(Reject::WrongNode, CloseCode::WrongNode, &why),
        Ok(()) => {}
    }
    // It may have become a peer while its host was looked up.
    if shared.address_of(caller.node).is_some_and(|now| now != address) {
        return refuse(Reject::Busy, CloseCode::CannotTell, "its address has changed just now");
    }
    let Statement { cluster, node, .. } = caller;
    Ok(Some(Caller { name: CertifiedName::node(cluster, node), stated_address: Some(address), shown }))
}

async fn shake_hands(shared: &Shared, incoming: Incoming) -> Result<Connection, ConnectionError> {
    let Some(payload) = mtu::told(&incoming.orig_dst_cid()) else { return incoming.await };
    let mut config = shared.accepting.lock().clone();
    config.transport_config(Arc::new(shared.limits.transport_to_client(payload, shared.congestion_control)));
    incoming.accept_with(Arc::new(config))?.await
}

/// Whether the caller has dropped its attempt, as it does when its timeout ends or another attempt has succeeded.
fn has_given_up(error: &ConnectionError) -> bool {
    match error {
        // The form that an application's close has before the handshake is done (RFC 9000, section 10.2.3).
        ConnectionError::ConnectionClosed(close) => close.error_code == TransportErrorCode::APPLICATION_ERROR,
        ConnectionError::ApplicationClosed(_) => true,
        _ => false,
    }
}

fn handshake_reject(error: &ConnectionError) -> Reject {
    // TLS alert 116, certificate_required (RFC 8446, section 6.2).
    const CERTIFICATE_REQUIRED: u8 = 116;
    match error {
        ConnectionError::TransportError(error) if error.code == TransportErrorCode::crypto(CERTIFICATE_REQUIRED) => {
            Reject::NoCertificate
        }
        _ => Reject::Handshake,
    }
}

enum Admitted {
    Peer(Arc<Link>),
    /// A node of the cluster that is no peer, and may become one.
    Stranger(NodeId),
    Client(String),
}

/// The ALPN protocol on which the two ends have agreed.
pub(crate) fn protocol(connection: &Connection) -> Vec<u8> {
    let data = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    data.and_then(|data| data.protocol).unwrap_or_default()
}

/// Decides who may use the connection, by the caller's `name` and the protocol, before any message is read.
fn admit(shared: &Shared, connection: &Connection, name: CertifiedName) -> Result<Admitted, Rejection> {
    let alpn = protocol(connection);
    if name.cluster != shared.cluster {
        let detail = format!("this is not your cluster, {name}: it is `{}`", shared.cluster);
        return Err((Reject::WrongCluster, CloseCode::WrongCluster, detail));
    }
    match (alpn.as_slice(), name.identity) {
        (alpn, PeerIdentity::Node(id)) if is_between_peers(alpn) => match shared.links.lock().get(&id) {
            Some(link) if id < shared.node => {
                link.see_at(origin(connection));
                Ok(Admitted::Peer(link.clone()))
            }
            Some(link) => {
                link.see_at(origin(connection));
                link.knock(connection);
                Err((Reject::WrongNode, CloseCode::WrongDirection, format!("node {id} must be dialled, not dial")))
            }
            None if shared.introductions.load(Ordering::Relaxed) => Ok(Admitted::Stranger(id)),
            None => Err((Reject::WrongNode, CloseCode::WrongNode, format!("node {id} is not a peer"))),
        },
        (ALPN_CLIENT, PeerIdentity::Client { name }) => Ok(Admitted::Client(name)),
        (alpn, PeerIdentity::Node(id)) if is_forwarding(alpn) => Ok(Admitted::Client(format!("node {id}"))),
        (_, identity) => Err((Reject::WrongRole, CloseCode::WrongRole, format!("not a protocol for {identity}"))),
    }
}

/// Reports a node that is not a peer yet, and closes the connection without refusing the node. Its certificate proves its id, and the handshake that it can be reached at its
/// source address, where it also listens. The receiver of the event decides whether it becomes a peer.
async fn introduce(shared: &Shared, connection: &Connection, peer: NodeId, stated_address: Option<String>) {
    let address = origin(connection);
    tracing::info!(%peer, %address, "a node of the cluster introduces itself");
    let address = stated_address.unwrap_or_else(|| address.to_string());
    let _ = shared.inbound.send(Inbound::Introduced { peer, address }).await;
    // A node with a lower id dials again in a moment; one with a higher id waits to be dialled.
    let code = if peer < shared.node { CloseCode::CannotTell } else { CloseCode::WrongDirection };
    code.close(connection, "not known here until now");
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

/// Hands a client over to the service, and keeps its counters until the connection ends. `heard` is from a
/// node that forwards.
async fn serve_client(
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

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::tls::pki::{CertificateAuthority, DEFAULT_VALIDITY};

    fn transport() -> QuicTransport {
        let ca = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
        let own = ca.issue_node("test", NodeId(1), DEFAULT_VALIDITY).unwrap();
        let own = TlsIdentity::from_pem(&ca.credentials().cert_pem, &own.cert_pem, &own.key_pem).unwrap();
        let config = NetConfig::new(NodeId(1), "test", SocketAddr::from(([127, 0, 0, 1], 0)), own);
        QuicTransport::bind(config, mpsc::channel(1).0, mpsc::channel(1).0).unwrap()
    }

    #[test]
    fn a_caller_that_refuses_our_certificate_has_not_just_given_up() {
        let closed = |error_code| {
            ConnectionError::ConnectionClosed(quinn::ConnectionClose {
                error_code,
                frame_type: None,
                reason: Bytes::new(),
            })
        };
        assert!(has_given_up(&closed(TransportErrorCode::APPLICATION_ERROR)));
        assert!(!has_given_up(&closed(TransportErrorCode::crypto(48))));
    }

    #[tokio::test]
    async fn whoever_begins_handshakes_and_says_no_more_keeps_out_only_himself() {
        let transport = transport();
        let begin = |source: &str| Handshake::begin(&transport.shared, source.parse().unwrap());
        let places = transport.shared.limits.max_handshakes / 4;
        let mut silent: Vec<_> = (0..places).map(|n| begin(&format!("2001:db8::{n:x}")).expect("a place")).collect();
        assert!(begin("2001:db8::ffff").is_none(), "it is the same host, for all that is known");
        assert!(begin("192.0.2.1").is_some() && begin("2001:db8:0:1::1").is_some());
        silent.pop();
        assert!(begin("2001:db8::ffff").is_some(), "one has ended");
        drop(silent);
        assert!(transport.shared.sources.lock().is_empty(), "nothing is kept of those who are gone");
    }

    #[tokio::test]
    async fn a_peer_is_heard_however_many_strangers_begin_handshakes() {
        let mut transport = transport();
        transport.set_peers(&[(NodeId(2), "[2001:db8::77]:7401".into()), (NodeId(3), "192.0.2.3:7401".into())].into());
        let begin = |source: String| Handshake::begin(&transport.shared, source.parse().unwrap());
        let silent: Vec<_> = (0..5).flat_map(|network| (0..100).map(move |n| (network, n))).collect();
        let silent: Vec<_> = silent.iter().filter_map(|(net, n)| begin(format!("2001:db8:0:{net}::{n:x}"))).collect();
        assert_eq!(silent.len(), transport.shared.limits.max_handshakes);
        assert!(begin("198.51.100.1".into()).is_none(), "no stranger comes in any more");
        let peers = ["2001:db8::77", "192.0.2.3", "::ffff:192.0.2.3"].map(|peer| begin(peer.into()));
        assert!(peers.iter().all(Option::is_some));
    }

    /// The task that accepts connections may be running on another thread when the transport is stopped. It then found the
    /// endpoint closed before its abort took effect, and reported that the socket had failed.
    #[tokio::test]
    async fn a_transport_that_is_stopped_has_not_lost_its_socket() {
        let mut transport = transport();
        let shared = transport.shared.clone();
        let (give, given) = oneshot::channel::<QuicTransport>();
        let accepting = tokio::spawn(async move {
            // Aborts this task, which goes on until it has to wait for something.
            given.await.unwrap().stop();
            let endpoint = shared.endpoints.all().next().unwrap().clone();
            accept(shared, endpoint).await;
        });
        for task in std::mem::replace(&mut transport.accepting, vec![accepting.abort_handle()]) {
            task.abort();
        }
        give.send(transport).unwrap();
        assert!(accepting.await.unwrap_err().is_cancelled());
    }
}
