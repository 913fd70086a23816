//! The handle of a node's endpoint: it binds the sockets, keeps a link for each peer, and closes all when it is dropped.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quinn::Endpoint;
use raft_core::{Envelope, GroupId, NodeId};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::AbortHandle;

use super::clients::{ClientConnection, MAX_NODE_CLIENTS, WIDE_CLIENTS};
use super::handshakes::{accept, accept_tcp};
use super::{Shared, accepting, dialling};
use crate::ports::{CLIENT_TIMEOUT, LogLimit, OpenFiles, Places};
use crate::quic::config::NetConfig;
use crate::quic::dial::{keep_dialling, keep_knocking};
use crate::quic::endpoints::{Endpoints, Sockets};
use crate::quic::error::NetError;
use crate::quic::link::Link;
use crate::quic::metrics::{NetMetrics, bump};
use crate::quic::reports::Reports;
use crate::quic::sender::Lookups;
use crate::quic::{founding, transfer};
use crate::tls::identity::{ALPN_NODE, TlsIdentity};
use crate::transport::{Inbound, Transport};
use crate::wire::close::CloseCode;
use crate::wire::codec::MAX_ABOUT;
use crate::wire::snapshot::{OutgoingSnapshot, SendError, SnapshotReceiver};

/// How long [`QuicTransport::close`] waits for peers to confirm.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The QUIC transport of a node. Dropping it closes every connection.
#[derive(Debug)]
pub struct QuicTransport {
    pub(super) shared: Arc<Shared>,
    /// A copy of the links in `shared`, to be read without a lock.
    links: BTreeMap<NodeId, Arc<Link>>,
    runtime: Handle,
    pub(super) accepting: Vec<AbortHandle>,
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
            founding: founding::FoundingState::default(),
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

    pub(super) fn stop(&mut self) {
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
