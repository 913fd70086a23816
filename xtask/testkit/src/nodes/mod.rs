//! Nodes of the library's lower layer, in the process of the test.

mod group;
mod log;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::{GroupId, NodeId};
use raft_net::Inbound;
use raft_net::memory::{MemoryNetwork, MemoryTransport};
use raft_node_client::{Client, ClientConfig};
use raft_node_runtime::server::{Service, ServiceLimits};
use raft_node_runtime::{Builder, Fatal, GroupOptions, Node, NodeBuilder, Raft, StateMachine};
use raft_storage::MemoryStorage;
use tokio::sync::mpsc;

pub use self::group::*;
pub use self::log::GatedLog;
use crate::machines::List;
use crate::{CLUSTER, Site, soon};

/// The first node of a cluster, or the only one.
pub const ONE: NodeId = NodeId(1);
/// The second node.
pub const TWO: NodeId = NodeId(2);
/// The third node.
pub const THREE: NodeId = NodeId(3);
/// The ids of a cluster of three.
pub const IDS: [NodeId; 3] = [ONE, TWO, THREE];

/// The nodes of one test: from [`Raft::builder`] with one group, or from [`Node::builder`] with many.
///
/// Dropping it stops the nodes, and then removes their directories.
pub struct Nodes {
    site: Site,
    wiring: Wiring,
    peers: BTreeMap<NodeId, String>,
    running: Mutex<BTreeMap<NodeId, Running>>,
}

enum Wiring {
    Quic { serves_clients: bool },
    Memory { network: MemoryNetwork, is_here: bool },
}

/// The handle of a running node.
#[derive(Clone)]
enum Running {
    Raft(Box<Raft>),
    Node(Box<Node>),
}

impl Running {
    fn shutdown(&self) {
        match self {
            Running::Raft(raft) => raft.shutdown(),
            Running::Node(node) => node.shutdown(),
        }
    }

    async fn stopped(&self) -> Result<(), Arc<Fatal>> {
        match self {
            Running::Raft(raft) => raft.stopped().await,
            Running::Node(node) => node.stopped().await,
        }
    }
}

impl Nodes {
    /// For nodes with QUIC and a log on the disk, which know the addresses of `peers`. None is started yet.
    ///
    /// A node that is not among `peers` listens at port 0, so it bootstraps a cluster of one without a delay.
    pub fn quic(peers: impl IntoIterator<Item = NodeId>) -> Nodes {
        let site = Site::new();
        let peers = site.peers(peers);
        Nodes { site, wiring: Wiring::Quic { serves_clients: false }, peers, running: Mutex::default() }
    }

    /// As [`quic`](Self::quic), and the nodes serve a [`client`](Self::client).
    pub fn serving_clients(peers: impl IntoIterator<Item = NodeId>) -> Nodes {
        let mut nodes = Nodes::quic(peers);
        nodes.wiring = Wiring::Quic { serves_clients: true };
        nodes
    }

    /// For nodes with a network and a log in memory. Their builders have no data directory, and so no snapshots.
    pub fn in_memory(peers: impl IntoIterator<Item = NodeId>) -> Nodes {
        Nodes::with_network(peers, false)
    }

    /// As [`in_memory`](Self::in_memory), but the nodes are tasks of the test's runtime. The test has to stop them.
    pub fn here(peers: impl IntoIterator<Item = NodeId>) -> Nodes {
        Nodes::with_network(peers, true)
    }

    fn with_network(peers: impl IntoIterator<Item = NodeId>, is_here: bool) -> Nodes {
        let peers = peers.into_iter().map(|id| (id, format!("memory:{id}"))).collect();
        let wiring = Wiring::Memory { network: MemoryNetwork::new(), is_here };
        Nodes { site: Site::new(), wiring, peers, running: Mutex::default() }
    }

    /// The certificates, directories and ports.
    pub fn site(&self) -> &Site {
        &self.site
    }

    /// The network of nodes in memory.
    pub fn network(&self) -> &MemoryNetwork {
        let Wiring::Memory { network, .. } = &self.wiring else { panic!("these nodes use QUIC") };
        network
    }

    /// Connects a node to the [`network`](Self::network). Returns the last two arguments of `start_with`.
    pub fn endpoint(&self, id: NodeId) -> (MemoryTransport, mpsc::Receiver<Inbound>) {
        let (inbound, inbox) = mpsc::channel(4096);
        (self.network().endpoint(id, inbound), inbox)
    }

    /// A client of the peers, whose requests fail after `timeout`.
    pub fn client(&self, timeout: Duration) -> Client {
        let mut config = ClientConfig::new(self.peers.clone(), self.site.client_tls("test"));
        config.timeout = timeout;
        Client::new(config).expect("a client")
    }

    fn listen(&self, id: NodeId) -> SocketAddr {
        if self.peers.contains_key(&id) { self.site.address(id) } else { (Ipv4Addr::LOCALHOST, 0).into() }
    }

    /// The settings of a node with one group.
    pub fn raft_builder<M: StateMachine>(&self, id: NodeId, machine: M) -> Builder<M> {
        let builder = Raft::builder(machine).identity(id, CLUSTER).peers(self.peers.clone());
        let Wiring::Quic { serves_clients } = self.wiring else { return builder };
        let builder = builder.data_dir(self.site.data_dir(id)).listen(self.listen(id)).tls(self.site.node_tls(id));
        if !serves_clients {
            return builder;
        }
        builder.serve_clients(|raft, clients| Service::new(raft, CLUSTER, ServiceLimits::default()).run(clients))
    }

    /// The settings of a node with many groups.
    pub fn node_builder(&self, id: NodeId) -> NodeBuilder {
        let builder = Node::builder().identity(id, CLUSTER).peers(self.peers.clone());
        let Wiring::Quic { serves_clients } = self.wiring else { return builder };
        let builder = builder.data_dir(self.site.data_dir(id)).listen(self.listen(id)).tls(self.site.node_tls(id));
        if !serves_clients {
            return builder;
        }
        builder.serve_clients(|node, clients| Service::all_groups(node, CLUSTER, ServiceLimits::default()).run(clients))
    }

    /// Starts a node with one group.
    pub async fn start_raft(&self, id: NodeId, machine: impl StateMachine) -> Raft {
        self.start_raft_from(id, self.raft_builder(id, machine)).await
    }

    /// Starts a node from a [`raft_builder`](Self::raft_builder) that the test has changed.
    pub async fn start_raft_from(&self, id: NodeId, builder: Builder<impl StateMachine>) -> Raft {
        let started = match self.wiring {
            Wiring::Quic { .. } => builder.start().await,
            Wiring::Memory { is_here, .. } => {
                let (transport, inbox) = self.endpoint(id);
                if is_here {
                    builder.start_here(MemoryStorage::new(), transport, inbox).await
                } else {
                    builder.start_with(MemoryStorage::new(), transport, inbox).await
                }
            }
        };
        self.adopt_raft(started.expect("the node starts"))
    }

    /// Starts a node for many groups, and opens none.
    pub async fn start_node(&self, id: NodeId) -> Node {
        self.start_node_from(id, self.node_builder(id)).await
    }

    /// Starts a node from a [`node_builder`](Self::node_builder) that the test has changed.
    pub async fn start_node_from(&self, id: NodeId, builder: NodeBuilder) -> Node {
        let started = match self.wiring {
            Wiring::Quic { .. } => builder.start().await,
            Wiring::Memory { is_here, .. } => {
                let (transport, inbox) = self.endpoint(id);
                if is_here {
                    builder.start_here(MemoryStorage::new(), transport, inbox).await
                } else {
                    builder.start_with(MemoryStorage::new(), transport, inbox).await
                }
            }
        };
        self.adopt_node(started.expect("the node starts"))
    }

    /// Starts each peer as a node for many groups, and opens none.
    pub async fn started(self) -> Nodes {
        for id in self.peers.keys() {
            self.start_node(*id).await;
        }
        self
    }

    /// Takes over a node that the test has started with a storage or a transport of its own.
    pub fn adopt_raft(&self, raft: Raft) -> Raft {
        self.running.lock().insert(raft.id(), Running::Raft(Box::new(raft.clone())));
        raft
    }

    /// As [`adopt_raft`](Self::adopt_raft), for a node with many groups.
    pub fn adopt_node(&self, node: Node) -> Node {
        self.running.lock().insert(node.id(), Running::Node(Box::new(node.clone())));
        node
    }

    /// A running node with one group.
    pub fn raft(&self, id: NodeId) -> Raft {
        let Some(Running::Raft(raft)) = self.running.lock().get(&id).cloned() else { panic!("no `Raft` {id} runs") };
        *raft
    }

    /// A running node with many groups.
    pub fn node(&self, id: NodeId) -> Node {
        let Some(Running::Node(node)) = self.running.lock().get(&id).cloned() else { panic!("no `Node` {id} runs") };
        *node
    }

    fn ids(&self) -> Vec<NodeId> {
        self.running.lock().keys().copied().collect()
    }

    /// The one group of the running nodes.
    pub fn rafts(&self) -> Group {
        self.ids().into_iter().map(|id| self.raft(id)).collect()
    }

    /// One of many groups, on the nodes where it is open now.
    pub async fn group(&self, group: GroupId) -> Group {
        let mut members = Vec::new();
        for id in self.ids() {
            members.extend(self.node(id).group(group).await.ok());
        }
        Group::from_iter(members)
    }

    /// Opens a group on a node, with an empty [`List`].
    pub async fn open(&self, id: NodeId, group: GroupId, options: GroupOptions) -> Raft {
        self.node(id).create_group(group, List::default(), options).await.expect("the group opens")
    }

    /// Opens a group on all running nodes, with an empty [`List`] on each.
    pub async fn open_everywhere(&self, group: GroupId, options: impl Fn() -> GroupOptions) -> Group {
        let mut members = Vec::new();
        for id in self.ids() {
            members.push(self.open(id, group, options()).await);
        }
        Group::from_iter(members)
    }

    /// Stops a node, which must not have failed.
    pub async fn stop(&self, id: NodeId) {
        let node = self.running.lock().remove(&id).expect("the node runs");
        node.shutdown();
        soon("the node stops", node.stopped()).await.expect("the node has not failed");
    }

    /// Stops all nodes, one after the other. None must have failed.
    pub async fn stop_all(&self) {
        for id in self.ids() {
            self.stop(id).await;
        }
    }

    /// Removes the data directory of a stopped node.
    pub fn wipe(&self, id: NodeId) {
        std::fs::remove_dir_all(self.site.data_dir(id)).expect("the directory is removed");
    }

    /// Asks an empty node to bootstrap a cluster, even if an initial member is down.
    pub fn request_bootstrap(&self, id: NodeId) {
        let dir = self.site.data_dir(id);
        std::fs::create_dir_all(&dir).expect("a directory");
        std::fs::write(dir.join("NEW_CLUSTER"), "").expect("a file");
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        let running = std::mem::take(self.running.get_mut());
        running.values().for_each(Running::shutdown);
        // Tasks of this thread's runtime cannot exit while it waits, and a failed test may have left a gate closed.
        if matches!(self.wiring, Wiring::Memory { is_here: true, .. }) || std::thread::panicking() {
            return;
        }
        let wait = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
            for node in running.values() {
                // The test may have made it fail.
                let _ = runtime.block_on(soon("the node stops", node.stopped()));
            }
        };
        std::thread::spawn(wait).join().expect("all nodes stop");
    }
}
