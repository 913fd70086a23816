//! The network of a test cluster: a UDP relay in front of each node, which can cut it off.
//!
//! A node's address is that of its relay, so it stays the same when the node restarts on another port.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use raft_core::NodeId;
use raft_node_client::Client;
use tokio::net::UdpSocket;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

const DATAGRAM_BYTES: usize = 1 << 16;

/// Dropping it ends the relays.
pub(super) struct Network {
    links: Arc<Mutex<Links>>,
    /// The relays have their own thread. On the test's, any long computation would cause an election.
    runtime: Handle,
    _running: oneshot::Sender<()>,
}

#[derive(Default)]
struct Links {
    /// Where the running nodes listen.
    listening: BTreeMap<NodeId, SocketAddr>,
    /// The node that each port belongs to.
    owners: HashMap<u16, NodeId>,
    isolated: BTreeSet<NodeId>,
    /// The pairs of nodes that cannot reach each other, each in both orders.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The clients that are cut off, by their ports. Each is kept, so that the system gives its port to nobody else.
    isolated_clients: HashMap<u16, Client>,
}

impl Links {
    /// Where `node` listens, if packets may pass between it and `other`.
    fn open(&self, node: NodeId, other: SocketAddr) -> Option<SocketAddr> {
        let is_cut_off = |peer: &NodeId| self.isolated.contains(peer) || self.cut.contains(&(node, *peer));
        let is_cut = self.isolated.contains(&node) || self.owners.get(&other.port()).is_some_and(is_cut_off);
        let is_isolated_client = self.isolated_clients.contains_key(&other.port());
        self.listening.get(&node).copied().filter(|_| !is_cut && !is_isolated_client)
    }
}

impl Network {
    pub(super) fn new() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let (handle, (running, dropped)) = (runtime.handle().clone(), oneshot::channel());
        std::thread::Builder::new().name("raft-relay".to_owned()).spawn(move || runtime.block_on(dropped))?;
        Ok(Network { links: Arc::default(), runtime: handle, _running: running })
    }

    /// Opens a relay for a node, and returns its address.
    pub(super) fn add(&self, node: NodeId) -> io::Result<SocketAddr> {
        let _inside = self.runtime.enter();
        let front = bind()?;
        let address = front.local_addr()?;
        self.runtime.spawn(relay(self.links.clone(), node, front));
        Ok(address)
    }

    /// Notes the sockets of a node that has started.
    pub(super) fn attach(&self, node: NodeId, listening: Option<SocketAddr>, forwarding: Option<u16>) {
        let mut links = self.links.lock();
        // The system may give the ports of its last run to others.
        links.owners.retain(|_, owner| *owner != node);
        let ports = [listening.map(|address| address.port()), forwarding];
        links.owners.extend(ports.into_iter().flatten().map(|port| (port, node)));
        links.listening.extend(listening.map(|address| (node, address)));
    }

    /// Forgets where a node listened.
    pub(super) fn detach(&self, node: NodeId) {
        self.links.lock().listening.remove(&node);
    }

    pub(super) fn set_isolated(&self, node: NodeId, is_isolated: bool) {
        let isolated = &mut self.links.lock().isolated;
        if is_isolated {
            isolated.insert(node);
        } else {
            isolated.remove(&node);
        }
    }

    pub(super) fn set_cut(&self, one: NodeId, other: NodeId, is_cut: bool) {
        let cut = &mut self.links.lock().cut;
        for pair in [(one, other), (other, one)] {
            if is_cut {
                cut.insert(pair);
            } else {
                cut.remove(&pair);
            }
        }
    }

    pub(super) fn isolate_client(&self, client: Client) {
        self.links.lock().isolated_clients.extend(client.port().map(|port| (port, client)));
    }

    pub(super) fn reconnect_client(&self, client: &Client) {
        if let Some(port) = client.port() {
            self.links.lock().isolated_clients.remove(&port);
        }
    }

    pub(super) fn is_isolated(&self, node: NodeId) -> bool {
        self.links.lock().isolated.contains(&node)
    }
}

fn bind() -> io::Result<Arc<UdpSocket>> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket).map(Arc::new)
}

/// Passes packets on to `node`, from one socket for each sender. A packet that cannot be sent is lost, as in any network.
async fn relay(links: Arc<Mutex<Links>>, node: NodeId, front: Arc<UdpSocket>) {
    let (mut backs, mut packet) = (HashMap::new(), vec![0; DATAGRAM_BYTES]);
    while let Ok((length, sender)) = front.recv_from(&mut packet).await {
        let Some(to) = links.lock().open(node, sender) else { continue };
        let back = match backs.entry(sender) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let Ok(back) = bind() else { continue };
                tokio::spawn(answer(links.clone(), node, back.clone(), front.clone(), sender));
                new.insert(back)
            }
        };
        let _ = back.send_to(&packet[..length], to).await;
    }
}

/// Passes the packets of `node` back to the sender at `to`.
async fn answer(links: Arc<Mutex<Links>>, node: NodeId, back: Arc<UdpSocket>, front: Arc<UdpSocket>, to: SocketAddr) {
    let mut packet = vec![0; DATAGRAM_BYTES];
    while let Ok((length, from)) = back.recv_from(&mut packet).await {
        if links.lock().open(node, to) == Some(from) {
            let _ = front.send_to(&packet[..length], to).await;
        }
    }
}
