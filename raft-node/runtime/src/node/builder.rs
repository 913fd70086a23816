//! Describing a [`Node`] whose home group is its only group.

use std::future::Future;
use std::time::Duration;

use raft_core::{Config, NodeId};
use raft_net::{ClientConnection, Inbound, Transport};
use raft_node_api::StateMachine;
use raft_storage::{Pace, Storage};
use tokio::sync::mpsc;

use super::launch::{ClientService, Start, node_settings};
use super::node_builder::NodeBuilder;
use super::scrub;
use super::survey::Surveyor;
use crate::base::advice::Advice;
use crate::base::error::StartError;
use crate::handle::Raft;
use crate::node_handle::Node;
use crate::node_handle::group_options::GroupOptions;
use crate::snapshot::policy::SnapshotPolicy;

/// Collects what a node with one group needs. [`Raft::builder`] makes one. For many groups there is [`Node::builder`].
#[must_use = "a builder does nothing until it is started"]
pub struct Builder<M> {
    pub(crate) machine: M,
    pub(crate) start: Start,
    /// No peer can reach this node, whatever its address is.
    is_unreachable: bool,
    /// A recovery or a restore asks no other node.
    is_forced: bool,
    has_other_groups: bool,
    options: GroupOptions,
    clients: Option<ClientService>,
    scrub: scrub::Settings,
}

impl Raft {
    /// Begins to describe a node around this state machine.
    pub fn builder<M: StateMachine>(machine: M) -> Builder<M> {
        Builder {
            machine,
            start: Start::default(),
            is_unreachable: false,
            is_forced: false,
            has_other_groups: false,
            options: GroupOptions::new(),
            clients: None,
            scrub: scrub::Settings::default(),
        }
    }
}

impl<M: StateMachine> Builder<M> {
    node_settings!();

    /// The initial voters of the cluster, and their addresses (`host:port`). This node may be among them.
    ///
    /// Once the cluster has started, its log holds the membership
    /// ([`Raft::change_membership`](crate::Raft::change_membership)), and these addresses only help to find the
    /// members.
    pub fn peers(mut self, peers: impl IntoIterator<Item = (NodeId, String)>) -> Self {
        self.start.peers.extend(peers);
        self
    }

    /// Whether this node joins a running cluster, instead of being one of the initial voters.
    ///
    /// It then waits until the leader is told to add it. This has no effect on a node that has started before. Leave it
    /// set all the same: without it, a node that has lost its disk begins a cluster if no former member answers or calls.
    ///
    /// Without it, an empty node begins a cluster once all its [peers](Self::peers) have answered, and have no cluster
    /// either. To do without a founder that is down, put a file `NEW_CLUSTER` into the data directory, and start the node
    /// again. The node deletes that file.
    pub fn join(mut self, join: bool) -> Self {
        self.options = self.options.join(join);
        self
    }

    /// Whether a [recovery](crate::Survivor::recover) or a [restore](Self::restore) goes ahead without asking the other
    /// nodes. Off by default. A builder without a certificate cannot ask, and so needs this if there are other members.
    ///
    /// Beside a cluster that works, both sides then acknowledge writes until they meet, and one side's writes are lost.
    pub fn force(mut self, force: bool) -> Self {
        self.is_forced = force;
        self
    }

    /// Says that no peer can be admitted, so a lone founder need not listen for former members.
    #[doc(hidden)]
    pub fn unreachable(mut self, is_unreachable: bool) -> Self {
        self.is_unreachable = is_unreachable;
        self
    }

    /// When the log is compacted.
    pub fn snapshot_policy(mut self, policy: SnapshotPolicy) -> Self {
        self.options = self.options.snapshot_policy(policy);
        self
    }

    /// Has the log and the snapshots read again and again, at this rate and with a `pause` before each pass, so that damage
    /// is found before the data are needed. Only with [`start`](Self::start). By default, or with a rate of 0, nothing is read.
    ///
    /// A damaged log ends the node. A damaged snapshot shows in [`SnapshotMetrics::damage`](crate::SnapshotMetrics::damage).
    pub fn scrub(mut self, bytes_per_second: u64, pause: Duration) -> Self {
        (self.scrub.bytes_per_second, self.scrub.pause) = (bytes_per_second, pause);
        self
    }

    /// Adds the files of the state machine to each pass of the [scrub](Self::scrub). `pass` reports damage itself, and
    /// returns whether it has read everything.
    #[doc(hidden)]
    pub fn scrub_also(mut self, pass: impl FnMut(Pace<'_>) -> bool + Send + 'static) -> Self {
        self.scrub.machine = Some(Box::new(pass));
        self
    }

    /// Changes settings of the protocol, such as timeouts and limits. Several calls add up, in their order.
    pub fn tune(mut self, tune: impl FnOnce(&mut Config) + Send + 'static) -> Self {
        self.options = self.options.tune(tune);
        self
    }

    /// The settings of the protocol, after all calls of [`tune`](Self::tune) so far.
    ///
    /// # Errors
    /// The node has no identity yet.
    #[doc(hidden)]
    pub fn config(&mut self) -> Result<Config, StartError> {
        let id = self.start.id.ok_or(StartError::Missing("identity"))?;
        Ok(self.options.home_config(id))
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

    /// The state machine, for a `Replica`, which opens it once the data directory is known.
    #[doc(hidden)]
    pub fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }

    /// The same settings, for a node whose home group runs `home`, and that can open other groups beside it. Their state
    /// machines share so many `threads`. [`start_node`](Self::start_node) gives the handle for those groups.
    #[doc(hidden)]
    pub fn with_home<H: StateMachine>(self, home: H, threads: usize) -> Builder<H> {
        let Builder { mut start, is_unreachable, is_forced, options, clients, scrub, .. } = self;
        start.applier_threads = threads;
        Builder { machine: home, start, is_unreachable, is_forced, has_other_groups: true, options, clients, scrub }
    }

    /// Whether the builder has come from [`with_home`](Self::with_home).
    #[doc(hidden)]
    pub fn has_other_groups(&self) -> bool {
        self.has_other_groups
    }

    /// Lets other nodes connect to the [service](Self::serve_clients), with their own certificates. For `Replica` and the program.
    #[doc(hidden)]
    pub fn accept_forwarding(mut self) -> Self {
        self.start.forwarding = true;
        self
    }

    /// Which commands the node's messages name.
    #[doc(hidden)]
    pub fn advice(mut self, advice: &'static dyn Advice) -> Self {
        self.start.advice = advice;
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
    pub async fn start(self) -> Result<Raft, StartError> {
        self.start_node().await.map(home_of)
    }

    /// Like [`start`](Self::start), but returns the node, of which this group is the [home group](Node::home).
    ///
    /// # Errors
    /// As for `start`.
    #[doc(hidden)]
    pub async fn start_node(self) -> Result<Node, StartError> {
        self.into_node().start().await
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
        self,
        storage: S,
        transport: T,
        network: mpsc::Receiver<Inbound>,
    ) -> Result<Raft, StartError> {
        self.into_node().start_with(storage, transport, network).await.map(home_of)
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
        self,
        storage: S,
        transport: T,
        network: mpsc::Receiver<Inbound>,
    ) -> Result<Raft, StartError> {
        self.into_node().start_here(storage, transport, network).await.map(home_of)
    }

    /// Who asks the other nodes before a recovery or a restore. `None` if that is forced.
    pub(super) fn surveyor(&mut self) -> Result<Option<Surveyor>, StartError> {
        if self.is_forced {
            return Ok(None);
        }
        let Config { id, election_timeout, .. } = self.config()?;
        Ok(Some(Surveyor {
            id,
            peers: self.start.peers.clone(),
            listen: self.start.listen,
            election_timeout,
            dialler: self.start.dialler().map_err(|_| "the builder has no certificate".to_owned()),
            assumes_lost: false,
            advice: self.start.advice,
        }))
    }

    fn into_node(self) -> NodeBuilder {
        let Builder { machine, start, is_unreachable, has_other_groups, options, clients, scrub, .. } = self;
        // Named, because a node without peers is meant to found its cluster alone.
        let options = options.founders(start.peers.keys().copied().chain(start.id));
        let node = Node::builder().home_group(machine, options);
        NodeBuilder { start, clients, scrub, is_unreachable, has_other_groups, ..node }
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
    node.home.expect("`into_node` has given the node a home group")
}
