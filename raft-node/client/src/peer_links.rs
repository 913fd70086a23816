//! A running node's links to its peers, each on a stream of the connection that carries Raft's messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::NodeId;
use raft_net::{NoStream, Reports};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout, timeout_at};

use crate::link::Link;

pub(crate) struct PeerLinks {
    transport: Reports,
    /// The transport's. A connection keeps the node's port in use, so only tasks that end with the node may hold one.
    runtime: Handle,
    /// How long a peer may be silent when it owes an answer.
    silence: Duration,
    slots: Mutex<BTreeMap<NodeId, Arc<PeerSlot>>>,
}

#[derive(Default)]
struct PeerSlot {
    /// The link, once there was one; it may be closed.
    link: Mutex<Option<Arc<Link>>>,
    /// Locked by the request that opens a stream, so that a peer has only one.
    opening: tokio::sync::Mutex<()>,
}

impl PeerSlot {
    fn open_link(&self) -> Option<Arc<Link>> {
        self.link.lock().clone().filter(|link| !link.is_closed())
    }
}

impl PeerLinks {
    /// To be called within the runtime of the transport.
    pub(crate) fn new(transport: Reports, silence: Duration) -> Arc<Self> {
        Arc::new(PeerLinks { transport, runtime: Handle::current(), silence, slots: Mutex::default() })
    }

    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.transport.for_requests(peer).is_some()
    }

    /// The link to `peer`, made by `end` if need be. `None` if the peer is not connected.
    pub(crate) async fn link(self: &Arc<Self>, peer: NodeId, end: Instant) -> Result<Option<Arc<Link>>, NoStream> {
        let known = self.slots.lock().get(&peer).and_then(|slot| slot.open_link());
        if known.is_some() || !self.is_connected(peer) {
            return Ok(known);
        }
        let this = self.clone();
        let opening = self.runtime.spawn(async move { timeout(this.silence, this.open(peer)).await });
        let why = match timeout_at(end, opening).await {
            Ok(Ok(Ok(opened))) => return opened,
            Ok(Err(_)) => "this node has stopped",
            Ok(Ok(Err(_))) | Err(_) => "it is connected, but does not answer",
        };
        Err(NoStream::Lost(why.to_owned()))
    }

    async fn open(&self, peer: NodeId) -> Result<Option<Arc<Link>>, NoStream> {
        let slot = self.slot(peer);
        let _opening = slot.opening.lock().await;
        // Another request may have made a link while this one waited for the lock.
        if let Some(link) = slot.open_link() {
            return Ok(Some(link));
        }
        let Some(connection) = self.transport.for_requests(peer) else { return Ok(None) };
        let link = Link::of_peer(peer, connection.open().await?, self.silence);
        *slot.link.lock() = Some(link.clone());
        Ok(Some(link))
    }

    /// Also forgets the slots that are not in use, such as those of former members.
    fn slot(&self, peer: NodeId) -> Arc<PeerSlot> {
        let mut slots = self.slots.lock();
        slots.retain(|_, slot| Arc::strong_count(slot) > 1 || slot.open_link().is_some());
        slots.entry(peer).or_default().clone()
    }
}
