//! A node whose groups have [services](GroupService), as those of a `Replica`, of `Shards` and of the server.
//!
//! Beyond what every node does, it takes requests from the other members, keeps the record for a [`Repair`], and frees
//! space before its disk is full.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raft_net::ClientConnection;
use raft_node_api::StateMachine;
use tokio::sync::mpsc;

use super::free_space::FreeSpace;
use super::launch;
use super::settings::NodeSettings;
use super::start::Unclaimed;
use crate::base::error::StartError;
use crate::cluster::route::{Policy, Router};
use crate::handle::Raft;
use crate::node_handle::Node;
use crate::port::dispatch::{Port, Scope};
use crate::port::limits::ServiceLimits;
use crate::port::members::Members;
use crate::port::service::GroupService;
use crate::repair::Repair;

/// A node that runs, and whose port waits for the service of the home group. Dropping it stops the node.
///
/// The service needs the [`router`](Self::router), so it can be made only now.
#[must_use = "the node stops unless it is given its service"]
pub struct LaunchedNode {
    node: Unclaimed,
    router: Arc<Router>,
    repair: Repair,
    connections: mpsc::Receiver<ClientConnection>,
    cluster: String,
    limits: ServiceLimits,
    data_dir: PathBuf,
}

impl Node {
    /// Starts a node whose home group runs `machine`, and whose requests to the leader follow `policy`. The node's tasks run
    /// on the calling Tokio runtime, which must live as long as the node.
    ///
    /// `repair` must have been opened before anything else in the data directory.
    ///
    /// # Errors
    /// Nothing is left running.
    pub async fn launch(
        mut settings: NodeSettings,
        repair: Repair,
        machine: impl StateMachine,
        policy: Policy,
    ) -> Result<LaunchedNode, StartError> {
        let cluster = settings.identity()?.cluster.clone();
        let data_dir = settings.data_dir()?.to_owned();
        let limits = settings.service_limits;
        let joins = settings.home.joins() || repair.joins();
        settings.change_home(|home| home.join(joins));
        settings.name_initial_members();
        let opener = settings.finish_recovery(Box::new(machine)).await?;
        let begin = settings.begin(Some(opener))?;
        let (node, connections) = launch::launch(settings.quic(Some(joins), true)?, begin, None).await?;
        let node = Unclaimed::new(Node { repair: Some(repair.clone()), ..node });
        let (home, connections) = node.node.home().zip(connections).ok_or(StartError::Died)?;
        let router = Arc::new(Router::new(home.clone(), policy)?);
        let maintained = router.clone();
        // It ends by itself, after it has closed the connections to the other nodes.
        node.node.tasks.spawn(async move { maintained.maintain().await });
        Ok(LaunchedNode { node, router, repair, connections, cluster, limits, data_dir })
    }

    /// Has the port of a node from [`launch`](Self::launch) pass the requests for the group of `raft` to `service`, and
    /// starts the service's [work](GroupService::run). Both end when the group stops.
    pub fn serve(&self, raft: &Raft, service: Arc<dyn GroupService>) {
        self.groups.insert(raft.clone(), Some(service.clone()));
        let raft = raft.clone();
        self.spawn_until(async move { raft.stopped().await }, service.run());
    }

    /// Tells a node from [`launch`](Self::launch) how many bytes its state machines need free on the disk, beside those for
    /// the log. The node compacts its logs early to keep them free.
    pub fn keep_free(&self, bytes: u64) {
        self.kept_free.store(bytes, Ordering::Relaxed);
    }

    /// Like [`shutdown`](Self::shutdown), but a node from [`launch`](Self::launch) first brings the record for a repair up to
    /// date.
    pub async fn shutdown_gracefully(&self) {
        if let Some((repair, home)) = self.repair.as_ref().zip(self.home()) {
            repair.before_stop(home).await;
        }
        self.shutdown();
    }
}

impl LaunchedNode {
    /// The way from this node to the leader of the home group.
    pub fn router(&self) -> Arc<Router> {
        self.router.clone()
    }

    /// Opens the port, with `service` for the home group. Returns when the node has started.
    ///
    /// A one-node cluster first waits 5 s for former members: see [`Builder::start`](crate::Builder::start). The port
    /// answers meanwhile.
    pub async fn serve(self, service: Arc<dyn GroupService>) -> Node {
        let LaunchedNode { node: unclaimed, router, repair, connections, cluster, limits, data_dir } = self;
        let home = &router.raft;
        let node = &unclaimed.node;
        node.serve(home, service.clone());
        let scope = Scope::Cluster(Box::new(Members::new(home.clone(), repair.clone())));
        node.runtime.spawn(Port::new(cluster, limits, node.groups.clone(), service, scope).run(connections));

        let node = unclaimed.claim().await;
        node.spawn(repair.run(home.clone()));
        node.spawn(FreeSpace::new(node.clone(), home.clone()).run(data_dir));
        node
    }
}

impl std::fmt::Debug for LaunchedNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LaunchedNode").field("node", &self.node).finish_non_exhaustive()
    }
}
