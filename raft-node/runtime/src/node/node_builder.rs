//! Starting a [`Node`]. Every node is started here, also one with a single group.

use std::sync::Arc;
use std::time::Duration;

use raft_core::driver::Budgets;
use raft_core::{Config, NodeId};
use raft_net::{ClientConnection, Inbound, Transport};
use raft_node_api::StateMachine;
use raft_storage::Storage;
use raft_storage::background::disk_bytes;
use tokio::sync::{Semaphore, mpsc};

use super::home::{self, Home, OpenMachine};
use super::launch::{self, Begin, CLIENT_QUEUE, ClientService, Start, node_settings};
use super::scrub;
use crate::base::error::StartError;
use crate::base::files::layout;
use crate::event_loop::log_budget;
use crate::event_loop::wiring::Ends;
use crate::node_handle::Node;
use crate::node_handle::group_options::GroupOptions;
use crate::server::status_only;

/// Most groups that are opened at the same time.
const OPENED_AT_A_TIME: usize = 32;
/// Default of [`NodeBuilder::max_cached_bytes`]: as much as two groups may have.
const MAX_CACHED_BYTES: usize = 64 << 20;

/// Collects what a node needs. [`Node::builder`] makes one.
#[must_use = "a builder does nothing until it is started"]
pub struct NodeBuilder {
    pub(super) start: Start,
    pub(super) clients: Option<ClientService>,
    pub(super) scrub: scrub::Settings,
    /// No peer can reach this node, whatever its address is.
    pub(super) is_unreachable: bool,
    /// Whether groups can be opened beside the home group. They need limits that they share.
    pub(super) has_other_groups: bool,
    pub(super) home: Option<(OpenMachine, GroupOptions)>,
    pub(super) max_cached_bytes: usize,
}

impl Node {
    /// Returns a builder for a node that can have many groups.
    pub fn builder() -> NodeBuilder {
        NodeBuilder {
            start: Start::default(),
            clients: None,
            scrub: scrub::Settings::default(),
            is_unreachable: false,
            has_other_groups: true,
            home: None,
            max_cached_bytes: MAX_CACHED_BYTES,
        }
    }
}

impl NodeBuilder {
    node_settings!();

    /// Addresses of nodes (`host:port`); this node may be among them.
    ///
    /// The node connects only to members of groups that are open; and, while it waits to [join](GroupOptions::join) a
    /// group, to all of these nodes.
    pub fn peers(mut self, peers: impl IntoIterator<Item = (NodeId, String)>) -> Self {
        self.start.peers.extend(peers);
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
    pub fn home_group<M: StateMachine>(mut self, machine: M, options: GroupOptions) -> Self {
        self.home = Some((home::opener(machine), options));
        self
    }

    /// As [`Builder::scrub`](crate::Builder::scrub), for the log and the snapshots of all groups that are open. Needs a
    /// [home group](Self::home_group), whose [`checks`](crate::Raft::checks) show the progress.
    pub fn scrub(mut self, bytes_per_second: u64, pause: Duration) -> Self {
        self.scrub.bytes_per_second = bytes_per_second;
        self.scrub.pause = pause;
        self
    }

    /// Number of threads for the state machines. The groups take turns on them. Default: 1.
    ///
    /// While all are stuck in slow state machines and other groups wait, the node starts up to 256 more.
    pub fn applier_threads(mut self, threads: usize) -> Self {
        self.start.applier_threads = threads;
        self
    }

    /// Bytes of memory for the newest entries of all groups together, which are kept for followers that lack them.
    /// Default: 64 MiB.
    ///
    /// Each group also has [a limit of its own](Config::max_cached_bytes). Followers get older entries from the disk.
    /// [`Budgets`] tells how the groups share this memory, and the way to a node that has to catch up.
    pub fn max_cached_bytes(mut self, bytes: usize) -> Self {
        self.max_cached_bytes = bytes;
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
    pub async fn start(mut self) -> Result<Node, StartError> {
        let begin = self.begin()?;
        if self.start.home_joins.is_some() && !self.start.forwarding {
            self.clients = Some(telling_status(self.start.cluster.clone().unwrap_or_default(), self.clients));
        }
        let node = launch::launch(self.start.quic()?, begin, self.clients).await?;
        if let Some(home) = node.home() {
            let unclaimed = Unclaimed(Some(&node));
            // Fails if the node has ended, which the handle reports.
            let _ = home.standing().wait_for(|standing| !standing.is_listening).await;
            unclaimed.claim();
        }
        Ok(node)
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
        mut self,
        storage: S,
        transport: T,
        network: mpsc::Receiver<Inbound>,
    ) -> Result<Node, StartError> {
        let begin = self.begin_without_clients()?;
        launch::launch(self.start.with(storage, transport, network)?, begin, None).await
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
        mut self,
        storage: S,
        transport: T,
        network: mpsc::Receiver<Inbound>,
    ) -> Result<Node, StartError> {
        let begin = self.begin_without_clients()?;
        launch::launch_here(self.start.with(storage, transport, network)?, begin).await
    }

    fn begin_without_clients<T: Transport>(&mut self) -> Result<Begin<T>, StartError> {
        let begin = self.begin()?;
        if self.clients.is_some() { Err(StartError::NoClients) } else { Ok(begin) }
    }

    /// Also raises the network's limits to what the home group needs, and other groups with default settings.
    fn begin<T: Transport>(&mut self) -> Result<Begin<T>, StartError> {
        let id = self.start.id.ok_or(StartError::Missing("identity"))?;
        let home = self.plan_home(id)?;
        let mut budgets = None;
        if self.has_other_groups {
            self.start.make_room(&Config::new(id, 0));
            budgets = Some(Budgets::new(self.max_cached_bytes));
        }
        let max_log_bytes = self.start.max_log_bytes;
        let log_dir = self.start.data_dir.as_ref().map(|dir| dir.join(layout::LOG));
        Ok(Box::new(move |host, ends| {
            // Only now does the directory exist.
            let disk_bytes = log_dir.as_deref().map_or(u64::MAX, disk_bytes);
            host.limit_logs(max_log_bytes.unwrap_or(log_budget::default_limit(budgets.is_some(), disk_bytes)));
            if let Some(budgets) = budgets {
                host.share(budgets);
            }
            let home = home.map(|home| home.open(host, &ends)).transpose()?;
            let Ends { requests, address, metrics, stopped, runtime, configured, .. } = ends;
            let opening = Arc::new(Semaphore::new(OPENED_AT_A_TIME));
            let incarnation = host.incarnation();
            Ok(Node { id, incarnation, home, requests, address, metrics, stopped, runtime, configured, opening })
        }))
    }

    fn plan_home(&mut self, id: NodeId) -> Result<Option<Home>, StartError> {
        let scrub = std::mem::take(&mut self.scrub);
        let Some((machine, options)) = self.home.take() else {
            if scrub.bytes_per_second > 0 {
                return Err(StartError::Setting("`scrub` needs a `home_group`".to_owned()));
            }
            return Ok(None);
        };
        self.start.home_joins = Some(options.joins());
        let plan = options.plan_home(id, &self.start.peers);
        self.start.make_room(&plan.config);
        let is_reachable = !self.is_unreachable && self.start.listen.is_some_and(|listen| listen.port() != 0);
        Ok(Some(Home { machine, plan, scrub, is_reachable }))
    }
}

/// Puts a service that tells other nodes the status before the user's `service`, which gets only clients.
fn telling_status(cluster: String, service: Option<ClientService>) -> ClientService {
    Box::new(|node, connections| {
        let (passed_on, clients) = mpsc::channel(CLIENT_QUEUE);
        if let Some(service) = service {
            tokio::spawn(service(node.clone(), clients));
        }
        Box::pin(status_only::run(node, cluster, connections, passed_on))
    })
}

/// Stops a node if the caller gives up its start, and so never gets the handle.
struct Unclaimed<'a>(Option<&'a Node>);

impl Unclaimed<'_> {
    fn claim(mut self) {
        self.0 = None;
    }
}

impl Drop for Unclaimed<'_> {
    fn drop(&mut self) {
        if let Some(node) = self.0 {
            node.shutdown();
        }
    }
}
