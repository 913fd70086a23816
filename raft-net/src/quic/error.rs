//! What can go wrong when the network is set up or a node is dialled.

use std::io;
use std::net::SocketAddr;

use raft_core::NodeId;

use crate::text::harmless;
use crate::tls::explain::explain;
use crate::tls::identity::TlsError;
use crate::tls::names::NameError;
use crate::tls::pki::PkiError;

/// Why an endpoint cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NetError {
    /// Another socket has the address.
    #[error("UDP {0} is in use: stop the other process or choose another port")]
    AddressInUse(SocketAddr),
    /// The address cannot be bound for another reason.
    #[error("cannot listen on UDP {address}: {source}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// The TCP port cannot be bound.
    #[error("cannot listen on TCP {address}, where QUIC is to travel if UDP does not pass: {source}")]
    BindTcp {
        /// The address.
        address: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// Certificates or keys are not usable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A setting cannot work.
    #[error("setting `{key}`: {reason}")]
    Setting {
        /// The field of [`Limits`](crate::Limits) or [`NetConfig`](crate::NetConfig).
        key: &'static str,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The keys in the data directory cannot be read or written.
    #[error("connection keys: {0}")]
    Keys(#[from] PkiError),
    /// The socket works, but the QUIC endpoint does not start.
    #[error("cannot start QUIC: {0}")]
    Endpoint(io::Error),
    /// Called from outside a tokio runtime.
    #[error("no tokio runtime: bind the endpoint from within one")]
    NoRuntime,
}

/// Why a dial failed. Trying again later may help, except after [`DialError::Name`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DialError {
    /// Host name resolution failed.
    #[error("cannot resolve {}: {source}", harmless(address))]
    Resolve {
        /// The address.
        address: String,
        /// Why.
        source: io::Error,
    },
    /// The host name resolves to nothing that this endpoint can reach.
    #[error("{} resolves to no usable address", harmless(.0))]
    NoAddress(String),
    /// The address or this endpoint is unusable.
    #[error("cannot dial node {node} at {address}: {source}")]
    Connect {
        /// The node that was dialled.
        node: NodeId,
        /// The address that was dialled.
        address: SocketAddr,
        /// Why.
        source: quinn::ConnectError,
    },
    /// The handshake failed: no answer, an answer from another node, or a refusal.
    #[error("node {node} at {address}: {}", explain(source))]
    Handshake {
        /// The node that was dialled.
        node: NodeId,
        /// The address that was dialled.
        address: SocketAddr,
        /// Why.
        source: quinn::ConnectionError,
    },
    /// The node has a certificate of the authority, but not one that a peer may have.
    #[error("node {node} at {address} is refused: {reason}")]
    Untrusted {
        /// The node that was dialled.
        node: NodeId,
        /// The address that was dialled.
        address: SocketAddr,
        /// Why.
        reason: String,
    },
    /// Only TCP was tried, and no connection was made.
    #[error("cannot reach node {node} at {address} over TCP: {source}")]
    Tcp {
        /// The node that was dialled.
        node: NodeId,
        /// The address that was dialled.
        address: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// No answer in time.
    #[error("node {node} at {address} does not answer (is it running, and is UDP or TCP let through?)")]
    Timeout {
        /// The node that was dialled.
        node: NodeId,
        /// The address that was dialled.
        address: SocketAddr,
    },
    /// The cluster's name cannot be part of a certificate.
    #[error(transparent)]
    Name(#[from] NameError),
}
