//! Starting a replica.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raft_core::{Config, NodeId};
use raft_net::{CongestionControl, Limits, PeerIdentity, TlsIdentity};
#[cfg(feature = "monitoring")]
use raft_node_cluster::monitoring;
use raft_node_cluster::repair::{Cause, Repair};
use raft_node_cluster::route::Router;
use raft_node_runtime::server::{Service, ServiceLimits};
use raft_node_runtime::{Backup, Builder, Raft, SnapshotPolicy, StartError, Survivor, layout, prepare_data_dir};
use raft_storage::StoreOptions;
use tokio::sync::watch;

use super::admission::{admission, checker};
use super::advice::ForReplica;
use super::app::App;
use super::checksums::Mode;
use super::disk::{AppError, DiskApp, FolderLock, OnDisk};
#[cfg(feature = "monitoring")]
use super::exporter::{Exporter, Observer};
use super::handle::{Node, Replica};
use super::machine::{Failure, Machine, check_time, check_version};
use super::marker::Marker;
use super::readers::joined;
use super::replicated::{Replicated, State};
use super::sessions::Pool;
use super::shared::Shared;
use super::versions::Gate;
use super::{backup, members, reach, route, timekeeper, verify};

/// Long enough for an election, and for the first start, at which a node waits 5 s for peers that are missing.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Longer timeouts could overflow the clock.
const LONGEST_TIMEOUT: Duration = Duration::from_hours(365 * 24);

/// Makes the application of the node with this data directory.
type Open<A> = Box<dyn FnOnce(&Path) -> Result<A, StartError> + Send>;

/// Collects what a [`Replica`] needs: [`tls`](Self::tls), [`data_dir`](Self::data_dir), and either
/// [`peers`](Self::peers) or [`join`](Self::join) and [`listen`](Self::listen).
#[must_use = "a builder does nothing until it is started"]
pub struct ReplicaBuilder<A> {
    node: Builder<Machine<A>>,
    open: Open<A>,
    state: State<A>,
    pub(super) shared: Arc<Shared>,
    tls: Option<TlsIdentity>,
    #[cfg(feature = "monitoring")]
    renewed_tls: Option<watch::Receiver<TlsIdentity>>,
    peers: BTreeMap<NodeId, String>,
    listen: Option<SocketAddr>,
    dir: Option<PathBuf>,
    join: bool,
    timeout: Duration,
    #[cfg(feature = "monitoring")]
    metrics: Option<SocketAddr>,
}

impl<A: App> Replica<A> {
    /// Begins to describe a node. `app` is the state before the first command: the same on all nodes and at each start.
    pub fn builder(app: A) -> ReplicaBuilder<A> {
        ReplicaBuilder::new(Box::new(|_| Ok(app)))
    }
}

impl<D: DiskApp> Replica<OnDisk<D>> {
    /// Begins to describe a node whose state is on a disk.
    ///
    /// `open` is called when the node starts, with the folder `state` in the data directory. It opens the database there,
    /// or creates one with the state before the first command. Keep all files in that folder, which a
    /// [repair](Self::start_with_repair) replaces together with the log. The file `raft.lock` in there is the library's.
    pub fn on_disk(open: impl FnOnce(&Path) -> Result<D, AppError> + Send + 'static) -> ReplicaBuilder<OnDisk<D>> {
        ReplicaBuilder::new(Box::new(|dir| {
            prepare_data_dir(dir)?;
            let folder = dir.join(layout::STATE);
            let created = fs::create_dir_all(&folder).and_then(|()| File::open(dir)?.sync_all());
            created.map_err(|source| StartError::data_dir(dir, source))?;
            let lock = FolderLock::take(&folder)?;
            let app = open(&folder).map_err(|error| Failure::of("open its database", &error))?;
            Ok(OnDisk::new(app, Some(lock)))
        }))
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
        loop {
            let mut builder = builder();
            let dialler = builder.node.dialler()?;
            let repair = builder.open_repair()?;
            match builder.start_with(repair.clone()).await {
                Err(error) if error.is_damage() => {
                    if let Err(why) = repair.prepare(&dialler, &Cause::Damage(error.to_string())).await {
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
    fn new(open: Open<A>) -> Self {
        let (state, shared) = (State::default(), Arc::new(Shared::new(A::VERSION, A::USES_TIME)));
        shared.checksums.set_mode(Mode::Replaying);
        ReplicaBuilder {
            node: Raft::builder(Machine::new(state.clone(), shared.clone())),
            open,
            state,
            shared,
            tls: None,
            #[cfg(feature = "monitoring")]
            renewed_tls: None,
            peers: BTreeMap::new(),
            listen: None,
            dir: None,
            join: false,
            timeout: TIMEOUT,
            #[cfg(feature = "monitoring")]
            metrics: None,
        }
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
        ReplicaBuilder { listen: Some(address), ..self }
    }

    /// Whether this node, if its directory is empty, waits to be [added](Replica::add_voter) to a running cluster.
    pub fn join(self, join: bool) -> Self {
        ReplicaBuilder { join, ..self }
    }

    /// How long a call tries before it gives up. Default: 30 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        ReplicaBuilder { timeout: timeout.min(LONGEST_TIMEOUT), ..self }
    }

    /// Serves `/metrics`, `/health`, `/livez`, `/readyz` and the status page at this address, as the program does: over
    /// plain HTTP, to anybody. Needs the feature `monitoring`.
    ///
    /// The node then also looks after itself. When its disk is nearly full it compacts its log, and it hands leadership
    /// over when another node is in better health. For that it uses the default topic of [`Raft::reports`].
    #[cfg(feature = "monitoring")]
    pub fn metrics(self, address: SocketAddr) -> Self {
        ReplicaBuilder { metrics: Some(address), ..self }
    }

    /// See [`Builder::tune`].
    pub fn tune(self, tune: impl FnOnce(&mut Config) + Send + 'static) -> Self {
        ReplicaBuilder { node: self.node.tune(tune), ..self }
    }

    /// See [`Builder::snapshot_policy`].
    pub fn snapshot_policy(self, policy: SnapshotPolicy) -> Self {
        ReplicaBuilder { node: self.node.snapshot_policy(policy), ..self }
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
        ReplicaBuilder {
            node: self.node.renewed_tls(renewed.clone()),
            #[cfg(feature = "monitoring")]
            renewed_tls: Some(renewed),
            ..self
        }
    }

    /// Starts the node on a thread of its own, and returns when it listens. Forwarding and events are tasks of the calling
    /// Tokio runtime, which needs I/O and timers, and must live as long as the node.
    ///
    /// # Errors
    /// Nothing is left running. The message says what to mend.
    pub async fn start(mut self) -> Result<Replica<A>, StartError> {
        let repair = self.open_repair()?;
        self.start_with(repair).await
    }

    /// Every node keeps the record that a later repair needs, and goes on with a repair that is under way.
    fn open_repair(&mut self) -> Result<Repair, StartError> {
        let (id, tls) = self.identity()?;
        let dir = self.dir.as_deref().ok_or(StartError::Missing("data_dir"))?;
        let repair = Repair::open(dir, layout::Layout::default(), &tls.name().cluster, id, true)?;
        self.join |= repair.joins();
        Ok(repair)
    }

    #[cfg(not(feature = "monitoring"))]
    async fn start_with(self, repair: Repair) -> Result<Replica<A>, StartError> {
        let (node, state) = self.launch(repair, |service, _| service).await?;
        Ok(Replica::new(node, state))
    }

    #[cfg(feature = "monitoring")]
    async fn start_with(self, repair: Repair) -> Result<Replica<A>, StartError> {
        let Some(address) = self.metrics else {
            let (node, state) = self.launch(repair, |service, _| service).await?;
            return Ok(Replica::new(node, state));
        };
        let (id, tls) = self.identity()?;
        let described = monitoring::Node {
            id,
            cluster: tls.name().cluster.clone(),
            data_dir: self.dir.clone().ok_or(StartError::Missing("data_dir"))?,
            tls: self.certificates(tls),
            max_connections: ServiceLimits::default().connections,
            repair: Some(repair.clone()),
            application: Observer::new(self.shared.clone()),
        };
        let exporter = Exporter::start(address, described).await?;
        let (findings, (tell, priority)) = (exporter.findings.clone(), watch::channel(0));
        let builder = self.tune(move |config| _ = tell.send_replace(config.priority));
        match builder.launch(repair, |service, raft| monitoring::with_findings(service, raft, findings)).await {
            Ok((mut node, state)) => {
                node.exporter = Some(exporter.attach(node.router.raft.clone(), *priority.borrow()));
                Ok(Replica::new(node, state))
            }
            Err(error) => {
                exporter.close().await;
                Err(error)
            }
        }
    }

    /// Starts the node and its tasks. `complete` may add to the service for clients and other members.
    async fn launch(
        self,
        repair: Repair,
        complete: impl FnOnce(Service, &Raft) -> Service + Send + 'static,
    ) -> Result<(Node, State<A>), StartError> {
        let (id, tls) = self.identity()?;
        let own = self.peers.get(&id);
        if own.is_none() && !self.join {
            return Err(StartError::Setting(format!(
                "node {id} is not among its `peers`: list all initial voters, or set `join(true)` to add it to a cluster"
            )));
        }
        let listen = self.listen.or_else(|| own?.parse().ok()).ok_or(StartError::Missing("listen"))?;
        let dir = self.dir.clone().ok_or(StartError::Missing("data_dir"))?;
        let (state, shared, timeout) = (self.state.clone(), self.shared.clone(), self.timeout);
        let (cluster, rules) = (tls.name().cluster.clone(), repair.clone());
        if let Some(own) = own.and_then(|own| members::checked(id, own).ok()).filter(|_| !tls.names_hosts()) {
            shared.own_address.get_or_init(|| own);
        }
        let (tell, limits) = watch::channel(ServiceLimits::default());
        let builder = self.tune(move |config| {
            tell.send_modify(|limits| limits.request_bytes = limits.request_bytes.max(config.max_entry_bytes));
        });
        let (node, marker) = blocking(|| builder.into_node()).await?;
        let checker = checker::<A>()?;
        let view = shared.events.clone().start()?;
        let (counted, watched) = (shared.clone(), shared.clone());
        let node = node.listen(listen).advice(&ForReplica).accept_forwarding().serve_clients(move |raft, clients| {
            let stamping = counted.clone();
            let service = Service::new(raft.clone(), cluster, *limits.borrow())
                .admission(rules.admission(&raft, admission(&raft)))
                .rewrite(move |command| stamping.clock.restamp(command).map_err(Into::into))
                .checker(checker)
                .metrics(Arc::new(move || counted.metrics()))
                .not_ready(move || watched.reach.lock().problem.clone());
            complete(service, &raft).run(clients)
        });
        let raft = node.start().await?;
        let router = match Router::new(raft.clone(), route::policy(timeout)) {
            Ok(router) => Arc::new(router),
            Err(error) => {
                raft.shutdown();
                let _ = raft.stopped().await;
                return Err(error);
            }
        };
        // Only now is the directory known to be this node's.
        marker.raise(0);
        tokio::spawn(repair.clone().run(raft.clone(), false));
        tokio::spawn(verify::end_replay(raft.clone(), shared.clone()));
        tokio::spawn(shared.events.clone().follow(raft.clone()));
        if A::USES_TIME {
            tokio::spawn(timekeeper::run(router.clone(), shared.clone()));
        }
        tokio::spawn(reach::watch(router.clone(), shared.clone()));
        let maintained = router.clone();
        tokio::spawn(async move { maintained.maintain().await });
        let node = Node {
            router,
            shared,
            sessions: Pool::new(),
            versions: Gate::default(),
            view,
            dir,
            repair,
            exporter: None,
        };
        Ok((node, state))
    }

    /// This node's certificate as it is renewed, beginning with `first`.
    #[cfg(feature = "monitoring")]
    fn certificates(&self, first: TlsIdentity) -> watch::Receiver<TlsIdentity> {
        self.renewed_tls.clone().unwrap_or_else(|| watch::channel(first).1)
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

    /// Opens a stopped node, to continue alone after a majority is lost: see [`Builder::survivor`]. A
    /// [repair](Replica::start_with_repair) of this node that was under way is given up.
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
        let survivor = self.into_node()?.0.survivor()?;
        forget_repair().map(|()| survivor)
    }

    /// What gives up a repair that was under way. The next start would set the files aside that the cluster begins from.
    fn forget_repair(&self) -> Result<impl FnOnce() -> Result<(), StartError> + use<A>, StartError> {
        let (id, tls) = self.identity()?;
        let dir = self.dir.clone().ok_or(StartError::Missing("data_dir"))?;
        Ok(move || Repair::forget(&dir, &tls.name().cluster, id).map_err(|source| StartError::data_dir(&dir, source)))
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

    /// Opens the application, unless it is too old for the data directory.
    fn into_node(mut self) -> Result<(Builder<Machine<A>>, Arc<Marker>), StartError> {
        let (id, tls) = self.identity()?;
        let peers = self.peers.iter().map(|(id, address)| Ok((*id, members::checked(*id, address)?)));
        let peers = peers.collect::<Result<Vec<_>, String>>().map_err(StartError::Setting)?;
        let dir = self.dir.ok_or(StartError::Missing("data_dir"))?;
        let marker = Arc::new(Marker::read(&dir)?);
        check_time::<A>(marker.requires_time())?;
        check_version::<A>(marker.required_version())?;
        self.node.machine_mut().open((self.open)(&dir)?, Some(marker.clone()))?;
        Ok((self.node.identity(id, &tls.name().cluster).peers(peers).join(self.join), marker))
    }
}

/// Opens or restores the application on a thread for blocking work, since that takes long with a large state.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
) -> Result<T, StartError> {
    joined(tokio::task::spawn_blocking(work).await).unwrap_or(Err(StartError::Died))
}
