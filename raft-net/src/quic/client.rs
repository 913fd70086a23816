//! The client's end: dials nodes, with a client's certificate.

use std::net::SocketAddr;
use std::sync::Arc;

use quinn::{ClientConfig, Connection};
use raft_core::NodeId;
use tokio::runtime::Handle;

use crate::quic::config::{Limits, NetSettings};
use crate::quic::congestion::CongestionControl;
use crate::quic::dial::{self, ANY_NODE, Dial};
use crate::quic::endpoint::{certified_name, dialling};
use crate::quic::endpoints::Endpoints;
use crate::quic::error::{DialError, NetError};
use crate::quic::fallback::Fallback;
use crate::quic::{founding, mtu, statement};
use crate::tls::explain::explain;
use crate::tls::hosts::Statement;
use crate::tls::identity::{ALPN_CLIENT, ALPN_FORWARD, TlsIdentity};
use crate::tls::names::CertifiedName;
use crate::wire::founding::Stated;

/// Smallest flow control window of a stream with replies, in bytes.
const STREAM_WINDOW: usize = 1 << 20;

/// Dials nodes of one cluster as a client. Cheap to clone; one serves any number of connections.
#[derive(Clone, Debug)]
pub struct ClientEndpoint {
    endpoints: Endpoints,
    config: ClientConfig,
    tls: TlsIdentity,
    alpn: &'static [u8],
    limits: Limits,
    congestion_control: CongestionControl,
    founding: Stated,
    tcp_at_once: bool,
}

impl ClientEndpoint {
    /// Opens a socket on any free port. The cluster is the one that the certificate names. Must be called within a
    /// tokio runtime.
    ///
    /// # Errors
    /// The certificate or a setting is not usable, or no socket can be opened.
    pub fn new(tls: &TlsIdentity, limits: Limits) -> Result<Self, NetError> {
        Self::open(tls, limits, ALPN_CLIENT)
    }

    /// Like [`new`](Self::new), for a node that forwards requests with its own certificate. Only nodes that were
    /// [with forwarding](crate::NetConfig::forwarding) complete the handshake.
    ///
    /// # Errors
    /// As for `new`.
    pub fn forwarding(tls: &TlsIdentity, limits: Limits) -> Result<Self, NetError> {
        Self::open(tls, limits, ALPN_FORWARD)
    }

    /// Like [`forwarding`](Self::forwarding), with all of a node's settings.
    ///
    /// # Errors
    /// As for `new`.
    pub fn of_node(tls: &TlsIdentity, settings: NetSettings) -> Result<Self, NetError> {
        let NetSettings { limits, congestion_control, tcp_at_once, tcp: _ } = settings;
        Ok(ClientEndpoint { congestion_control, tcp_at_once, ..Self::forwarding(tls, limits)? })
    }

    fn open(tls: &TlsIdentity, limits: Limits, alpn: &'static [u8]) -> Result<Self, NetError> {
        limits.check().map_err(|(key, reason)| NetError::Setting { key, reason })?;
        Handle::try_current().map_err(|_| NetError::NoRuntime)?;
        // The stream carries only replies, and no heartbeat waits behind them. With a large window, it has to be
        // extended less often.
        let window = STREAM_WINDOW.max(limits.stream_receive_window as usize);
        let limits = limits.with_stream_window(window);
        let congestion_control = CongestionControl::default();
        let config = dialling(tls, &limits, congestion_control, alpn)?;
        let endpoints = Endpoints::of_client(tls.hosts().and_then(|hosts| hosts.holder.source), &limits)?;
        Ok(ClientEndpoint {
            endpoints,
            config,
            tls: tls.clone(),
            alpn,
            limits,
            congestion_control,
            founding: Stated::Nothing,
            tcp_at_once: false,
        })
    }

    /// Sets the congestion control for what is sent on new connections. For replies, the node's setting counts.
    #[must_use]
    pub fn with_congestion_control(self, congestion_control: CongestionControl) -> Self {
        ClientEndpoint { congestion_control, ..self }
    }

    /// Makes new connections over TCP at once. Otherwise TCP is tried beside UDP when a handshake gets no answer within a
    /// second, or within a third of [`Limits::handshake_timeout`] if that is less.
    #[must_use]
    pub fn over_tcp(self) -> Self {
        ClientEndpoint { tcp_at_once: true, ..self }
    }

    /// Sets what a node that forwards states of its founding on new connections.
    #[doc(hidden)]
    #[must_use]
    pub fn stating(self, founding: Stated) -> Self {
        ClientEndpoint { founding, ..self }
    }

    /// The same socket, with another certificate on new connections.
    ///
    /// # Errors
    /// The certificate is not usable.
    pub fn renewed(&self, tls: &TlsIdentity) -> Result<Self, NetError> {
        let config = dialling(tls, &self.limits, self.congestion_control, self.alpn)?;
        Ok(ClientEndpoint { config, tls: tls.clone(), ..self.clone() })
    }

    /// The address of the socket.
    ///
    /// # Errors
    /// The operating system does not say.
    pub fn local_addr(&self) -> Result<SocketAddr, NetError> {
        Ok(self.endpoints.local_addr())
    }

    /// Connects to `node` at `address` (`host:port`), at whichever of the host's addresses answers first.
    ///
    /// The other end has proved that it is that node of this cluster. Whether it accepts this client shows only when
    /// the connection is first used.
    ///
    /// # Errors
    /// [`DialError`]: no answer, or another node's, within [`Limits::handshake_timeout`]. Before that, looking up the
    /// host's name may take half a minute if name servers are silent. A caller that cannot wait for that long can do it
    /// separately, with [`resolve`](Self::resolve).
    pub async fn connect(&self, node: NodeId, address: &str) -> Result<Connection, DialError> {
        let found = self.resolve(address).await?;
        self.connect_to_any(node, address, found).await
    }

    /// The addresses of a host (`host:port`) that can be reached from here.
    ///
    /// # Errors
    /// [`DialError::Resolve`]: the name is not known, or no name server has said so within half a minute.
    pub async fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, DialError> {
        dial::resolve(&self.endpoints, address).await
    }

    /// Connects to `node` at one of the addresses that [`resolve`](Self::resolve) has `found` for `address`.
    ///
    /// # Errors
    /// [`DialError`], as for [`connect`](Self::connect), within [`Limits::handshake_timeout`].
    pub async fn connect_to_any(
        &self,
        node: NodeId,
        address: &str,
        found: Vec<SocketAddr>,
    ) -> Result<Connection, DialError> {
        let payload = found.iter().copied().map(mtu::of_route).fold(self.limits.max_udp_payload, u16::min);
        let mut config = self.config.clone();
        config.transport_config(Arc::new(self.limits.transport_of_client(payload, self.congestion_control)));
        config.initial_dst_cid_provider(Arc::new(move || mtu::tell(payload)));
        let dial = Dial {
            endpoints: self.endpoints.clone(),
            config,
            node,
            tls: self.tls.clone(),
            fallback: Fallback::new(self.tcp_at_once, self.limits.handshake_timeout),
            home: address.to_owned(),
            addresses: vec![address.to_owned()],
        };
        let connected = dial.race(found, self.limits.handshake_timeout).await;
        let connection = connected.unwrap_or_else(|| Err(DialError::NoAddress(address.to_owned())))?;
        founding::state(&connection, self.founding, self.limits.handshake_timeout).await;
        Ok(connection)
    }

    /// The name in the certificate of whoever is at `address`, if our authority has signed that certificate. Nothing is
    /// sent but the handshake.
    ///
    /// # Errors
    /// As for [`connect`](Self::connect). The node in the error means nothing.
    pub async fn name_at(&self, address: &str) -> Result<Option<CertifiedName>, DialError> {
        // Does not fail: this endpoint's own settings were made of the same certificate.
        let Ok(any_node) = self.tls.client_config_for_any_node() else { return Ok(None) };
        let endpoint = ClientEndpoint { config: ClientConfig::new(any_node), ..self.clone() };
        let connection = endpoint.connect(NodeId(1), address).await?;
        Ok(certified_name(&connection).ok())
    }

    /// Asks who is at `address`, between nodes whose certificates name hosts. This node's cluster does not matter.
    ///
    /// # Errors
    /// Why there is no answer, in words.
    pub async fn ask_statement(&self, address: &str) -> Result<Statement, String> {
        let connection = self.connect(ANY_NODE, address).await.map_err(|error| match error {
            DialError::Timeout { .. } => {
                "it does not answer (is it running, and is UDP or TCP let through?)".to_owned()
            }
            DialError::Handshake { source, .. } => explain(&source),
            DialError::Untrusted { reason, .. } => reason,
            error => error.to_string(),
        })?;
        let answer = tokio::time::timeout(self.limits.handshake_timeout, statement::receive(&connection)).await;
        answer
            .ok()
            .flatten()
            .map(|(statement, _)| statement)
            .ok_or_else(|| connection.close_reason().map_or("it says nothing".into(), |it| explain(&it)))
    }

    /// Closes all connections and waits until the other ends know.
    pub async fn close(&self) {
        self.endpoints.close("done");
        self.endpoints.wait_idle().await;
    }
}
