//! A node of a cluster: the one place where the runtime, the native port, repair and monitoring are put together.
//!
//! A [`ClusterNode`] exists before its Raft starts and after that has ended, since probes want an answer during a long
//! start, and a repair begins when damage has ended the Raft. Its user goes through these steps:
//!
//! 1. [`open`](ClusterNode::open), before anything else opens the data directory;
//! 2. `monitor` and `serve_metrics`, if the node is to be monitored;
//! 3. [`start`](ClusterNode::start), with a state machine and a [`GroupService`];
//! 4. [`open_group`](ClusterNode::open_group), for any further groups;
//! 5. [`shut_down`](ClusterNode::shut_down), or [`prepare_repair`](ClusterNode::prepare_repair) after damage.

mod free_space;
mod groups;
mod service;
mod tasks;

#[cfg(feature = "monitoring")]
mod monitored;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use free_space::FreeSpace;
use groups::OtherGroups;
use raft_core::NodeId;
use raft_net::TlsIdentity;
use raft_net::founding::Stated;
use raft_node_api::StateMachine;
use raft_node_api::protocol::Response;
use raft_node_client::Dialler;
use raft_node_runtime::cluster::route::{Policy, Router};
use raft_node_runtime::layout::Layout;
use raft_node_runtime::repair::{Cause, Repair};
use raft_node_runtime::server::{Service, ServiceLimits};
use raft_node_runtime::{Builder, Node, NodeSettings, Raft, StartError};
pub use service::{FutureResponse, GroupService};
use tasks::Tasks;
use tokio::sync::{oneshot, watch};

/// When a node repairs itself. In any case it keeps the record that a repair needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repairs {
    Never,
    /// When its user calls [`ClusterNode::prepare_repair`].
    AfterDamage,
    /// Also when its disk was reverted or emptied. Its user then restarts it, at [`Repair::restart_wanted`].
    WithRestarts,
}

/// What is known of a node before its state machine is open.
pub struct Settings {
    pub id: NodeId,
    pub cluster: String,
    pub data_dir: PathBuf,
    /// The application's files in the data directory.
    pub layout: Layout,
    /// Its certificate, as that is renewed.
    pub tls: watch::Receiver<TlsIdentity>,
    /// How it calls the others until it runs.
    pub dialler: Dialler,
    /// Of its native port.
    pub limits: ServiceLimits,
    /// For the requests that it sends to the leader.
    pub policy: Policy,
    pub repairs: Repairs,
}

/// A node with everything that runs beside its Raft. Dropping it cancels those tasks, and leaves the Raft running.
pub struct ClusterNode {
    settings: Settings,
    repair: Repair,
    tasks: Tasks,
    /// There once the node runs.
    node: OnceLock<Node>,
    others: Arc<OtherGroups>,
    #[cfg(feature = "monitoring")]
    monitored: OnceLock<monitored::Monitored>,
}

impl ClusterNode {
    /// Goes on with a repair that is under way, and so may set the files in the data directory aside.
    ///
    /// # Errors
    /// The files cannot be moved.
    pub fn open(settings: Settings) -> Result<Self, StartError> {
        let is_repaired = settings.repairs != Repairs::Never;
        let repair = Repair::open(&settings.data_dir, settings.layout, &settings.cluster, settings.id, is_repaired)?;
        Ok(ClusterNode {
            settings,
            repair,
            tasks: Tasks::default(),
            node: OnceLock::new(),
            others: Arc::default(),
            #[cfg(feature = "monitoring")]
            monitored: OnceLock::new(),
        })
    }

    pub fn repair(&self) -> &Repair {
        &self.repair
    }

    fn home(&self) -> Option<&Raft> {
        self.node.get()?.home()
    }

    /// Runs a task on the calling Tokio runtime, until the node is [closed](Self::close) or dropped.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Starts the Raft that `builder` describes, with the service that `serve` makes for it. To be called once, within a
    /// Tokio runtime that lives as long as the node.
    ///
    /// # Errors
    /// The Raft is not left running.
    pub async fn start<M: StateMachine, S: GroupService>(
        &self,
        mut node: NodeSettings,
        machine: M,
        serve: impl FnOnce(Arc<Router>) -> Arc<S>,
    ) -> Result<Arc<S>, StartError> {
        let Settings { data_dir, tls, .. } = &self.settings;
        node.renewed_tls = Some(tls.clone());
        if self.repair.joins() {
            node.change_home(|home| home.join(true));
        }
        if node.has_other_groups {
            // Until its groups are open, the node must not tell clients that there are none.
            self.resolve_with(|_, _| Err(Response::NotLeader { hint: None }));
        }
        #[cfg(feature = "monitoring")]
        let priority = node.home_config()?.priority;
        let builder = Builder::new(node, machine);

        // The port answers before the start returns, for which a lone founder takes seconds. It runs on the thread of
        // the node's loop, while the service is made here, so that its tasks stay off that thread.
        let (tell_raft, raft) = oneshot::channel();
        let (tell_port, port) = oneshot::channel::<Service>();
        let builder = builder.accept_forwarding().serve_clients(async |raft, clients| {
            let _ = tell_raft.send(raft);
            if let Ok(port) = port.await {
                port.run(clients).await;
            }
        });
        let serving = async {
            let raft = raft.await.map_err(|_| StartError::Died)?;
            let (group, port) = self.serve(&raft, serve).inspect_err(|_| raft.shutdown())?;
            let _ = tell_port.send(port);
            Ok(group)
        };
        let (node, group) = tokio::join!(builder.start_node(), serving);
        let node = node?;
        let raft = node.home().ok_or(StartError::Died)?;
        if group.is_err() {
            let _ = raft.stopped().await;
            return group;
        }

        self.spawn(self.repair.clone().run(raft.clone(), self.settings.repairs == Repairs::WithRestarts));
        #[cfg(feature = "monitoring")]
        self.start_monitor(raft, priority);
        let reserve = cfg_select! {
            feature = "monitoring" => self.monitored_reserve(),
            _ => |disk: raft_node_runtime::disk::Disk| disk.reserve(0),
        };
        self.spawn_while_running(raft, FreeSpace::new(node.clone(), raft.clone()).run(data_dir.clone(), reserve));
        self.node.get_or_init(|| node);
        group
    }

    /// Makes the service of the home group, starts its work, and puts it behind a native port.
    fn serve<S: GroupService>(
        &self,
        raft: &Raft,
        serve: impl FnOnce(Arc<Router>) -> Arc<S>,
    ) -> Result<(Arc<S>, Service), StartError> {
        let router = Arc::new(Router::new(raft.clone(), self.settings.policy)?);
        let maintained = router.clone();
        tokio::spawn(async move { maintained.maintain().await });
        let group = serve(router);
        let (admitting, others, home) = (group.clone(), self.others.clone(), raft.clone());
        let port = Service::new(raft.clone(), &self.settings.cluster, self.settings.limits)
            .admission(self.repair.admission(raft, Arc::new(move |caller, request| admitting.admit(caller, request))))
            .other_groups(move |caller, request| others.find(&home, caller, request));
        let port = service::attach(port, &group, group.checker()?);
        #[cfg(feature = "monitoring")]
        let port = self.with_findings(port, raft);
        self.spawn_while_running(raft, group.clone().run());
        Ok((group, port))
    }

    fn spawn_while_running(&self, raft: &Raft, task: impl Future<Output = ()> + Send + 'static) {
        let raft = raft.clone();
        self.spawn(async move {
            tokio::select! {
                _ = raft.stopped() => {}
                () = task => {}
            }
        });
    }

    /// Asks the Raft to stop, after the record for a repair has been brought up to date.
    pub async fn shut_down(&self) {
        if let Some(raft) = self.home() {
            self.repair.before_stop(raft).await;
            raft.shutdown();
        }
    }

    /// Cancels the node's tasks. Returns when its port for metrics is free.
    pub async fn close(&self) {
        self.tasks.end().await;
        self.others.clear();
    }

    /// Has the cluster remove this node, whose Raft has ended or failed to start. The next [`open`](Self::open) then
    /// sets its files aside, and the node comes back as a new one.
    ///
    /// # Errors
    /// Why there is no repair.
    pub async fn prepare_repair(&self, cause: &Cause) -> Result<(), String> {
        // The dialler of the running node has followed each renewal of the certificate.
        let renewed = self.home().and_then(Raft::dialler).map(|dialler| dialler.stating(Stated::Nothing));
        self.repair.prepare(renewed.as_ref().unwrap_or(&self.settings.dialler), cause).await
    }
}
