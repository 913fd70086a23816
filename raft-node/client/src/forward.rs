//! Requests from one node to another, with the node's own certificate.

use std::sync::Arc;
use std::time::Duration;

use raft_core::{GroupId, NodeId};
use raft_net::founding::Stated;
use raft_net::{CongestionControl, TlsIdentity};
use raft_node_api::protocol::{Request, Response};
use tokio::time::Instant;

use crate::nodes::Nodes;
use crate::search::Attempt;
use crate::{Client, Error, Inner};

/// How long connecting may take, and how long a node may be silent. A failover does not wait for this, because the
/// caller hears of the election.
const PATIENCE: Duration = Duration::from_secs(2);

/// The connections of a client, without its search for the leader: a node knows who leads. Clones share them.
#[derive(Clone)]
pub struct Forwarder {
    client: Client,
    algorithm: CongestionControl,
    founding: Stated,
}

/// Why a forwarded request has no response.
#[derive(Debug)]
pub enum NoResponse {
    /// The node takes no forwarded requests. Nothing was sent.
    Unsupported,
    /// Nothing was sent.
    NotSent(String),
    /// The request may have arrived.
    MaybeSent(String),
}

impl Forwarder {
    /// `tls` is a node's certificate. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Config`]: there is no socket to be had.
    pub fn new(tls: &TlsIdentity) -> Result<Self, Error> {
        Self::with_congestion_control(tls, CongestionControl::default())
    }

    /// Like [`new`](Self::new), with this congestion control for the requests.
    ///
    /// # Errors
    /// As for `new`.
    pub fn with_congestion_control(tls: &TlsIdentity, algorithm: CongestionControl) -> Result<Self, Error> {
        let mut nodes = Nodes::new([].into(), tls, PATIENCE, PATIENCE)?;
        nodes.set_congestion_control(algorithm);
        Ok(Self::of(nodes, algorithm, Stated::Nothing))
    }

    fn of(nodes: Nodes, algorithm: CongestionControl, founding: Stated) -> Self {
        let inner = Inner::new(GroupId::FIRST, Arc::new(nodes), PATIENCE, PATIENCE, None, []);
        Forwarder { client: Client { inner: Arc::new(inner) }, algorithm, founding }
    }

    /// A new forwarder with the same settings, and another certificate. It knows no node yet.
    ///
    /// # Errors
    /// As for [`new`](Self::new).
    pub fn renewed(&self, tls: &TlsIdentity) -> Result<Self, Error> {
        Ok(Self::with_congestion_control(tls, self.algorithm)?.stating(self.founding))
    }

    /// A new forwarder at the same port that states its node's `founding`, and so is refused by nodes of another. It knows
    /// no node yet.
    #[doc(hidden)]
    #[must_use]
    pub fn stating(&self, founding: Stated) -> Self {
        Self::of(self.client.inner.nodes.stating(founding), self.algorithm, founding)
    }

    /// What it states of its node's founding.
    #[doc(hidden)]
    pub fn founding(&self) -> Stated {
        self.founding
    }

    /// Says where a node is. A connection to another address is closed, but made again while the node answers only there.
    pub fn locate(&self, node: NodeId, address: String) {
        self.client.inner.nodes.relocate(node, address);
        self.client.inner.nodes.doubt(node);
    }

    /// Sends a request to `node` once, and waits for the response until `end`.
    ///
    /// # Errors
    /// [`NoResponse`] says whether the request may have arrived.
    pub async fn ask(&self, node: NodeId, request: &Request, end: Instant) -> Result<Response, NoResponse> {
        match self.client.attempt(node, request, end, end).await {
            Attempt::Response(response) => Ok(response),
            Attempt::NotSent(_) if self.client.inner.nodes.lacks_protocol(node) => Err(NoResponse::Unsupported),
            Attempt::NotSent(why) => Err(NoResponse::NotSent(why)),
            Attempt::MaybeSent(why) | Attempt::Unusable(why) => Err(NoResponse::MaybeSent(why)),
        }
    }

    /// A client over the same connections, for requests to one particular node. It gives that node so long to answer.
    #[doc(hidden)]
    pub fn client(&self, timeout: Duration) -> Client {
        self.client.with_timeout(timeout)
    }

    /// The port from which requests are sent.
    pub fn port(&self) -> Option<u16> {
        self.client.inner.nodes.endpoint().local_addr().ok().map(|address| address.port())
    }

    /// Closes the connections.
    pub async fn close(&self) {
        self.client.close().await;
    }
}
