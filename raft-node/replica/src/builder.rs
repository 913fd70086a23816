//! Starting a replica.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raft_core::{Config, GroupId, NodeId};
use raft_net::{CongestionControl, Limits, PeerIdentity, TlsIdentity};
use raft_node_cluster::node::{ClusterNode, Repairs, Settings};
use raft_node_runtime::repair::{Cause, Repair};
use raft_node_runtime::server::ServiceLimits;
use raft_node_runtime::{Advice, Backup, Builder, Raft, SnapshotPolicy, StartError, Survivor, layout};
use raft_storage::StoreOptions;
use tokio::sync::watch;

use super::advice::{ForReplica, ForShards};
use super::handle::{Node, Replica};
use super::machine::Machine;
#[cfg(feature = "monitoring")]
use super::observer::Observer;
use super::settings::ReplicaSettings;
use crate::application::app::App;
use crate::application::disk::{AppError, DiskApp, OnDisk};
use crate::application::marker::{Marker, Owner};
use crate::application::replicated::{Replicated, State};
use crate::machine::backup;
use crate::machine::opener::{Opener, blocking};
use crate::peers::{members, route};
use crate::port::rights::{Call, Queries, Rights};
use crate::state::checksums::Mode;
use crate::state::shared::Shared;

/// Longer timeouts could overflow the clock.
const LONGEST_TIMEOUT: Duration = Duration::from_hours(365 * 24);
/// Most threads that share the applications of a node with many groups.
const MOST_APPLIER_THREADS: usize = 16;

/// Collects what a [`Replica`] needs: [`tls`](Self::tls), [`data_dir`](Self::data_dir), and either
/// [`peers`](Self::peers) or [`join`](Self::join) and [`listen`](Self::listen).
#[must_use = "a builder does nothing until it is started"]
pub struct ReplicaBuilder<A> {
    node: Builder<Machine<A>>,
    opener: Opener<A>,
    state: State<A>,
    pub(super) shared: Arc<Shared>,
    pub(super) settings: ReplicaSettings<A>,
    tls: Option<TlsIdentity>,
    renewed_tls: Option<watch::Receiver<TlsIdentity>>,
    peers: BTreeMap<NodeId, String>,
    listen: Option<SocketAddr>,
    dir: Option<PathBuf>,
    join: bool,
    #[cfg(feature = "monitoring")]
    metrics: Option<SocketAddr>,
}

impl<A: App> Replica<A> {
    /// Begins to describe a node. `app` is the state before the first command: the same on all nodes and at each start.
    pub fn builder(app: A) -> ReplicaBuilder<A> {
        ReplicaBuilder::new(Opener::in_memory(|| app))
    }
}

impl<D: DiskApp> Replica<OnDisk<D>> {
    /// Begins to describe a node whose state is on a disk.
    ///
    /// `open` is called when the node starts, with the folder `state` in the data directory. It opens the database there,
    /// or creates one with the state before the first command. Keep all files in that folder, which a
    /// [repair](Self::start_with_repair) replaces together with the log. The file `raft.lock` in there is the library's.
    pub fn on_disk(open: impl FnOnce(&Path) -> Result<D, AppError> + Send + 'static) -> ReplicaBuilder<OnDisk<D>> {
        ReplicaBuilder::new(Opener::on_disk(open))
    }
}

impl<A: Replicated> Replica<A> {
    /// Starts the node that `builder` describes. If its files are damaged and a majority works without it, sets them aside,
    /// and starts a new node in its place, which gets its vote once it has caught up. `builder` is called for each start.
    ///
    /// When [`stopped`](Self::stopped) reports [damage](raft_node_runtime::Fatal::is_damage), call this again. The node may
    /// have been started with [`ReplicaBuilder::start`] until then, and so may the others.
    ///
    /// # Errors
    /// As for [`ReplicaBuilder::start`]. If the error is about damage, the log says why there was no repair.
    pub async fn start_with_repair(mut builder: impl FnMut() -> ReplicaBuilder<A>) -> Result<Self, StartError> {
        Self::try_start_with_repair(|| Ok(builder())).await
    }

    /// The same, with a `builder` that may fail.
    #[doc(hidden)]
    pub async fn try_start_with_repair(
        mut builder: impl FnMut() -> Result<ReplicaBuilder<A>, StartError>,
    ) -> Result<Self, StartError> {
        loop {
            let (builder, node) = builder()?.open_node()?;
            match builder.start_on(&node).await {
                Err(error) if error.is_damage() => {
                    if let Err(why) = node.prepare_repair(&Cause::Damage(error.to_string())).await {
                        tracing::error!("the node does not repair itself: {why}");
                        return Err(error);
                    }
                }
                started => return started,
            }
        }
    }
}

impl<A: Replicated> ReplicaBuilder<A> {
    pub(super) fn new(opener: Opener<A>) -> Self {
        let (state, shared) = (State::default(), Arc::new(Shared::new(A::VERSION, A::USES_TIME)));
        shared.checksums.set_mode(Mode::Replaying);
        ReplicaBuilder {
            node: Raft::builder(Machine::new(state.clone(), shared.clone())),
            opener,
            state,
            shared,
            settings: ReplicaSettings::new(),
            tls: None,
            renewed_tls: None,
            peers: BTreeMap::new(),
            listen: None,
            dir: None,
            join: false,
            #[cfg(feature = "monitoring")]
            metrics: None,
        }
    }

    /// Splits the settings: those of the node go to the builder of a home group, and the others are returned.
    pub(super) fn into_home<H: Replicated>(self, opener: Opener<H>) -> (ReplicaBuilder<H>, ReplicaSettings<A>) {
        let (state, shared) = (State::default(), Arc::new(Shared::new(H::VERSION, H::USES_TIME)));
        shared.checksums.set_mode(Mode::Replaying);
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get).min(MOST_APPLIER_THREADS);
        let home = ReplicaBuilder {
            node: self.node.with_home(Machine::new(state.clone(), shared.clone()), threads),
            opener,
            state,
            shared,
            settings: self.settings.of_home(),
            tls: self.tls,
            renewed_tls: self.renewed_tls,
            peers: self.peers,
            listen: self.listen,
            dir: self.dir,
            join: self.join,
            #[cfg(feature = "monitoring")]
            metrics: self.metrics,
        };
        (home, self.settings)
    }

    /// This node's certificate, which also gives it its id and the name of its cluster.
    pub fn tls(self, tls: TlsIdentity) -> Self {
        ReplicaBuilder { node: self.node.tls(tls.clone()), tls: Some(tls), ..self }
    }

    /// Directory for the log and the snapshots. It is created if it does not exist.
    pub fn data_dir(self, dir: impl Into<PathBuf>) -> Self {
        let dir = dir.into();
        ReplicaBuilder { node: self.node.data_dir(&dir), dir: Some(dir), ..self }
    }

    /// The initial voters with their addresses (`host:port`), this node included. Give all of them the same list.
    ///
    /// A node tells the others its own address from this list, and so is found again after it has moved. A node that
    /// [joins](Self::join) may list itself for that purpose.
    pub fn peers(mut self, peers: impl IntoIterator<Item = (NodeId, impl Into<String>)>) -> Self {
        self.peers.extend(peers.into_iter().map(|(id, address)| (id, address.into())));
        self
    }

    /// Where to listen (UDP). By default at this node's address among the [`peers`](Self::peers), if that has no host name.
    pub fn listen(self, address: SocketAddr) -> Self {
        ReplicaBuilder { node: self.node.listen(address), listen: Some(address), ..self }
    }

    /// Whether this node, if its directory is empty, waits to be [added](Replica::add_voter) to a running cluster.
    pub fn join(self, join: bool) -> Self {
        ReplicaBuilder { join, ..self }
    }

    /// See [`Builder::force`].
    pub fn force(self, force: bool) -> Self {
        ReplicaBuilder { node: self.node.force(force), ..self }
    }

    /// How long a call tries before it gives up. Default: 30 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = timeout.min(LONGEST_TIMEOUT);
        self
    }

    /// Keeps so many bytes of the last [changes](Replica::changes) in memory, from the start and with or without readers. A
    /// reader can then go on [from its index](Replica::changes_after) at any node, also after restarts. A node that lacks
    /// changes asks the other members, so set this on all nodes. A remote reader needs it in any case.
    ///
    /// A change counts with its command, its reply, its events and 192 bytes more. The newest change is kept whatever its
    /// size is. Each shard has this limit for itself. With 0, the default, 32 MiB are kept while this node has a reader.
    pub fn keep_changes(mut self, bytes: usize) -> Self {
        self.shared.feed.keep(bytes);
        self.settings.kept_change_bytes = bytes;
        self
    }

    /// Serves `/metrics`, `/health`, `/livez`, `/readyz` and the status page at this address, as the program does: over
    /// plain HTTP, to anybody. Needs the feature `monitoring`.
    ///
    /// The node then also hands leadership over when another node is in better health, as when its own disk is nearly
    /// full. For that it uses the default topic of [`Raft::reports`].
    #[cfg(feature = "monitoring")]
    pub fn metrics(self, address: SocketAddr) -> Self {
        ReplicaBuilder { metrics: Some(address), ..self }
    }

    /// Serves [`Remote`](crate::Remote)s, which are clients that are no members. By default none is served.
    ///
    /// `allows` decides each [`Call`] by the name in the client's certificate. That includes administration: without this
    /// setting, only the client `admin` may administer. Every client can ask for the node's status. Give all
    /// nodes the same rules, since a client chooses its node.
    ///
    /// The closure and the [`Queries`] run on the Tokio runtime that starts the node, and must be short. A command is
    /// decided again each time that it is sent. After a panic the call is refused, and the node goes on.
    pub fn serve_clients(
        self,
        allows: impl Fn(&str, Call<'_, A::Command, <A::State as Queries>::Query>) -> bool + Send + Sync + 'static,
    ) -> Self
    where
        A::State: Queries,
    {
        self.serve_clients_of_groups(move |name, _, call| allows(name, call))
    }

    /// Like [`serve_clients`](Self::serve_clients), and the closure is told the group. The home group of a node with many
    /// groups asks it about administrative calls.
    #[doc(hidden)]
    pub fn serve_clients_of_groups(
        mut self,
        allows: impl Fn(&str, GroupId, Call<'_, A::Command, <A::State as Queries>::Query>) -> bool + Send + Sync + 'static,
    ) -> Self
    where
        A::State: Queries,
    {
        self.settings.rights = Rights::new(allows);
        self
    }

    /// See [`Builder::tune`].
    pub fn tune(self, tune: impl FnOnce(&mut Config) + Send + 'static) -> Self {
        ReplicaBuilder { node: self.node.tune(tune), ..self }
    }

    /// See [`Builder::snapshot_policy`].
    pub fn snapshot_policy(mut self, policy: SnapshotPolicy) -> Self {
        self.settings.snapshots = policy;
        self
    }

    /// See [`Builder::max_log_bytes`]. All shards of a node share this budget.
    pub fn max_log_bytes(self, bytes: u64) -> Self {
        ReplicaBuilder { node: self.node.max_log_bytes(bytes), ..self }
    }

    /// See [`Builder::scrub`]. It does not read the database of a [`DiskApp`].
    pub fn scrub(self, bytes_per_second: u64, pause: Duration) -> Self {
        ReplicaBuilder { node: self.node.scrub(bytes_per_second, pause), ..self }
    }

    /// See [`Builder::storage_options`].
    pub fn storage_options(self, options: StoreOptions) -> Self {
        ReplicaBuilder { node: self.node.storage_options(options), ..self }
    }

    /// See [`Builder::congestion_control`].
    pub fn congestion_control(self, algorithm: CongestionControl) -> Self {
        ReplicaBuilder { node: self.node.congestion_control(algorithm), ..self }
    }

    /// See [`Builder::tcp`].
    pub fn tcp(self, listens: bool) -> Self {
        ReplicaBuilder { node: self.node.tcp(listens), ..self }
    }

    /// See [`Builder::tcp_at_once`].
    pub fn tcp_at_once(self, at_once: bool) -> Self {
        ReplicaBuilder { node: self.node.tcp_at_once(at_once), ..self }
    }

    /// See [`Builder::net_limits`].
    pub fn net_limits(self, limits: Limits) -> Self {
        ReplicaBuilder { node: self.node.net_limits(limits), ..self }
    }

    /// See [`Builder::renewed_tls`].
    pub fn renewed_tls(self, renewed: watch::Receiver<TlsIdentity>) -> Self {
        ReplicaBuilder { node: self.node.renewed_tls(renewed.clone()), renewed_tls: Some(renewed), ..self }
    }

    /// Starts the node on a thread of its own, and returns when it listens. Forwarding and events are tasks of the calling
    /// Tokio runtime, which needs I/O and timers, and must live as long as the node.
    ///
    /// # Errors
    /// Nothing is left running. The message says what to mend.
    pub async fn start(self) -> Result<Replica<A>, StartError> {
        let (builder, node) = self.open_node()?;
        builder.start_on(&node).await
    }

    fn open_node(mut self) -> Result<(Self, Arc<ClusterNode>), StartError> {
        let (id, tls) = self.identity()?;
        let data_dir = self.dir.clone().ok_or(StartError::Missing("data_dir"))?;
        // Before a repair that is under way sets files aside.
        self.owner().check(&data_dir)?;
        self.node = self.node.identity(id, &tls.name().cluster);
        let mut limits = ServiceLimits::default();
        limits.request_bytes = limits.request_bytes.max(self.node.config()?.max_entry_bytes);
        let settings = Settings {
            id,
            cluster: tls.name().cluster.clone(),
            data_dir,
            layout: layout::Layout::default(),
            tls: self.renewed_tls.clone().unwrap_or_else(|| watch::channel(tls).1),
            dialler: self.node.dialler()?,
            limits,
            policy: route::policy(self.settings.timeout),
            repairs: Repairs::AfterDamage,
        };
        Ok((self, Arc::new(ClusterNode::open(settings)?)))
    }

    /// Starts the replica, and closes the `node` when the replica ends or fails to start.
    async fn start_on(self, node: &Arc<ClusterNode>) -> Result<Replica<A>, StartError> {
        let started = Box::pin(self.launch(node.clone())).await;
        match &started {
            Ok(replica) => {
                let (raft, node) = (replica.raft().clone(), node.clone());
                tokio::spawn(async move {
                    let _ = raft.stopped().await;
                    node.close().await;
                });
            }
            Err(_) => node.close().await,
        }
        started
    }

    async fn launch(self, host: Arc<ClusterNode>) -> Result<Replica<A>, StartError> {
        let (id, tls) = self.identity()?;
        let own = self.peers.get(&id);
        if own.is_none() && !self.join && !host.repair().joins() {
            return Err(StartError::Setting(format!(
                "node {id} is not among its `peers`: list all initial voters, or set `join(true)` to add it to a cluster"
            )));
        }
        let listen = self.listen.or_else(|| own?.parse().ok()).ok_or(StartError::Missing("listen"))?;
        let dir = self.dir.clone().ok_or(StartError::Missing("data_dir"))?;
        let (state, shared) = (self.state.clone(), self.shared.clone());
        if let Some(own) = own.and_then(|own| members::checked(id, own).ok()).filter(|_| !tls.names_hosts()) {
            shared.own_address.get_or_init(|| own);
        }
        #[cfg(feature = "monitoring")]
        let metrics_address = monitor(&host, self.metrics, &shared).await?;
        #[cfg(not(feature = "monitoring"))]
        let metrics_address = None;

        let settings = self.settings.clone();
        let advice: &dyn Advice = match self.owner() {
            Owner::Replica => &ForReplica,
            Owner::Shards => &ForShards,
        };
        let (mut builder, marker) = blocking(|| self.into_node()).await?;
        let config = builder.config()?;
        let builder = builder.listen(listen).advice(advice);
        let service = host.start(builder, |router| settings.service(router, shared.clone(), state.clone())).await?;
        // Only now is the directory known to be this node's.
        marker.raise(0);
        let node = Node { metrics_address, ..Node::new(service.router.clone(), shared, host, dir, config) };
        Ok(Replica::new(node, state))
    }

    /// Prepares an empty directory to begin a cluster from a backup: see [`Builder::restore`].
    ///
    /// # Errors
    /// As there.
    pub async fn restore_async(self, backup: impl AsRef<Path>) -> Result<Backup, StartError> {
        let backup = backup.as_ref().to_owned();
        blocking(move || self.restore(&backup)).await
    }

    /// Like [`restore_async`](Self::restore_async), but it blocks the calling thread.
    ///
    /// # Errors
    /// As there.
    pub fn restore(self, backup: &Path) -> Result<Backup, StartError> {
        let forget_repair = self.forget_repair()?;
        let (node, marker) = self.into_node()?;
        let restored = backup::restore(node, backup)?;
        marker.raise(0);
        forget_repair().map(|()| restored)
    }

    /// Opens a stopped node, to continue alone after a majority is lost: see [`Builder::survivor`]. The
    /// [recovery](Survivor::recover_async) gives up a [repair](Replica::start_with_repair) of this node that was under way.
    ///
    /// The recovery also writes a snapshot with a far higher index, so that a reader of [changes](Replica::changes_after)
    /// who knows a lost index is told of the gap. If the recovery fails or is interrupted after it has made the node the only
    /// voter, a start fails with [`StartError::RecoveryUnfinished`] until the recovery has been repeated.
    ///
    /// # Errors
    /// As there.
    pub async fn survivor_async(self) -> Result<Survivor, StartError> {
        blocking(|| self.survivor()).await
    }

    /// Like [`survivor_async`](Self::survivor_async), but it blocks the calling thread.
    ///
    /// # Errors
    /// As there.
    pub fn survivor(self) -> Result<Survivor, StartError> {
        let forget_repair = self.forget_repair()?;
        Ok(self.into_node()?.0.survivor()?.prepared_by(forget_repair))
    }

    /// What gives up a repair that was under way. The next start would set the files aside that the cluster begins from.
    fn forget_repair(&self) -> Result<impl FnOnce() -> Result<(), StartError> + Send + Sync + use<A>, StartError> {
        let (id, tls) = self.identity()?;
        let cluster = tls.name().cluster.clone();
        let dir = self.dir.clone().ok_or(StartError::Missing("data_dir"))?;
        Ok(move || Repair::forget(&dir, &cluster, id).map_err(|source| StartError::data_dir(&dir, source)))
    }

    fn identity(&self) -> Result<(NodeId, TlsIdentity), StartError> {
        let tls = self.tls.clone().ok_or(StartError::Missing("tls"))?;
        match tls.name().identity {
            PeerIdentity::Node(id) => Ok((id, tls)),
            PeerIdentity::Client { .. } => {
                Err(StartError::Setting(format!("the certificate is for {}, but a node needs a node's", tls.name())))
            }
        }
    }

    fn owner(&self) -> Owner {
        if self.node.has_other_groups() { Owner::Shards } else { Owner::Replica }
    }

    /// Opens the application, unless it is too old for the data directory.
    fn into_node(mut self) -> Result<(Builder<Machine<A>>, Arc<Marker>), StartError> {
        let (id, tls) = self.identity()?;
        let peers = self.peers.iter().map(|(id, address)| Ok((*id, members::checked(*id, address)?)));
        let peers = peers.collect::<Result<Vec<_>, String>>().map_err(StartError::Setting)?;
        let owner = self.owner();
        let dir = self.dir.ok_or(StartError::Missing("data_dir"))?;
        let marker = self.opener.open(self.node.machine_mut(), &dir, owner)?;
        let node = self.node.identity(id, &tls.name().cluster).peers(peers).join(self.join);
        Ok((node.snapshot_policy(self.settings.snapshots), marker))
    }
}

/// Has the `node` monitored if there is an `address` for its metrics. Returns where they are served.
#[cfg(feature = "monitoring")]
async fn monitor(
    node: &ClusterNode,
    address: Option<SocketAddr>,
    shared: &Arc<Shared>,
) -> Result<Option<SocketAddr>, StartError> {
    let Some(address) = address else { return Ok(None) };
    let served = node.serve_metrics(address, node.monitor(Observer::new(shared.clone()))).await;
    served.map(Some).map_err(|error| StartError::Setting(format!("cannot listen at {address} for `metrics`: {error}")))
}
