//! Starts, restores or recovers a node whose home group is a replica: that of the user, or the map of the shards.

use std::path::Path;
use std::sync::Arc;

use raft_net::PeerIdentity;
use raft_net::founding::Stated;
use raft_node_client::Dialler;
#[cfg(feature = "monitoring")]
use raft_node_cluster::monitoring::Monitoring;
use raft_node_remote::lineage::History;
use raft_node_runtime::layout::Layout;
use raft_node_runtime::repair::{Cause, Repair, Repairs};
use raft_node_runtime::startup::{self, Stored};
use raft_node_runtime::{Backup, Builder, EmptyNode, Node, NodeSettings, StartError, Survivor, founding};
use raft_storage::Identity;

use crate::advice::{ForReplica, ForShards};
use crate::application::marker::{Marker, Owner};
use crate::application::replicated::{Replicated, State};
use crate::handle::{Member, OwnNode, Replica};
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
        let repair = Repair::open(node.data_dir()?, Layout::default(), &cluster, id, Repairs::AfterDamage)?;
        let started = Box::pin(self.launch(node, &repair)).await;
        started.map_err(|error| StartFailure { error, repair: Some(Box::new((repair, dialler))) })
    }

    async fn launch(self, mut node: NodeSettings, repair: &Repair) -> Result<Replica<A>, StartError> {
        let id = node.identity()?.node;
        let own = node.peers.get(&id).cloned();
        if own.is_none() && !node.home.joins() && !repair.joins() {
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
        shared.bootstrap.clone_from(&node.bootstrap);
        // Where certificates name hosts, only an operator changes an address.
        if !node.tls()?.names_hosts() {
            shared.own_address = node.peers.get(&id).cloned();
        }
        name_as_stored(&shared, node.data_dir()?);
        let shared = Arc::new(shared);
        // Probes get an answer while the application is opened, which can take minutes.
        #[cfg(feature = "monitoring")]
        let monitoring = monitor(&mut node, repair, settings.metrics).await?;

        let state = State::default();
        let machine = Machine::new(state.clone(), shared.clone());
        let dir = node.data_dir()?.to_owned();
        let launching = async {
            let (machine, marker) = blocking(move || opener.open(machine, &dir, owner)).await?;
            Ok((Node::launch(node, repair.clone(), machine, route::policy(settings.timeout)).await?, marker))
        };
        let launched: Result<_, StartError> = launching.await;
        #[cfg(feature = "monitoring")]
        if let Some(monitoring) = monitoring.as_ref().filter(|_| launched.is_err()) {
            monitoring.close().await;
        }
        let (launched, marker) = launched?;

        let router = launched.router();
        let stated = router.raft.foundings().own();
        shared.feed.name_with(move || history_of(*stated.borrow()));
        let service = settings.service(router.clone(), shared.clone(), state.clone());
        let own = cfg_select! {
            feature = "monitoring" => match monitoring {
                Some(monitoring) => {
                    let node = monitoring.serve(launched, service, Observer::new(shared.clone())).await;
                    OwnNode { node, monitoring: Some(Arc::new(monitoring)) }
                }
                None => OwnNode { node: launched.serve(service).await, monitoring: None },
            },
            _ => OwnNode { node: launched.serve(service).await },
        };
        // Only now is the directory known to be this node's.
        marker.raise(0);
        // The node runs whether handles are left or not, and so does its port for metrics.
        let kept = own.clone();
        tokio::spawn(async move { kept.stopped().await });
        Ok(Replica::new(Member::new(router, shared, Some(own)), state))
    }

    pub(crate) fn restore(self, mut node: NodeSettings, backup: &Path) -> Result<Backup, StartError> {
        let (machine, marker) = self.open_stopped(&mut node)?;
        let restored = backup::restore(EmptyNode::new(node, machine), backup)?;
        marker.raise(0);
        Ok(restored)
    }

    pub(crate) fn survivor(self, mut node: NodeSettings) -> Result<Survivor, StartError> {
        let (machine, _) = self.open_stopped(&mut node)?;
        Builder::new(node, machine).survivor()
    }

    /// Opens the application for work on the files of a node that does not run.
    fn open_stopped(self, node: &mut NodeSettings) -> Result<(Machine<A>, Arc<Marker>), StartError> {
        identify(node)?;
        normalize_peers(node)?;
        let owner = self.owner();
        let mut shared = self.settings.shared();
        shared.home = self.shards;
        name_as_stored(&shared, node.data_dir()?);
        let machine = Machine::new(State::default(), Arc::new(shared));
        self.opener.open(machine, node.data_dir()?, owner)
    }

    fn owner(&self) -> Owner {
        if self.shards.is_some() { Owner::Shards } else { Owner::Replica }
    }
}

/// The history of a home group has the UUID of its cluster, since each restore and recovery draws a new one.
fn history_of(stated: Stated) -> Option<History> {
    let id = stated.id()?.0.get();
    Some(History { cluster: id, shard: None, id })
}

/// Names the history of a node that does not run yet. If the file cannot be read, a later step reports that.
fn name_as_stored(shared: &Shared, data_dir: &Path) {
    // An interrupted recovery may have replaced the UUID under which the changes were made.
    let is_recovering = Stored::read(data_dir).has(startup::Marker::Recovering);
    let history = founding::stored(data_dir).ok().and_then(history_of).filter(|_| !is_recovering);
    shared.feed.name_with(move || history);
}

fn normalize_peers(node: &mut NodeSettings) -> Result<(), StartError> {
    for (id, address) in &mut node.peers {
        *address = members::checked(*id, address).map_err(StartError::Setting)?;
    }
    Ok(())
}

/// Starts the monitoring of a `node` if there is an `address` for its metrics.
#[cfg(feature = "monitoring")]
async fn monitor(
    node: &mut NodeSettings,
    repair: &Repair,
    address: Option<std::net::SocketAddr>,
) -> Result<Option<Monitoring>, StartError> {
    let Some(address) = address else { return Ok(None) };
    let mut monitoring = Monitoring::new(node, repair.clone())?;
    let listening = monitoring.listen(address).await;
    listening.map_err(|error| StartError::Setting(format!("cannot listen at {address} for `metrics`: {error}")))?;
    Ok(Some(monitoring))
}
