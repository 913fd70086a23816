//! The cluster under load: one of this project, or a peer such as etcd. The code that measures treats both alike.

use std::rc::Rc;

use anyhow::{Context, Result};
use raft_core::NodeId;
use raft_net::{ClientEndpoint, Limits, TlsIdentity};
use raft_node::Consistency;
use raft_node::client::{Client, ClientConfig};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::caller::{self, Caller};
use crate::cluster::{Description, Leadership, Observer, agreed};
use crate::lane::Lane;
use crate::lines::{Lanes, Line, Loop};
use crate::meter::Meter;
use crate::peers::etcd::Etcd;
use crate::probe::Counters;
use crate::scenario::Call;
use crate::workload::Workload;

/// A running cluster.
pub(crate) enum Target {
    /// Of this project, of this build or another.
    Raft(Box<RaftCluster>),
    /// Of etcd.
    Etcd(Rc<Etcd>),
}

/// State of a cluster at one moment.
pub(crate) struct Moment {
    /// The leader, if all nodes agree on it.
    pub(crate) leadership: Option<Leadership>,
    /// Its counters.
    pub(crate) counters: Counters,
}

impl Target {
    /// The processes of the nodes.
    pub(crate) fn pids(&self) -> &[u32] {
        match self {
            Target::Raft(cluster) => &cluster.pids,
            Target::Etcd(etcd) => etcd.pids(),
        }
    }

    /// Waits for a leader.
    pub(crate) async fn leadership(&self) -> Result<Leadership> {
        match self {
            Target::Raft(cluster) => cluster.observer.leadership().await,
            Target::Etcd(etcd) => etcd.leadership().await,
        }
    }

    /// Reads leadership and counters from all nodes.
    pub(crate) async fn look(&self) -> Result<Moment> {
        match self {
            Target::Raft(cluster) => cluster.look().await,
            Target::Etcd(etcd) => etcd.look().await,
        }
    }

    /// Puts of `value_size` bytes over `keys` keys, in the protocol of the cluster's nodes.
    pub(crate) fn workload(&self, keys: u64, value_size: usize, seed: u64) -> Result<Workload> {
        match self {
            Target::Raft(_) => Workload::new(keys, value_size, seed),
            Target::Etcd(_) => crate::peers::etcd::workload(keys, value_size, seed),
        }
    }

    /// Makes `percent` of 100 requests of a [workload](Self::workload) gets of the same keys.
    pub(crate) fn reading(&self, puts: Workload, percent: u32, consistency: Consistency) -> Result<Workload> {
        match self {
            Target::Raft(_) => puts.reading(percent, consistency),
            Target::Etcd(_) => crate::peers::etcd::reading(puts, percent, consistency),
        }
    }

    /// All nodes but `leader`.
    pub(crate) fn others(&self, leader: NodeId) -> Vec<NodeId> {
        let all: Vec<NodeId> = match self {
            Target::Raft(cluster) => cluster.description.nodes.iter().map(|node| NodeId(node.id)).collect(),
            Target::Etcd(etcd) => etcd.members(),
        };
        all.into_iter().filter(|id| *id != leader).collect()
    }

    /// Makes `count` connections, to `nodes` in turn, the n-th of which sends what `workload(n)` makes.
    pub(crate) async fn connect(
        &self,
        nodes: &[NodeId],
        kind: Loop,
        count: u32,
        meter: &Rc<Meter>,
        workload: impl Fn(u32) -> Result<Workload>,
    ) -> Result<Lanes> {
        let mut lanes = Lanes { all: Vec::new(), tasks: JoinSet::new() };
        for (number, &node) in (0..count).zip(nodes.iter().cycle()) {
            let line: Rc<dyn Line> = match self {
                Target::Raft(cluster) => {
                    let connection = cluster.connect(node).await?;
                    let lane = Lane::new(connection, kind, meter.clone(), workload(number)?);
                    lanes.tasks.spawn_local(lane.clone().run());
                    lane
                }
                Target::Etcd(etcd) => {
                    etcd.connect(node, kind, meter.clone(), workload(number)?, &mut lanes.tasks).await?
                }
            };
            lanes.all.push(line);
        }
        Ok(lanes)
    }

    /// Makes `count` clients of the library, the n-th of which makes calls with what `workload(n)` draws.
    pub(crate) async fn callers(
        &self,
        call: Call,
        count: u32,
        meter: &Rc<Meter>,
        workload: impl Fn(u32) -> Result<Workload>,
    ) -> Result<Lanes> {
        let mut lanes = Lanes { all: Vec::new(), tasks: JoinSet::new() };
        let (returned, calls) = mpsc::unbounded_channel();
        lanes.tasks.spawn_local(caller::count(calls, meter.clone()));
        for number in 0..count {
            let client = match self {
                Target::Raft(cluster) => cluster.client(call != Call::PutWithoutSession)?,
                Target::Etcd(_) => anyhow::bail!("our client cannot speak to etcd"),
            };
            lanes.all.push(Rc::new(Caller::open(client, call, workload(number)?, returned.clone()).await?));
        }
        Ok(lanes)
    }

    /// Ends all connections.
    pub(crate) async fn close(&self) {
        match self {
            Target::Raft(cluster) => cluster.close().await,
            Target::Etcd(_) => {}
        }
    }
}

/// A cluster of this project.
pub(crate) struct RaftCluster {
    description: Description,
    pids: Vec<u32>,
    tls: TlsIdentity,
    endpoint: ClientEndpoint,
    observer: Observer,
}

/// The nodes inherit this variable, and then dial each other over TCP. The load follows them.
fn is_over_tcp() -> bool {
    std::env::var_os("RAFT_NODE_TCP_AT_ONCE").is_some_and(|value| value == "true")
}

impl RaftCluster {
    /// Must be called within a tokio runtime.
    pub(crate) fn new(description: Description, tls: &TlsIdentity) -> Result<Self> {
        let observer = Observer::new(&description, tls.clone())?;
        let endpoint = ClientEndpoint::new(tls, Limits::default()).context("no UDP socket")?;
        let endpoint = if is_over_tcp() { endpoint.over_tcp() } else { endpoint };
        let pids = description.nodes.iter().filter_map(|node| node.pid).collect();
        Ok(RaftCluster { description, pids, tls: tls.clone(), endpoint, observer })
    }

    async fn look(&self) -> Result<Moment> {
        let status = self.observer.status().await?;
        Ok(Moment { leadership: agreed(&status), counters: Counters::read(&status, &self.pids) })
    }

    async fn connect(&self, node: NodeId) -> Result<quinn::Connection> {
        let address = self.description.address(node)?.to_string();
        self.endpoint.connect(node, &address).await.with_context(|| format!("cannot connect to node {node}"))
    }

    fn client(&self, sessions: bool) -> Result<Client> {
        let mut config = ClientConfig::new(self.description.addresses(), self.tls.clone());
        config.sessions = sessions;
        if is_over_tcp() { Client::over_tcp(config) } else { Client::new(config) }.context("no client")
    }

    async fn close(&self) {
        self.observer.close().await;
        self.endpoint.close().await;
    }
}
