//! A cluster in one process, to test an [`App`] or a [`DiskApp`](crate::DiskApp).
//!
//! ```
//! # use raft_node_replica as raft_node;
//! use raft_node::testing::TestCluster;
//! # #[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
//! # struct Counter(u64);
//! # impl raft_node::App for Counter {
//! #     type Command = u64;
//! #     type Reply = u64;
//! #     fn apply(&mut self, add: u64) -> u64 { self.0 += add; self.0 }
//! # }
//!
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! let mut cluster = TestCluster::<Counter>::start(3).await?;
//! let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
//! assert_eq!(follower.submit(2).await?, 2);
//! cluster.crash(leader.id()).await?;
//! assert_eq!(follower.submit(3).await?, 5);
//! cluster.restart(leader.id()).await?;
//! cluster.compare().await?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod clocks;
mod conformance;
mod network;
mod remotes;
mod tested;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use raft_core::NodeId;
use raft_net::TlsIdentity;
use raft_net::pki::{CertificateAuthority, DEFAULT_VALIDITY, PkiError};
use raft_node_runtime::{Fatal, StartError};
use tempfile::TempDir;
use tokio::task::JoinSet;

use self::clocks::Offsets;
pub use self::conformance::check_disk_app;
use self::network::Network;
pub use self::tested::{TestBuilder, Tested};
use crate::state::ignored_deadline::IgnoredDeadline;
use crate::{App, Replica, ReplicaError, VerifyError};

const CLUSTER: &str = "test";

/// Why a call of a [`TestCluster`] has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TestError {
    /// The cluster has no such node, or it does not run.
    #[error("node {0} does not run")]
    NotRunning(NodeId),
    /// Too few nodes run and are connected.
    #[error("too few nodes run and are connected")]
    TooFew,
    /// The nodes have applied the same commands, and their states differ.
    #[error("the states of nodes {0} and {1} differ: is `apply` deterministic?")]
    Differs(NodeId, NodeId),
    /// A state that was written to a snapshot and restored is another one.
    #[error("the state of node {0} is changed by a snapshot and a restore")]
    Snapshot(NodeId),
    /// The checksums of the states differ, or a node has none.
    #[error(transparent)]
    Verify(#[from] VerifyError),
    /// A node has not started.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A node has failed.
    #[error(transparent)]
    Fatal(#[from] Arc<Fatal>),
    /// A node has not answered.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// A certificate cannot be made.
    #[error(transparent)]
    Certificate(#[from] PkiError),
    /// A directory, a socket or a snapshot has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Real nodes with the ids 1, 2 and so on, with logs in a temporary directory and QUIC on the loopback interface.
///
/// `A` is the application, and each node a [`Replica`] of it. With a builder of `Shards`, `A` is that type, and so is each
/// node. Leaders and members are then those of the home group.
///
/// Dropping the cluster stops the nodes and deletes their data.
///
/// # Panics
/// When it is dropped, if an application without [`USES_TIME`](App::USES_TIME) has had a deadline at any node.
pub struct TestCluster<A: Tested> {
    builder: Box<dyn Fn(NodeId) -> A::Builder + Send + Sync>,
    authority: CertificateAuthority,
    /// The nodes up to this id are the initial voters. The others join.
    founders: u64,
    /// The nodes that have lost their directory. They join, too.
    wiped: BTreeSet<NodeId>,
    addresses: BTreeMap<NodeId, String>,
    /// The home group of each node that runs, and the node itself.
    running: BTreeMap<NodeId, Replica<A::Home>>,
    nodes: BTreeMap<NodeId, A::Node>,
    network: Network,
    clock_offsets: Offsets,
    /// One for each start of a node.
    ignored_deadlines: Vec<IgnoredDeadline>,
    dir: TempDir,
}

impl<A: App> TestCluster<A> {
    /// Starts so many nodes with the default state, and waits for a leader.
    ///
    /// # Errors
    /// A node does not start, or no leader is elected.
    pub async fn start(nodes: u64) -> Result<Self, TestError>
    where
        A: Default,
    {
        Self::start_with(nodes, |_| Replica::builder(A::default())).await
    }

    /// Checks that the members that are not isolated have equal states, and that a snapshot keeps the state. No command
    /// may be in progress.
    ///
    /// # Errors
    /// [`TestError::Differs`], [`TestError::Snapshot`], or a member does not catch up.
    pub async fn compare(&self) -> Result<(), TestError>
    where
        A: PartialEq,
    {
        let leader = self.leader().await?;
        let members = leader.raft().status().await.map_err(|_| ReplicaError::Stopped)?.membership;
        let mut snapshot = Vec::new();
        leader.read(A::snapshot).await?.write_to(&mut snapshot)?;
        let copy = A::restore(&mut &snapshot[..])?;
        if !leader.read_stale(|state| *state == copy)? {
            return Err(TestError::Snapshot(leader.id()));
        }
        for node in self.connected().filter(|node| members.contains(node.id())) {
            if !node.read(|state| *state == copy).await? {
                return Err(TestError::Differs(leader.id(), node.id()));
            }
        }
        Ok(())
    }
}

impl<A: Tested> TestCluster<A> {
    /// Like [`start`](Self::start), with your own state or settings. `builder` is called at each start of a node. The
    /// cluster adds the certificate, the directory and the addresses.
    ///
    /// # Errors
    /// As for `start`.
    pub async fn start_with<B: TestBuilder<Tested = A>>(
        nodes: u64,
        builder: impl Fn(NodeId) -> B + Send + Sync + 'static,
    ) -> Result<Self, TestError> {
        let mut cluster = TestCluster {
            builder: Box::new(move |id| builder(id).into_builder()),
            authority: CertificateAuthority::generate(DEFAULT_VALIDITY)?,
            founders: nodes,
            wiped: BTreeSet::new(),
            addresses: BTreeMap::new(),
            running: BTreeMap::new(),
            nodes: BTreeMap::new(),
            network: Network::new()?,
            clock_offsets: Offsets::default(),
            ignored_deadlines: Vec::new(),
            dir: tempfile::tempdir()?,
        };
        for id in (1..=nodes).map(NodeId) {
            cluster.addresses.insert(id, cluster.network.add(id)?.to_string());
        }
        for id in (1..=nodes).map(NodeId) {
            cluster.launch(id, false).await?;
        }
        cluster.leader().await?;
        Ok(cluster)
    }

    /// A running node.
    ///
    /// # Errors
    /// [`TestError::NotRunning`].
    pub fn node(&self, id: NodeId) -> Result<A::Node, TestError> {
        self.nodes.get(&id).cloned().ok_or(TestError::NotRunning(id))
    }

    /// Waits until the nodes that are not isolated have a leader, and returns it.
    ///
    /// # Errors
    /// There is none within the nodes' timeout.
    pub async fn leader(&self) -> Result<A::Node, TestError> {
        self.node(self.home_leader().await?.id())
    }

    async fn home_leader(&self) -> Result<Replica<A::Home>, TestError> {
        loop {
            let mut asked = JoinSet::new();
            for node in self.connected() {
                let node = node.clone();
                asked.spawn(async move { node.ready().await });
            }
            let mut outcome = Err(TestError::TooFew);
            while outcome.is_err()
                && let Some(Ok(answer)) = asked.join_next().await
            {
                outcome = answer.map_err(TestError::from);
            }
            let leader = outcome?;
            if let Some(node) = self.connected().find(|node| node.id() == leader) {
                return Ok(node.clone());
            }
        }
    }

    /// Like [`leader`](Self::leader), but returns another voter that is not isolated.
    ///
    /// # Errors
    /// There is no leader, or no such voter.
    pub async fn follower(&self) -> Result<A::Node, TestError> {
        let leader = self.home_leader().await?;
        let members = leader.raft().status().await.map_err(|_| ReplicaError::Stopped)?.membership;
        let follower = self.connected().find(|node| node.id() != leader.id() && members.is_voter(node.id()));
        self.node(follower.ok_or(TestError::TooFew)?.id())
    }

    /// Cuts a node off from all others, until [`reconnect`](Self::reconnect) or a restart.
    pub fn isolate(&self, id: NodeId) {
        self.network.set_isolated(id, true);
    }

    /// Ends a node's isolation.
    pub fn reconnect(&self, id: NodeId) {
        self.network.set_isolated(id, false);
    }

    /// Drops all packets between two nodes, until [`restore_link`](Self::restore_link). Both still reach the others.
    pub fn cut_link(&self, one: NodeId, other: NodeId) {
        self.network.set_cut(one, other, true);
    }

    /// Lets packets pass between two nodes again.
    pub fn restore_link(&self, one: NodeId, other: NodeId) {
        self.network.set_cut(one, other, false);
    }

    /// Stops a node without a word to the others, as if its process was killed. Its directory stays.
    ///
    /// # Errors
    /// It does not run, or had failed before.
    pub async fn crash(&mut self, id: NodeId) -> Result<(), TestError> {
        let node = self.running.get(&id).cloned().ok_or(TestError::NotRunning(id))?;
        self.isolate(id);
        self.network.detach(id);
        let end = node.shutdown().await;
        self.running.remove(&id);
        self.nodes.remove(&id);
        Ok(end?)
    }

    /// Starts a node again from its directory. If it runs, it is [crashed](Self::crash) first.
    ///
    /// # Errors
    /// There is no such node, or it does not start.
    pub async fn restart(&mut self, id: NodeId) -> Result<A::Node, TestError> {
        if self.running.contains_key(&id) {
            self.crash(id).await?;
        }
        self.launch(id, false).await
    }

    /// Like [`restart`](Self::restart), as [`Replica::start_with_repair`] does it. Damage the node's
    /// [directory](Self::data_dir) after a [crash](Self::crash), and then call this.
    ///
    /// # Errors
    /// As for `restart`; also if the node is damaged, and the others need it.
    pub async fn restart_with_repair(&mut self, id: NodeId) -> Result<A::Node, TestError> {
        if self.running.contains_key(&id) {
            self.crash(id).await?;
        }
        self.launch(id, true).await
    }

    /// Starts one more node, which waits to be [added](Replica::add_voter). Returns its id and its address.
    ///
    /// # Errors
    /// It does not start.
    pub async fn start_spare(&mut self) -> Result<(NodeId, String), TestError> {
        let id = NodeId(self.addresses.len() as u64 + 1);
        let address = self.network.add(id)?.to_string();
        self.addresses.insert(id, address.clone());
        self.launch(id, false).await?;
        Ok((id, address))
    }

    /// Crashes a node, deletes its directory, and starts an empty one in its place, which gets its vote or stays a learner.
    /// It is sent a snapshot if the others have [compacted](raft_node_runtime::Raft::snapshot) their logs.
    ///
    /// # Errors
    /// There is no such node, the others are no majority, or the new node does not catch up.
    pub async fn wipe(&mut self, id: NodeId) -> Result<A::Node, TestError> {
        let address = self.addresses.get(&id).cloned().ok_or(TestError::NotRunning(id))?;
        if self.running.contains_key(&id) {
            self.crash(id).await?;
        }
        let leader = self.home_leader().await?;
        let members = leader.raft().status().await.map_err(|_| ReplicaError::Stopped)?.membership;
        std::fs::remove_dir_all(self.data_dir(id))?;
        self.wiped.insert(id);
        let node = self.launch(id, false).await?;
        if members.is_voter(id) {
            leader.replace_member(id, id, &address).await?;
        } else {
            leader.remove_member(id).await?;
            leader.add_learner(id, &address).await?;
        }
        self.running[&id].ready().await?;
        Ok(node)
    }

    /// Checks that all members have the same [checksum](App::checksum) of their states, as [`Replica::verify`] does.
    /// With shards, it checks the map and each shard.
    ///
    /// # Errors
    /// [`TestError::Verify`]; also if the application has no checksum, or a member is crashed or isolated.
    pub async fn verify(&self) -> Result<(), TestError> {
        self.home_leader().await?.verify().await?;
        let copies = self.connected().flat_map(|home| A::copies(&self.nodes[&home.id()]));
        // A copy without a vote is being filled, or has been removed.
        let voters = copies.filter(|copy| copy.raft().watch().borrow().membership.is_voter(copy.id()));
        let groups: BTreeMap<_, _> = voters.map(|copy| (copy.raft().group(), copy)).collect();
        for copy in groups.into_values() {
            copy.verify().await?;
        }
        Ok(())
    }

    /// The data directory of a node.
    pub fn data_dir(&self, id: NodeId) -> PathBuf {
        self.dir.path().join(format!("node-{id}"))
    }

    fn connected(&self) -> impl Iterator<Item = &Replica<A::Home>> {
        self.running.values().filter(|node| !self.network.is_isolated(node.id()))
    }

    async fn launch(&mut self, id: NodeId, repairs: bool) -> Result<A::Node, TestError> {
        if !self.addresses.contains_key(&id) {
            return Err(TestError::NotRunning(id));
        }
        let own = self.authority.issue_node(CLUSTER, id, DEFAULT_VALIDITY)?;
        let tls = TlsIdentity::from_pem(&self.authority.credentials().cert_pem, &own.cert_pem, &own.key_pem);
        let tls = tls.map_err(PkiError::from)?;
        let ignored_deadline = IgnoredDeadline::default();
        self.ignored_deadlines.push(ignored_deadline.clone());
        let describe = || {
            let mut builder = (self.builder)(id);
            let (node, replica) = A::settings(&mut builder);
            node.tls = Some(tls.clone());
            node.data_dir = Some(self.data_dir(id));
            node.listen = Some(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
            node.peers
                .extend(self.addresses.clone().into_iter().filter(|(peer, _)| peer.0 <= self.founders || *peer == id));
            node.change_home(|home| home.join(id.0 > self.founders || self.wiped.contains(&id)));
            replica.clock_offset = self.clock_offsets.of(id);
            replica.ignored_deadline = ignored_deadline.clone();
            builder
        };
        let node = A::start(&describe, repairs).await?;
        let home = A::home(&node);
        self.network.attach(id, home.raft().address(), home.forwarding_port());
        self.reconnect(id);
        self.running.insert(id, home);
        self.nodes.insert(id, node.clone());
        Ok(node)
    }
}

impl<A: Tested> fmt::Debug for TestCluster<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestCluster").field("running", &self.running.keys()).finish_non_exhaustive()
    }
}

/// Waits for the nodes, so that none writes into the directory while it is deleted.
impl<A: Tested> Drop for TestCluster<A> {
    fn drop(&mut self) {
        self.running.values().for_each(|node| node.raft().shutdown());
        let wait = || {
            let Ok(runtime) = tokio::runtime::Builder::new_current_thread().build() else { return };
            self.running.values().for_each(|node| drop(runtime.block_on(node.raft().stopped())));
        };
        // A thread of a runtime may not block on another runtime.
        std::thread::scope(|scope| drop(scope.spawn(wait)));
        match self.ignored_deadlines.iter().find_map(IgnoredDeadline::problem) {
            // The test has probably failed for this reason, and a second panic would abort the process.
            Some(problem) if std::thread::panicking() => eprintln!("{problem}"),
            Some(problem) => panic!("{problem}"),
            None => {}
        }
    }
}
