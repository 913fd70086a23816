//! Requests from one node to another, with the node's own certificate.
//!
//! `Dialler` is the one place that knows how a node calls another: with which settings, certificate and cluster UUID.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::{GroupId, NodeId};
use raft_net::founding::Stated;
use raft_net::{ClientEndpoint, NetSettings, NoStream, Reports, TlsIdentity};
use raft_node_api::protocol::{Request, Response};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::client::Inner;
use crate::failure::Failure;
use crate::link::Link;
use crate::nodes::Nodes;
use crate::peer_links::PeerLinks;
pub use crate::probe::Probed;
use crate::probe::probe;
use crate::span::Span;
use crate::{Client, Error};

/// How long a node may be silent. A failover does not wait for this, because the caller hears of the election.
const SILENCE: Duration = Duration::from_secs(2);

/// How a node calls other nodes: its network settings, its certificate and its founding id. Makes every [`Forwarder`].
#[derive(Clone, Debug)]
pub struct Dialler {
    settings: NetSettings,
    tls: watch::Receiver<TlsIdentity>,
    founding: watch::Receiver<Stated>,
}

impl Dialler {
    /// For a node that does not run, and has the certificate `tls`. It states no founding id.
    pub fn new(settings: NetSettings, tls: TlsIdentity) -> Self {
        Dialler { settings, tls: watch::channel(tls).1, founding: watch::channel(Stated::Nothing).1 }
    }

    /// For the running node whose transport has given these `reports`. It follows the transport's certificate and
    /// founding id.
    pub fn of_transport(reports: &Reports) -> Self {
        Dialler { settings: reports.settings().clone(), tls: reports.tls(), founding: reports.foundings().own() }
    }

    /// The same, but it always states `founding`. Nodes that are bound to another id refuse it, and no node refuses
    /// [`Stated::Nothing`].
    #[must_use]
    pub fn stating(&self, founding: Stated) -> Self {
        Dialler { founding: watch::channel(founding).1, ..self.clone() }
    }

    /// A forwarder with a socket of its own, which knows no node yet. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Config`]: there is no socket to be had.
    pub fn forwarder(&self) -> Result<Forwarder, Error> {
        self.make(None)
    }

    /// Like [`forwarder`](Self::forwarder), but it dials only nodes that the transport with these `reports` has no connection
    /// to. A node makes one, within the transport's runtime, and clones it.
    ///
    /// # Errors
    /// As for `forwarder`.
    pub fn forwarder_over(&self, reports: Reports) -> Result<Forwarder, Error> {
        self.make(Some(PeerLinks::new(reports, SILENCE)))
    }

    /// Asks the `node` at `address` for its status, on a connection of its own. Waits for `limit` at most for each of
    /// the name's resolution, that connection and the answer. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Config`]: there is no socket to be had.
    pub async fn probe(&self, node: NodeId, address: &str, limit: Duration) -> Result<Probed, Error> {
        let (tls, founding) = (self.tls.borrow().clone(), *self.founding.borrow());
        let mut settings = self.settings.clone();
        settings.limits.handshake_timeout = settings.limits.handshake_timeout.min(limit);
        let endpoint = ClientEndpoint::of_node(&tls, settings).map_err(|error| Error::Config(error.to_string()))?;
        Ok(probe(&endpoint.stating(founding), node, address, limit).await)
    }

    fn make(&self, peers: Option<Arc<PeerLinks>>) -> Result<Forwarder, Error> {
        let tls = self.tls.borrow().clone();
        let mut settings = self.settings.clone();
        // A request waits for this dial, so it ends sooner than the dial of a peer: by default after 2 s.
        let dial_timeout = settings.limits.handshake_timeout / 3 * 2;
        settings.limits.handshake_timeout = dial_timeout;
        settings.limits.keep_alive = settings.limits.keep_alive.max(settings.limits.idle_timeout / 3);
        let endpoint = ClientEndpoint::of_node(&tls, settings).map_err(|error| Error::Config(error.to_string()))?;
        let client = client_of(Nodes::of_node(endpoint, dial_timeout, SILENCE));
        let dialled = Dialled { client, tls, founding: Stated::Nothing };
        Ok(Forwarder(Arc::new(Shared { dialler: self.clone(), peers, dialled: Mutex::new(dialled) })))
    }
}

fn client_of(nodes: Nodes) -> Client {
    Client { inner: Arc::new(Inner::new(GroupId::FIRST, Arc::new(nodes), SILENCE, SILENCE, None, [])) }
}

/// The connections of a client, without its search for the leader: a node knows who leads. Clones share them.
#[derive(Clone)]
pub struct Forwarder(Arc<Shared>);

impl std::fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Forwarder")
    }
}

struct Shared {
    dialler: Dialler,
    peers: Option<Arc<PeerLinks>>,
    dialled: Mutex<Dialled>,
}

/// Connections that were all made with one certificate and one founding id.
struct Dialled {
    client: Client,
    tls: TlsIdentity,
    founding: Stated,
}

impl Forwarder {
    /// The dialled connections to use now. They are made anew when the certificate was renewed, and when the founding id has
    /// changed, because the present ones may lead to nodes of another founding.
    fn current(&self) -> Client {
        let Shared { dialler, dialled, .. } = &*self.0;
        let mut dialled = dialled.lock();
        let (tls, founding) = (dialler.tls.borrow(), *dialler.founding.borrow());
        if founding.id() != dialled.founding.id() || !tls.is_copy_of(&dialled.tls) {
            let nodes = &dialled.client.inner.nodes;
            // Does not fail: the transport has accepted the certificate.
            let endpoint = nodes.endpoint().renewed(&tls).unwrap_or_else(|_| nodes.endpoint());
            dialled.client = client_of(nodes.through(endpoint.stating(founding)));
            dialled.tls = tls.clone();
            dialled.founding = founding;
        }
        dialled.client.clone()
    }

    /// Says where a node is dialled. A connection to another address is closed, but made again while the node answers only there.
    pub fn locate(&self, node: NodeId, address: String) {
        let nodes = &self.0.dialled.lock().client.inner.nodes;
        nodes.relocate(node, address);
        nodes.doubt(node);
    }

    /// Says where a node is dialled first, whatever address other nodes give for it.
    pub fn prefer(&self, node: NodeId, address: String) {
        self.0.dialled.lock().client.inner.nodes.configure(node, address);
    }

    /// Notes an address of a node that another node has given.
    pub(crate) fn learn(&self, node: NodeId, address: String) {
        self.0.dialled.lock().client.inner.nodes.learn(node, address);
    }

    /// Whether a request to `node` needs no dial.
    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.0.peers.as_ref().is_some_and(|peers| peers.is_connected(node))
            || self.current().inner.nodes.is_linked(node)
    }

    /// Sends a request to `node` once, and waits for the response until `end`.
    ///
    /// # Errors
    /// There is no response. The [`Failure`] says whether the request may have arrived.
    pub async fn ask(&self, node: NodeId, request: &Request, end: Instant) -> Result<Response, Failure> {
        let link = self.link(node, request.group(), end).await?;
        link.ask(request, Span { start: Instant::now(), end }, end).await
    }

    /// A link with room for a request to `group`, by `end`: on the peers' connection if there is one, and otherwise a dialled one.
    pub(crate) async fn link(&self, node: NodeId, group: GroupId, end: Instant) -> Result<Arc<Link>, Failure> {
        let link = match &self.0.peers {
            Some(peers) => peers.link(node, end).await,
            None => Ok(None),
        };
        let link = match link {
            Ok(Some(link)) => link,
            Ok(None) => {
                let client = self.current();
                let lacks_protocol = || client.inner.nodes.lacks_protocol(node);
                let link = client.link(node, end).await;
                link.map_err(|failure| if lacks_protocol() { Failure::Unsupported(node) } else { failure })?
            }
            Err(NoStream::Lost(why)) => return Err(Failure::NotSent(node, why)),
            Err(_) => return Err(Failure::Unsupported(node)),
        };
        link.room_by(group, end).await.map(|()| link)
    }

    /// A client over the dialled connections, for requests to one particular node. It gives that node so long to answer.
    pub fn client(&self, timeout: Duration) -> Client {
        self.current().with_timeout(timeout)
    }

    /// The port from which nodes are dialled.
    pub fn port(&self) -> Option<u16> {
        self.current().port()
    }

    /// Closes the dialled connections.
    pub async fn close(&self) {
        self.current().close().await;
    }
}
