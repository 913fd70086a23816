//! Describing a [`Node`] that can have many groups.

use raft_core::NodeId;
#[cfg(doc)]
use raft_core::{Config, driver::Budgets};
use raft_net::{ClientConnection, Inbound, Transport};
use raft_node_api::StateMachine;
use raft_storage::Storage;
use tokio::sync::mpsc;

use super::launch::{self, ClientService};
use super::setters::node_setters;
use super::settings::NodeSettings;
use super::start::HomeMachine;
use crate::base::error::StartError;
use crate::node_handle::Node;
use crate::node_handle::group_options::GroupOptions;

/// Collects what a node needs. [`Node::builder`] makes one.
#[must_use = "a builder does nothing until it is started"]
pub struct NodeBuilder {
    node: NodeSettings,
    home: Option<Box<dyn HomeMachine>>,
    clients: Option<ClientService>,
}

impl Node {
    /// Returns a builder for a node that can have many groups.
    pub fn builder() -> NodeBuilder {
        NodeBuilder {
            node: NodeSettings { has_other_groups: true, ..NodeSettings::default() },
            home: None,
            clients: None,
        }
    }
}

impl NodeBuilder {
    node_setters!(runtime);
    node_setters!(any);

    /// Addresses of nodes (`host:port`); this node may be among them.
    ///
    /// The node connects only to members of groups that are open; and, while it waits to [join](GroupOptions::join) a
    /// group, to all of these nodes.
    pub fn peers(mut self, peers: impl IntoIterator<Item = (NodeId, String)>) -> Self {
        self.node.peers.extend(peers);
        self
    }

    /// Gives the node a *home group*: the group [`GroupId::FIRST`](raft_core::GroupId::FIRST), of which every node of the
    /// cluster must be a member. It is opened when the node starts ([`Node::home`]), and the node ends with it.
    ///
    /// With [`start`](Self::start), the node then has the protections of a node from [`Raft::builder`](crate::Raft::builder):
    ///
    /// - The cluster gets a founding id, so that none of its groups mixes with those of another cluster of the same name.
    ///   The other groups take no part until the home group has given this node the id. After that, and after restarts,
    ///   they work also while the home group has no leader.
    /// - The nodes [compare](crate::Raft::checks) what they have applied in the home group.
    /// - A lone founder first listens for former members: see [`Builder::start`](crate::Builder::start).
    /// - The node can [`scrub`](Self::scrub) its files.
    ///
    /// The home group does not [sleep](GroupOptions::quiesce). Give all nodes a home group, or none.
    ///
    /// Add a new node to the home group first. To give a running cluster a home group, restart all its nodes with one.
    /// Until that group has committed a cluster UUID, the restarted nodes take no part in the other groups.
    pub fn home_group<M: StateMachine>(mut self, machine: M, options: GroupOptions) -> Self {
        self.home = Some(Box::new(machine));
        self.node.home = options;
        self
    }

    /// Number of threads for the state machines. The groups take turns on them. Default: 1.
    ///
    /// While all are stuck in slow state machines and other groups wait, the node starts up to 256 more.
    pub fn applier_threads(mut self, threads: usize) -> Self {
        self.node.applier_threads = threads;
        self
    }

    /// Bytes of memory for the newest entries of all groups together, which are kept for followers that lack them.
    /// Default: 64 MiB.
    ///
    /// Each group also has [a limit of its own](Config::max_cached_bytes). Followers get older entries from the disk.
    /// [`Budgets`] tells how the groups share this memory, and the way to a node that has to catch up.
    pub fn max_cached_bytes(mut self, bytes: usize) -> Self {
        self.node.max_cached_bytes = bytes;
        self
    }

    /// Runs `service` on the node's thread, with the handle and the clients that connect (authenticated already). Without
    /// a service clients are turned away.
    pub fn serve_clients<F, S>(mut self, service: S) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
        S: FnOnce(Node, mpsc::Receiver<ClientConnection>) -> F + Send + 'static,
    {
        self.clients = Some(Box::new(|node, clients| Box::pin(service(node, clients))));
        self
    }

    /// Starts the node on a thread of its own, with a log on the disk and QUIC. Returns when it is listening.
    ///
    /// No group is open yet, except for a [home group](Self::home_group). RocksDB keeps the log, unless
    /// [`storage_options`](Self::storage_options) or the files in the directory say otherwise.
    ///
    /// # Errors
    /// Nothing is left running. The message says what to mend.
    pub async fn start(self) -> Result<Node, StartError> {
        self.node.start(self.home, self.clients).await
    }

    /// Starts the node with a storage and a transport of the caller. The transport delivers to `network`.
    ///
    /// Snapshots are kept in the data directory; without one, logs are never compacted.
    ///
    /// The transport authenticates the peers, and passes on their data directories: see
    /// [`Builder::start_with`](crate::Builder::start_with).
    ///
    /// Clients are not served: [`serve_clients`](Self::serve_clients) is refused. [`listen`](Self::listen),
    /// [`tls`](Self::tls), [`renewed_tls`](Self::renewed_tls), [`net_limits`](Self::net_limits) (except for
    /// `snapshot_bytes_per_second`) and [`storage_options`](Self::storage_options) have no effect here.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub async fn start_with<S: Storage, T: Transport + Send + 'static>(
        self,
        storage: S,
        transport: T,
        network: mpsc::Receiver<Inbound>,
    ) -> Result<Node, StartError> {
        let home = self.home.map(HomeMachine::into_opener);
        let (prepared, begin) = self.node.with_parts(home, self.clients.as_ref(), storage, transport, network)?;
        launch::launch(prepared, begin, None).await.map(|(node, _)| node)
    }

    /// Like [`start_with`](Self::start_with), but runs the node as a task of the calling runtime.
    ///
    /// The node then has no thread and runtime of its own. This saves switches of threads for each command in programs
    /// that embed several nodes, or that use a node from the same runtime.
    ///
    /// - Whatever blocks the runtime's threads delays the node's heartbeats. The runtime needs its timers enabled. If
    ///   it has a single thread, the node runs only while the program is in `block_on`.
    /// - [Stop](crate::Node::stopped) the node before you drop the runtime. Otherwise the node's other threads end some
    ///   time later, and `storage` is dropped only then.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub async fn start_here<S: Storage, T: Transport + Send + 'static>(
        self,
        storage: S,
        transport: T,
        network: mpsc::Receiver<Inbound>,
    ) -> Result<Node, StartError> {
        let home = self.home.map(HomeMachine::into_opener);
        let (prepared, begin) = self.node.with_parts(home, self.clients.as_ref(), storage, transport, network)?;
        launch::launch_here(prepared, begin).await
    }
}
