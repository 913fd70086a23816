//! The handle through which a program uses its node.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raft_core::NodeId;
use raft_node_api::ShardId;
use raft_node_remote::Placement;
use raft_node_replica::{Replica, ReplicaError, Replicated};
use raft_node_runtime::cluster::trouble::Trouble;
use raft_node_runtime::{Fatal, Raft};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::copies::CopyState;
use crate::follow::Follower;
use crate::host::Host;
use crate::shard::Shard;
use crate::troubles::{self, Findings};
use crate::{overview, report};

/// A node that has copies of some shards, and reaches all of them. Every call works on any node.
///
/// Clones are handles to the same node. It runs until [`shutdown`](Self::shutdown) or a failure, whether handles are left
/// or not. A copy whose application fails stops alone.
pub struct Shards<A> {
    pub(crate) host: Arc<Host<A>>,
    pub(crate) follower: Arc<Follower<A>>,
    findings: Arc<parking_lot::Mutex<Findings>>,
    /// Locked while a new shard is placed, so that each choice knows the earlier ones.
    pub(crate) placing: Arc<Mutex<Placing>>,
    /// For how long a call waits for the nodes while the map does not change.
    pub(crate) wait: Duration,
}

/// What the placement of a shard keeps for the next one.
#[derive(Default)]
pub(crate) struct Placing {
    /// Until when [`create`](Shards::create) waits for members that are not in the map yet.
    pub(crate) late_members_end: Option<Instant>,
    /// The nodes that have not answered. They are asked again once they are connected.
    pub(crate) silent: BTreeSet<NodeId>,
}

impl<A: Replicated> Shards<A> {
    pub(crate) fn new(host: Arc<Host<A>>, follower: Arc<Follower<A>>) -> Self {
        let findings = troubles::watch(host.clone(), &follower);
        report::serve(&host, findings.clone());
        Shards { wait: host.timeout(), host, follower, findings, placing: Arc::default() }
    }

    /// A handle whose calls [wait](Self::wait) so long.
    pub(crate) fn waiting_for(&self, wait: Duration) -> Self {
        Shards { wait, ..self.clone() }
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.host.own.id
    }

    /// The way to a shard, wherever its copies are. It costs little, so there is no need to keep it.
    pub fn shard(&self, shard: ShardId) -> Shard<A> {
        Shard::new(self.host.clone(), shard)
    }

    /// This node's copy of a shard, if it has one with a vote. It is for reads with a closure, and for events.
    ///
    /// The copy stops when it is moved away. Its calls that change members are refused: use
    /// [`move_copy`](Self::move_copy).
    pub fn local(&self, shard: ShardId) -> Option<Replica<A>> {
        self.host.serving(shard)
    }

    /// The shards of which this node has a copy, in their order. That includes copies which are being filled, or have failed.
    pub fn local_shards(&self) -> Vec<ShardId> {
        let copies = self.host.copies.all().into_iter().filter(|(_, state)| !matches!(state, CopyState::SetAside));
        let mut shards: Vec<_> = copies.filter_map(|(group, _)| Some(ShardId::of(group)?.0)).collect();
        shards.dedup();
        shards
    }

    /// The map, with every change that was acknowledged before the call.
    ///
    /// # Errors
    /// [`ReplicaError::Unavailable`] if a majority of all nodes does not answer, or [`ReplicaError::Stopped`].
    pub async fn placement(&self) -> Result<Placement, ReplicaError> {
        Ok(overview::of(&*self.host.newest_map().await?))
    }

    /// Waits until this node has the newest map, and has opened its copies. If it
    /// [keeps changes](crate::ShardsBuilder::keep_changes), the copies have also fetched the changes that the others keep. A copy
    /// first waits until it has caught up, for up to the timeout. Other calls do not need this, but a rolling restart does, before it stops the next node.
    ///
    /// # Errors
    /// [`ReplicaError::Unavailable`] after the timeout, or [`ReplicaError::Stopped`].
    pub async fn ready(&self) -> Result<(), ReplicaError> {
        let end = Instant::now() + self.host.timeout();
        self.host.newest_map().await?;
        let late =
            |_| ReplicaError::Unavailable("this node still opens its copies, or fetches their changes".to_owned());
        tokio::select! {
            biased;
            _ = self.raft().stopped() => Err(ReplicaError::Stopped),
            outcome = timeout_at(end, self.host.backfilled()) => outcome.map_err(late),
        }
    }

    /// What this node found wrong with shards at its last check, the worst first. It checks once a second. Some
    /// troubles concern its own copies, so ask every node.
    ///
    /// The check uses the map, the connections and the node's own copies, so it wakes no shard that sleeps. The node
    /// also asks eight other nodes a second which of their copies have failed or are empty; such a copy does not count
    /// as running. A node that gets no map lists only the troubles of its own copies.
    pub fn troubles(&self) -> Vec<(ShardId, Trouble)> {
        self.findings.lock().troubles.clone()
    }

    /// Stops the node, and waits for its end. It first hands over the shards that it leads.
    ///
    /// # Errors
    /// As for [`stopped`](Self::stopped).
    pub async fn shutdown(&self) -> Result<(), Arc<Fatal>> {
        self.host.home.shutdown().await
    }

    /// Waits until the node has stopped. This is how you learn of a failed disk.
    ///
    /// # Errors
    /// The failure that made it stop, if it was not asked to.
    pub async fn stopped(&self) -> Result<(), Arc<Fatal>> {
        self.host.home.stopped().await
    }

    /// Where the node serves its metrics, if it does.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.host.home.metrics_address()
    }

    /// The home group, which keeps the map and has all nodes as members. For its status, and for the node's address.
    pub fn raft(&self) -> &Raft {
        self.host.home.raft()
    }
}

impl<A> Clone for Shards<A> {
    fn clone(&self) -> Self {
        Shards {
            host: self.host.clone(),
            follower: self.follower.clone(),
            findings: self.findings.clone(),
            placing: self.placing.clone(),
            wait: self.wait,
        }
    }
}

impl<A> fmt::Debug for Shards<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards").field("id", &self.host.own.id).finish_non_exhaustive()
    }
}
