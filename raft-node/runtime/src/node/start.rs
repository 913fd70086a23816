//! Starts a node from its [`NodeSettings`]. Every node is started here, whichever builder has described it.
//!
//! A start has this order, so that a mistake in the settings changes nothing, and a slow start can be watched:
//!
//! 1. The certificate is checked. No file has changed yet.
//! 2. `Repair::open` continues a repair that is under way, and may set files aside.
//! 3. The application's monitoring opens its port. Probes hear that the node is starting.
//! 4. The state machine is opened. `Node::launch` finishes an interrupted recovery, and opens the log and the
//!    transport.
//! 5. `LaunchedNode::serve` opens the native port. It returns once a one-node cluster has waited for former members.

use std::sync::Arc;

use raft_core::driver::Budgets;
use raft_core::{Config, NodeId};
use raft_net::{Inbound, Transport};
use raft_node_api::StateMachine;
use raft_storage::Storage;
use raft_storage::background::disk_bytes;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_util::task::TaskTracker;

use super::home::{self, Home, OpenMachine};
use super::launch::{self, CLIENT_QUEUE, ClientService, MakeHandle, Prepared};
use super::recover::{self, StoppedNode};
use super::renumber::Renumbering;
use super::scrub;
use super::settings::NodeSettings;
use crate::base::error::StartError;
use crate::base::files::layout;
use crate::event_loop::control::NodeQueue;
use crate::event_loop::log_budget;
use crate::event_loop::wiring::Ends;
use crate::node_handle::Node;
use crate::server::status_only;

/// Most groups that are opened at the same time.
const OPENED_AT_A_TIME: usize = 32;

/// The state machine of a home group, without its type.
pub(super) trait HomeMachine: Send {
    fn into_opener(self: Box<Self>) -> OpenMachine;

    /// The same, after [`StoppedNode::finish_interrupted`].
    fn finish_recovery(self: Box<Self>, settings: &mut NodeSettings) -> Result<OpenMachine, StartError>;
}

impl<M: StateMachine> HomeMachine for M {
    fn into_opener(self: Box<Self>) -> OpenMachine {
        home::opener(*self)
    }

    fn finish_recovery(self: Box<Self>, settings: &mut NodeSettings) -> Result<OpenMachine, StartError> {
        StoppedNode::finish_interrupted(settings, *self, Renumbering::BySnapshot).map(home::opener)
    }
}

impl NodeSettings {
    /// Starts the node on a thread of its own, with a log on the disk and QUIC. `home` is the state machine of its home
    /// group.
    pub(super) async fn start(
        mut self,
        home: Option<Box<dyn HomeMachine>>,
        mut clients: Option<ClientService>,
    ) -> Result<Node, StartError> {
        let joins = home.is_some().then(|| self.home.joins());
        let mut opener = None;
        if let Some(machine) = home {
            clients = Some(telling_status(self.identity()?.cluster.clone(), clients));
            opener = Some(self.finish_recovery(machine).await?);
        }
        let begin = self.begin(opener)?;
        let (node, _) = launch::launch(self.quic(joins, false)?, begin, clients).await?;
        Ok(Unclaimed::new(node).claim().await)
    }

    /// Finishes a recovery that was interrupted, if there is one.
    pub(super) async fn finish_recovery(&mut self, machine: Box<dyn HomeMachine>) -> Result<OpenMachine, StartError> {
        if !self.data_dir.as_deref().is_some_and(recover::may_be_interrupted) {
            return Ok(machine.into_opener());
        }
        self.check_certificate()?;
        let mut settings = std::mem::take(self);
        let (done, finished) = oneshot::channel();
        // This takes as long as a snapshot, and the caller need not be on a Tokio runtime.
        std::thread::Builder::new().name("raft-recovery".into()).spawn(move || {
            let opener = machine.finish_recovery(&mut settings);
            drop(done.send((settings, opener)));
        })?;
        let (settings, opener) = finished.await.map_err(|_| StartError::Died)?;
        *self = settings;
        opener
    }

    /// Prepares a node with a storage and a transport of the user's, which cannot serve `clients`.
    pub(super) fn with_parts<S: Storage, T: Transport + Send + 'static>(
        mut self,
        home: Option<OpenMachine>,
        clients: Option<&ClientService>,
        storage: S,
        transport: T,
        network: mpsc::Receiver<Inbound>,
    ) -> Result<(Prepared<S, T>, MakeHandle<T>), StartError> {
        let begin = self.begin(home)?;
        if clients.is_some() {
            return Err(StartError::NoClients);
        }
        Ok((self.with(storage, transport, network)?, begin))
    }

    /// Also raises the network's limits to what the home group needs, and other groups with default settings.
    pub(super) fn begin<T: Transport>(&mut self, home: Option<OpenMachine>) -> Result<MakeHandle<T>, StartError> {
        let id = self.identity()?.node;
        if home.is_none() && self.scrub_rate > 0 {
            return Err(StartError::Setting("`scrub` needs a `home_group`".to_owned()));
        }
        let home = home.map(|machine| self.plan_home(id, machine));
        let mut budgets = None;
        if self.has_other_groups {
            self.make_room(&Config::new(id, 0));
            budgets = Some(Budgets::new(self.max_cached_bytes));
        }
        let max_log_bytes = self.max_log_bytes;
        let log_dir = self.data_dir.as_ref().map(|dir| dir.join(layout::LOG));
        Ok(Box::new(move |host, ends| {
            // Only now does the directory exist.
            let disk_bytes = log_dir.as_deref().map_or(u64::MAX, disk_bytes);
            host.limit_logs(max_log_bytes.unwrap_or(log_budget::default_limit(budgets.is_some(), disk_bytes)));
            if let Some(budgets) = budgets {
                host.share(budgets);
            }
            let home = home.map(|home| home.open(host, &ends)).transpose()?;
            let Ends { requests, address, metrics, stopped, runtime, configured, .. } = ends;
            Ok(Node {
                id,
                disk: host.disk(),
                home,
                queue: NodeQueue(requests),
                address,
                metrics,
                stopped,
                runtime,
                configured,
                opening: Arc::new(Semaphore::new(OPENED_AT_A_TIME)),
                groups: Arc::default(),
                tasks: TaskTracker::new(),
                repair: None,
                kept_free: Arc::default(),
            })
        }))
    }

    fn plan_home(&mut self, id: NodeId, machine: OpenMachine) -> Home {
        let plan = std::mem::take(&mut self.home).plan_home(id, &self.peers);
        self.make_room(&plan.config);
        let scrub = scrub::Settings {
            bytes_per_second: self.scrub_rate,
            pause: self.scrub_pause,
            machine: self.scrub_also.take(),
        };
        let is_reachable = !self.is_unreachable && self.listen.is_some_and(|listen| listen.port() != 0);
        Home { machine, plan, scrub, is_reachable }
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

/// A node whose start has not returned. It is stopped if the caller gives up, and so never gets the handle.
#[derive(Debug)]
pub(super) struct Unclaimed {
    pub(super) node: Node,
    is_claimed: bool,
}

impl Unclaimed {
    pub(super) fn new(node: Node) -> Self {
        Unclaimed { node, is_claimed: false }
    }

    /// Waits until a one-node cluster has listened for former members.
    pub(super) async fn claim(mut self) -> Node {
        if let Some(home) = self.node.home() {
            // Fails if the node has ended, which the handle reports.
            let _ = home.standing().wait_for(|standing| !standing.is_listening).await;
        }
        self.is_claimed = true;
        self.node.clone()
    }
}

impl Drop for Unclaimed {
    fn drop(&mut self) {
        if !self.is_claimed {
            self.node.shutdown();
        }
    }
}
