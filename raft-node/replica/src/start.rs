//! Starts, restores or recovers a node whose home group is a replica: that of the user, or the map of the shards.

use std::path::Path;
use std::sync::Arc;

use raft_net::PeerIdentity;
use raft_node_client::Dialler;
use raft_node_cluster::node::{ClusterNode, Repairs, Settings};
use raft_node_runtime::repair::{Cause, Repair};
use raft_node_runtime::{Backup, Builder, NodeSettings, StartError, Survivor, layout};
use raft_storage::Identity;
use tokio::sync::watch;

use crate::advice::{ForReplica, ForShards};
use crate::application::marker::{Marker, Owner};
use crate::application::replicated::{Replicated, State};
use crate::handle::{Node, Replica};
use crate::machine::opener::{Opener, blocking};
use crate::machine::{Machine, backup};
#[cfg(feature = "monitoring")]
use crate::observer::Observer;
use crate::peers::{members, route};
use crate::settings::ReplicaSettings;
use crate::state::home::Home;
use crate::state::shared::Shared;

/// A home group that is yet to be opened.
pub(crate) struct HomeGroup<A> {
    pub(crate) settings: ReplicaSettings<A>,
    pub(crate) opener: Opener<A>,
    /// Only on a node with shards.
    pub(crate) shards: Option<Home>,
}

/// A start that has failed, and what is needed to repair the node if the cause is corruption.
#[derive(Debug)]
pub struct StartFailure {
    error: StartError,
    repair: Option<Box<(Repair, Dialler)>>,
}

impl StartFailure {
    /// Has the cluster remove the node, so that its next start sets its files aside and joins as a new member.
    ///
    /// # Errors
    /// That of the start, if it was not about corruption or a repair is not safe.
    pub async fn prepare_repair(self) -> Result<(), StartError> {
        let Some((repair, dialler)) = self.repair.as_deref().filter(|_| self.error.is_damage()) else {
            return Err(self.error);
        };
        let prepared = repair.prepare(dialler, &Cause::Damage(self.error.to_string())).await;
        prepared.map_err(|why| {
            tracing::error!("the node does not repair itself: {why}");
            self.error
        })
    }
}

impl From<StartError> for StartFailure {
    fn from(error: StartError) -> Self {
        StartFailure { error, repair: None }
    }
}

impl From<StartFailure> for StartError {
    fn from(failure: StartFailure) -> Self {
        failure.error
    }
}

/// Takes the node's id and the name of its cluster from its certificate.
pub(crate) fn identify(node: &mut NodeSettings) -> Result<Identity, StartError> {
    let name = node.tls()?.name();
    let PeerIdentity::Node(id) = name.identity else {
        return Err(StartError::Setting(format!("the certificate is for {name}, but a node needs a node's")));
    };
    let identity = Identity::new(&name.cluster, id);
    Ok(node.identity.insert(identity).clone())
}

impl<A: Replicated> HomeGroup<A> {
    pub(crate) async fn start(self, mut node: NodeSettings) -> Result<Replica<A>, StartFailure> {
        let Identity { cluster, node: id } = identify(&mut node)?;
        // Before a repair that is under way sets files aside.
        self.owner().check(node.data_dir()?)?;
        node.service_limits.request_bytes = node.service_limits.request_bytes.max(node.home_config()?.max_entry_bytes);
        let dialler = node.dialler()?;
        let tls = node.tls()?.clone();
        let host = Arc::new(ClusterNode::open(Settings {
            id,
            cluster,
            data_dir: node.data_dir()?.to_owned(),
            layout: layout::Layout::default(),
            tls: node.renewed_tls.clone().unwrap_or_else(|| watch::channel(tls).1),
            dialler: dialler.clone(),
            limits: node.service_limits,
            policy: route::policy(self.settings.timeout),
            repairs: Repairs::AfterDamage,
        })?);
        match Box::pin(self.launch(node, host.clone())).await {
            Ok(replica) => {
                let raft = replica.raft().clone();
                tokio::spawn(async move {
                    let _ = raft.stopped().await;
                    host.close().await;
                });
                Ok(replica)
            }
            Err(error) => {
                host.close().await;
                Err(StartFailure { error, repair: Some(Box::new((host.repair().clone(), dialler))) })
            }
        }
    }

    async fn launch(self, mut node: NodeSettings, host: Arc<ClusterNode>) -> Result<Replica<A>, StartError> {
        let id = node.identity()?.node;
        let own = node.peers.get(&id).cloned();
        if own.is_none() && !node.home.joins() && !host.repair().joins() {
            return Err(StartError::Setting(format!(
                "node {id} is not among its `peers`: list all initial voters, or set `join(true)` to add it to a cluster"
            )));
        }
        node.listen = Some(node.listen.or_else(|| own.as_ref()?.parse().ok()).ok_or(StartError::Missing("listen"))?);
        normalize_peers(&mut node)?;
        let owner = self.owner();
        node.advice = match owner {
            Owner::Replica => &ForReplica,
            Owner::Shards => &ForShards,
        };

        let HomeGroup { settings, opener, shards } = self;
        let mut shared = settings.shared();
        shared.home = shards;
        // Where certificates name hosts, only an operator changes an address.
        if !node.tls()?.names_hosts() {
            shared.own_address = node.peers.get(&id).cloned();
        }
        let shared = Arc::new(shared);
        #[cfg(feature = "monitoring")]
        let metrics_address = monitor(&host, settings.metrics, &shared).await?;
        #[cfg(not(feature = "monitoring"))]
        let metrics_address = None;

        let state = State::default();
        let machine = Machine::new(state.clone(), shared.clone());
        let dir = node.data_dir()?.to_owned();
        let (machine, marker) = blocking(move || opener.open(machine, &dir, owner)).await?;
        let service =
            host.start(node, machine, |router| settings.service(router, shared.clone(), state.clone())).await?;
        // Only now is the directory known to be this node's.
        marker.raise(0);
        let node = Node { metrics_address, ..Node::new(service.router.clone(), shared, host) };
        Ok(Replica::new(node, state))
    }

    pub(crate) fn restore(self, mut node: NodeSettings, backup: &Path) -> Result<Backup, StartError> {
        let forget_repair = forget_repair(&mut node)?;
        let (stopped, marker) = self.open_stopped(node)?;
        let restored = backup::restore(stopped, backup)?;
        marker.raise(0);
        forget_repair().map(|()| restored)
    }

    pub(crate) fn survivor(self, mut node: NodeSettings) -> Result<Survivor, StartError> {
        let forget_repair = forget_repair(&mut node)?;
        Ok(self.open_stopped(node)?.0.survivor()?.prepared_by(forget_repair))
    }

    /// Opens the application for work on the files of a node that does not run.
    fn open_stopped(self, mut node: NodeSettings) -> Result<(Builder<Machine<A>>, Arc<Marker>), StartError> {
        normalize_peers(&mut node)?;
        let owner = self.owner();
        let mut shared = self.settings.shared();
        shared.home = self.shards;
        let machine = Machine::new(State::default(), Arc::new(shared));
        let (machine, marker) = self.opener.open(machine, node.data_dir()?, owner)?;
        Ok((Builder::new(node, machine), marker))
    }

    fn owner(&self) -> Owner {
        if self.shards.is_some() { Owner::Shards } else { Owner::Replica }
    }
}

fn normalize_peers(node: &mut NodeSettings) -> Result<(), StartError> {
    for (id, address) in &mut node.peers {
        *address = members::checked(*id, address).map_err(StartError::Setting)?;
    }
    Ok(())
}

/// What gives up a repair that was under way. The next start would set the files aside that the cluster begins from.
fn forget_repair(
    node: &mut NodeSettings,
) -> Result<impl FnOnce() -> Result<(), StartError> + Send + Sync + use<>, StartError> {
    let Identity { cluster, node: id } = identify(node)?;
    let dir = node.data_dir()?.to_owned();
    Ok(move || Repair::forget(&dir, &cluster, id).map_err(|source| StartError::data_dir(&dir, source)))
}

/// Has the `node` monitored if there is an `address` for its metrics. Returns where they are served.
#[cfg(feature = "monitoring")]
async fn monitor(
    node: &ClusterNode,
    address: Option<std::net::SocketAddr>,
    shared: &Arc<Shared>,
) -> Result<Option<std::net::SocketAddr>, StartError> {
    let Some(address) = address else { return Ok(None) };
    let served = node.serve_metrics(address, node.monitor(Observer::new(shared.clone()))).await;
    served.map(Some).map_err(|error| StartError::Setting(format!("cannot listen at {address} for `metrics`: {error}")))
}
