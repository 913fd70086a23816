//! Starting a replica.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use raft_core::{Config, NodeId};
use raft_net::{Limits, PeerIdentity, TlsIdentity};
use raft_node_api::sessions::Once;
use raft_node_client::Forwarder;
use raft_node_runtime::server::{Service, ServiceLimits};
use raft_node_runtime::{Backup, Builder, Raft, SnapshotPolicy, StartError, Survivor};
use raft_storage::StoreOptions;
use tokio::sync::watch;

use super::admission::admission;
use super::app::App;
use super::handle::Replica;
use super::machine::{Machine, State};
use super::view::{self, View};
use super::{members, route, sessions};
use crate::cluster::route::Router;
use crate::repair::{Cause, Repair};

/// Long enough for an election, and for the first start, at which a node waits 5 s for peers that are missing.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Longer timeouts could overflow the clock.
const LONGEST_TIMEOUT: Duration = Duration::from_hours(365 * 24);

/// Collects what a [`Replica`] needs: [`tls`](Self::tls), [`data_dir`](Self::data_dir), and either
/// [`peers`](Self::peers) or [`join`](Self::join) and [`listen`](Self::listen).
#[must_use = "a builder does nothing until it is started"]
pub struct ReplicaBuilder<A> {
    node: Builder<Once<Machine<A>>>,
    state: State<A>,
    view: watch::Sender<View>,
    tls: Option<TlsIdentity>,
    renewed_tls: Option<watch::Receiver<TlsIdentity>>,
    peers: BTreeMap<NodeId, String>,
    listen: Option<SocketAddr>,
    dir: Option<PathBuf>,
    join: bool,
    timeout: Duration,
}

impl<A: App> Replica<A> {
    /// Begins to describe a node. `app` is the state before the first command: the same on all nodes and at each start.
    pub fn builder(app: A) -> ReplicaBuilder<A> {
        let (state, view) = (Arc::new(RwLock::new(Some(app))), watch::Sender::new(View::blank()));
        ReplicaBuilder {
            node: Raft::builder(Once::new(Machine::new(state.clone(), view.clone()))),
            state,
            view,
            tls: None,
            renewed_tls: None,
            peers: BTreeMap::new(),
            listen: None,
            dir: None,
            join: false,
            timeout: TIMEOUT,
        }
    }

    /// Starts the node that `builder` describes. If its files are damaged and a majority works without it, sets them aside,
    /// and starts a new node in its place, which gets its vote once it has caught up. `builder` is called for each start.
    ///
    /// All nodes must be started this way. When [`stopped`](Self::stopped) reports [damage](crate::Fatal::is_damage), call
    /// this again.
    ///
    /// # Errors
    /// As for [`ReplicaBuilder::start`]. If the error is about damage, the log says why there was no repair.
    pub async fn start_with_repair(mut builder: impl FnMut() -> ReplicaBuilder<A>) -> Result<Self, StartError> {
        loop {
            let mut builder = builder();
            let (id, tls) = builder.identity()?;
            let dir = builder.dir.as_deref().ok_or(StartError::Missing("data_dir"))?;
            let repair = Repair::open(dir, &tls.name().cluster, id, true)?;
            builder.join |= repair.joins();
            match builder.start_with(Some(repair.clone())).await {
                Err(error) if error.is_damage() => {
                    if let Err(why) = repair.prepare(&tls, &Cause::Damage(error.to_string())).await {
                        tracing::error!("the node does not repair itself: {why}");
                        return Err(error);
                    }
                }
                started => return started,
            }
        }
    }
}

impl<A: App> ReplicaBuilder<A> {
    /// This node's certificate, which also gives it its id and the name of its cluster.
    pub fn tls(self, tls: TlsIdentity) -> Self {
        ReplicaBuilder { tls: Some(tls), ..self }
    }

    /// Directory for the log and the snapshots. It is created if it does not exist.
    pub fn data_dir(self, dir: impl Into<PathBuf>) -> Self {
        let dir = dir.into();
        ReplicaBuilder { node: self.node.data_dir(&dir), dir: Some(dir), ..self }
    }

    /// The initial voters with their addresses (`host:port`), this node included. Give all of them the same list.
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

    /// See [`Builder::tune`].
    pub fn tune(self, tune: impl FnOnce(&mut Config) + Send + 'static) -> Self {
        ReplicaBuilder { node: self.node.tune(tune), ..self }
    }

    /// See [`Builder::snapshot_policy`].
    pub fn snapshot_policy(self, policy: SnapshotPolicy) -> Self {
        ReplicaBuilder { node: self.node.snapshot_policy(policy), ..self }
    }

    /// See [`Builder::storage_options`].
    pub fn storage_options(self, options: StoreOptions) -> Self {
        ReplicaBuilder { node: self.node.storage_options(options), ..self }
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
        self.start_with(None).await
    }

    async fn start_with(self, repair: Option<Repair>) -> Result<Replica<A>, StartError> {
        let (id, tls) = self.identity()?;
        let own = self.peers.get(&id);
        if own.is_none() && !self.join {
            return Err(StartError::Setting(format!(
                "node {id} is not among its `peers`: list all initial voters, or set `join(true)` to add it to a cluster"
            )));
        }
        let listen = self.listen.or_else(|| own?.parse().ok()).ok_or(StartError::Missing("listen"))?;
        let forwarder = Forwarder::new(&tls).map_err(|error| StartError::Setting(error.to_string()))?;
        let (state, view, timeout) = (self.state.clone(), self.view.clone(), self.timeout);
        let renewed = self.renewed_tls.clone().unwrap_or_else(|| watch::channel(tls.clone()).1);
        let (cluster, rules) = (tls.name().cluster.clone(), repair.clone());
        let node = self.into_node()?.listen(listen).accept_forwarding().serve_clients(|raft, clients| {
            let mut admission = admission::<A>(&raft);
            if let Some(repair) = rules {
                admission = repair.admission(&raft, admission);
            }
            Service::new(raft, cluster, ServiceLimits::default()).admission(admission).run(clients)
        });
        let raft = node.start().await?;
        if let Some(repair) = repair {
            tokio::spawn(repair.run(raft.clone(), renewed.clone(), false));
        }
        let (router, events) =
            (Arc::new(Router::new(raft.clone(), route::policy(timeout), forwarder, tls)), view.subscribe());
        let maintained = router.clone();
        tokio::spawn(async move { maintained.maintain(renewed).await });
        tokio::spawn(view::follow(raft, view));
        Ok(Replica::new(router, sessions::Pool::new(), state, events))
    }

    /// Prepares an empty directory to begin a cluster from a backup: see [`Builder::restore`].
    ///
    /// # Errors
    /// As there.
    pub fn restore(self, backup: &Path) -> Result<Backup, StartError> {
        self.into_node()?.restore(backup)
    }

    /// Opens a stopped node, to continue alone after a majority is lost: see [`Builder::survivor`].
    ///
    /// # Errors
    /// As there.
    pub fn survivor(self) -> Result<Survivor, StartError> {
        self.into_node()?.survivor()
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

    fn into_node(self) -> Result<Builder<Once<Machine<A>>>, StartError> {
        let (id, tls) = self.identity()?;
        let peers = self.peers.iter().map(|(id, address)| Ok((*id, members::checked(*id, address)?)));
        let peers = peers.collect::<Result<Vec<_>, String>>().map_err(StartError::Setting)?;
        Ok(self.node.identity(id, &tls.name().cluster).tls(tls).peers(peers).join(self.join))
    }
}
