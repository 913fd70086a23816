//! The handshake with one address: over UDP, and if that brings no answer, over TCP beside it.

use std::net::SocketAddr;
use std::time::Duration;

use quinn::{ClientConfig, Connection, ConnectionError, Endpoint};
use raft_core::NodeId;

use crate::quic::endpoints::Endpoints;
use crate::quic::error::DialError;
use crate::quic::tcp::TunnelGuard;
use crate::text::excerpt;

/// Time without an answer over UDP after which TCP is tried beside it.
const TCP_AFTER: Duration = Duration::from_secs(1);
/// The least time for which a dial tries only UDP, however many have failed before it.
const UDP_ALONE: Duration = Duration::from_millis(250);
/// Time by which the last handshake over UDP begins before the one over TCP.
const UDP_LEAD: Duration = Duration::from_millis(100);

/// When a dial tries TCP.
#[derive(Clone, Copy)]
pub(crate) enum Fallback {
    /// Beside UDP, if that has brought no answer for so long.
    After(Duration),
    /// In place of UDP.
    AtOnce,
}

impl Fallback {
    /// Leaves most of the dial's `timeout` for TCP.
    pub(crate) fn new(at_once: bool, timeout: Duration) -> Self {
        if at_once { Fallback::AtOnce } else { Fallback::After(TCP_AFTER.min(timeout / 3)) }
    }

    /// For a dial that follows others, which have had no answer for the time `silent`.
    pub(crate) fn after_silence(self, silent: Duration) -> Self {
        match self {
            Fallback::After(delay) => Fallback::After(delay.saturating_sub(silent).max(UDP_ALONE.min(delay))),
            Fallback::AtOnce => self,
        }
    }
}

/// An attempt to reach `node` at `address`. Only the holder of a certificate for `name` can complete the handshake.
pub(crate) struct Attempt<'a> {
    pub(crate) endpoints: &'a Endpoints,
    pub(crate) config: &'a ClientConfig,
    pub(crate) node: NodeId,
    pub(crate) name: &'a str,
    pub(crate) address: SocketAddr,
}

impl Attempt<'_> {
    /// Returns the first answer, even if that is a refusal. The caller sets the timeout.
    pub(crate) async fn connect(&self, fallback: Fallback) -> Result<Connection, DialError> {
        let Fallback::After(delay) = fallback else {
            let failed = |source| DialError::Tcp { node: self.node, address: self.address, source };
            return self.over_tcp(self.endpoints.open_tunnel(self.address).await.map_err(failed)?).await;
        };
        tokio::select! {
            biased;
            answer = self.over_udp() => answer,
            answer = self.fall_back(delay) => answer,
        }
    }

    /// Tries TCP after `delay`. Never returns if the node takes no TCP connection.
    async fn fall_back(&self, delay: Duration) -> Result<Connection, DialError> {
        tokio::time::sleep(delay).await;
        let tunnel = match self.endpoints.open_tunnel(self.address).await {
            Ok(tunnel) => tunnel,
            Err(error) => {
                tracing::debug!(address = %self.address, %error, "no answer over UDP, and no connection over TCP");
                return std::future::pending().await;
            }
        };
        // The node or the network may have come back just now, and the first handshake repeats its packets only seldom
        // by this time. Without a new one, the link would stay on TCP although UDP passes.
        let over_tcp = async {
            tokio::time::sleep(UDP_LEAD).await;
            self.over_tcp(tunnel).await
        };
        tokio::select! {
            biased;
            answer = self.over_udp() => answer,
            answer = over_tcp => answer,
        }
    }

    async fn over_udp(&self) -> Result<Connection, DialError> {
        self.handshake(self.endpoints.towards(self.address), self.address).await
    }

    async fn over_tcp(&self, tunnel: TunnelGuard) -> Result<Connection, DialError> {
        let connection = self.handshake(&self.endpoints.tcp, tunnel.address).await?;
        tunnel.keep();
        Ok(connection)
    }

    /// `remote` is the node's address as `endpoint` knows it.
    async fn handshake(&self, endpoint: &Endpoint, remote: SocketAddr) -> Result<Connection, DialError> {
        let Attempt { node, address, .. } = *self;
        let connecting = endpoint.connect_with(self.config.clone(), remote, self.name);
        let connecting = connecting.map_err(|source| DialError::Connect { node, address, source })?;
        connecting.await.map_err(|source| DialError::Handshake { node, address, source: printable(source) })
    }
}

/// The error with an [`excerpt`] of the reason that the other end has given: programs print an error's source, too.
fn printable(mut error: ConnectionError) -> ConnectionError {
    match &mut error {
        ConnectionError::ConnectionClosed(close) => close.reason = excerpt(&close.reason).into(),
        ConnectionError::ApplicationClosed(close) => close.reason = excerpt(&close.reason).into(),
        ConnectionError::TransportError(own) => own.reason = excerpt(own.reason.as_bytes()),
        _ => {}
    }
    error
}
