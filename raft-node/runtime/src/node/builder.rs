//! Describing a [`Node`] whose home group is its only group.

use raft_core::NodeId;
use raft_net::{ClientConnection, Inbound, Transport};
use raft_node_api::StateMachine;
use raft_storage::Storage;
use tokio::sync::mpsc;

use super::home;
use super::launch::{self, ClientService};
use super::setters::node_setters;
use super::settings::NodeSettings;
use crate::base::error::StartError;
use crate::handle::Raft;
use crate::node_handle::Node;

/// Collects what a node with one group needs. [`Raft::builder`] makes one. For many groups there is [`Node::builder`].
#[must_use = "a builder does nothing until it is started"]
pub struct Builder<M> {
    pub(super) node: NodeSettings,
    pub(super) machine: M,
    clients: Option<ClientService>,
}

impl Raft {
    /// Begins to describe a node around this state machine.
    pub fn builder<M: StateMachine>(machine: M) -> Builder<M> {
        Builder::new(NodeSettings::default(), machine)
    }
}

impl<M: StateMachine> Builder<M> {
    /// Like [`Raft::builder`], but begins with these settings.
    pub fn new(node: NodeSettings, machine: M) -> Self {
        Builder { node, machine, clients: None }
    }

    node_setters!(runtime);
    node_setters!(any);
    node_setters!(home);

    /// The initial voters of the cluster, and their addresses (`host:port`). This node may be among them.
    ///
    /// Once the cluster has started, its log holds the membership
    /// ([`Raft::change_membership`](crate::Raft::change_membership)), and these addresses only help to find the
    /// members.
    pub fn peers(mut self, peers: impl IntoIterator<Item = (NodeId, String)>) -> Self {
        self.node.peers.extend(peers);
        self
    }

    /// Runs `service` on the node's thread, with the handle and the clients that connect (authenticated already). Without
    /// a service clients are turned away.
    pub fn serve_clients<F, S>(mut self, service: S) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
        S: FnOnce(Raft, mpsc::Receiver<ClientConnection>) -> F + Send + 'static,
    {
        self.clients = Some(Box::new(|node, clients| Box::pin(service(home_of(node), clients))));
        self
    }

    /// Starts the node on a thread of its own, with a log on the disk and QUIC. Returns when it is listening.
    ///
    /// The first start of the only founder takes 5 s. If the node has lost its disk, its former members call it in that
    /// time, and it then begins no cluster. There is no such wait with port 0, or with a file `NEW_CLUSTER` in the data
    /// directory.
    ///
    /// # Errors
    /// Nothing is left running. The message says what to mend.
    pub async fn start(mut self) -> Result<Raft, StartError> {
        self.node.name_initial_members();
        self.node.start(Some(Box::new(self.machine)), self.clients).await.map(home_of)
    }

    /// Starts the node with another storage and another transport, which delivers to `network`.
    ///
    /// Snapshots are kept in the data directory. Without one the log is never compacted.
    ///
    /// The transport authenticates the peers. With each message it passes on the sender's [`Storage::incarnation`], as
    /// the `data_dir` of [`Inbound::Messages`]. By that, this node notices a peer that has lost its disk and returns under
    /// its old id: such a peer has forgotten what it acknowledged, and a majority that includes it can lose committed
    /// entries. (A [`QuicTransport`](raft_net::QuicTransport) of your own needs
    /// [`NetConfig::incarnation`](raft_net::NetConfig::incarnation).) With a `data_dir` of 0 nothing is noticed.
    ///
    /// Clients are not served: [`serve_clients`](Self::serve_clients) is refused.
    ///
    /// [`listen`](Self::listen), [`tls`](Self::tls), [`renewed_tls`](Self::renewed_tls),
    /// [`net_limits`](Self::net_limits) (except for `snapshot_bytes_per_second`) and
    /// [`storage_options`](Self::storage_options) have no effect here.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub async fn start_with<S: Storage, T: Transport + Send + 'static>(
        mut self,
        storage: S,
        transport: T,
        network: mpsc::Receiver<Inbound>,
    ) -> Result<Raft, StartError> {
        self.node.name_initial_members();
        let home = Some(home::opener(self.machine));
        let (prepared, begin) = self.node.with_parts(home, self.clients.as_ref(), storage, transport, network)?;
        launch::launch(prepared, begin, None).await.map(|(node, _)| home_of(node))
    }

    /// As [`start_with`](Self::start_with), but the node runs as a task of the calling runtime, not on its own thread
    /// and runtime.
    ///
    /// Nodes in one program, and their callers there, then need fewer thread switches for each command.
    ///
    /// - Anything that blocks the runtime's threads delays the node's heartbeats. The runtime needs its timers enabled.
    ///   A runtime with a single thread runs the node only while `block_on` is called.
    /// - [Stop](crate::Raft::stopped) the node before you drop the runtime. Otherwise the node's own threads end some
    ///   time later, and `storage` is dropped only then.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub async fn start_here<S: Storage, T: Transport + Send + 'static>(
        mut self,
        storage: S,
        transport: T,
        network: mpsc::Receiver<Inbound>,
    ) -> Result<Raft, StartError> {
        self.node.name_initial_members();
        let home = Some(home::opener(self.machine));
        let (prepared, begin) = self.node.with_parts(home, self.clients.as_ref(), storage, transport, network)?;
        launch::launch_here(prepared, begin).await.map(home_of)
    }
}

/// Does `work` on one of the calling runtime's threads for blocking work.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
) -> Result<T, StartError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => Err(StartError::Died),
    }
}

fn home_of(node: Node) -> Raft {
    node.home.expect("a `Builder` gives its node a home group")
}
