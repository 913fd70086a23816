//! What the tasks and the handles of one node share.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raft_core::NodeId;
use raft_net::Reports;
use raft_node_api::ShardId;
use raft_node_replica::groups::{Groups, Opener};
use raft_node_replica::{Replica, ReplicaError, Replicated};
use tokio::sync::watch;

use crate::copies::Copies;
use crate::map::{Command, Map};
use crate::steps::Own;

/// Makes the application of a copy.
pub(crate) type Open<A> = Box<dyn Fn(ShardId) -> Opener<A> + Send + Sync>;

/// How far a node can trust its map. After a start it applies the map's log again, and so sees old maps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// No copy serves yet, since its shard may have been recovered or deleted while the node was away.
    #[default]
    Starting,
    /// The home group has not answered in time. The copies on the disk serve, and none is made or removed.
    Unconfirmed,
    /// The map is at least as new as it was at the node's start.
    Confirmed,
}

/// The map as this node has applied it.
#[derive(Clone, Default)]
pub(crate) struct Known {
    pub(crate) map: Arc<Map>,
    pub(crate) phase: Phase,
}

pub(crate) struct Host<A> {
    pub(crate) own: Own,
    pub(crate) zone: Option<String>,
    pub(crate) home: Replica<Map>,
    pub(crate) groups: Groups<A>,
    pub(crate) open: Open<A>,
    pub(crate) answers_queries: bool,
    pub(crate) copies: Copies<A>,
    pub(crate) known: watch::Sender<Known>,
}

impl<A: Replicated> Host<A> {
    pub(crate) fn map(&self) -> Arc<Map> {
        self.known.borrow().map.clone()
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.groups.home_router().policy.timeout
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.home.raft().leader().has_changed().is_err()
    }

    /// Runs a task until the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.groups.host().spawn(task);
    }

    /// The address of a member of the home group.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        self.home.raft().addresses().borrow().get(&node).cloned()
    }

    /// This node, and those that are connected to it.
    pub(crate) fn connected(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.home.raft().reports().map_or_default(Reports::connected_peers);
        nodes.insert(self.own.id);
        nodes
    }

    /// Takes over the map that the home group has applied.
    pub(crate) async fn refresh(&self) -> Result<Arc<Map>, ReplicaError> {
        self.home.read_stale_async(|map| self.publish(map, Phase::Starting)).await
    }

    /// The map with every change that was acknowledged before the call.
    pub(crate) async fn newest_map(&self) -> Result<Arc<Map>, ReplicaError> {
        self.home.read(|map| self.publish(map, Phase::Confirmed)).await
    }

    /// To be called with the home group's state locked, so that no older map follows a newer one.
    fn publish(&self, map: &Map, phase: Phase) -> Arc<Map> {
        self.known.send_if_modified(|known| {
            let is_news = known.phase < phase || *known.map != *map;
            if is_news {
                *known = Known { map: Arc::new(map.clone()), phase: phase.max(known.phase) };
            }
            is_news
        });
        self.map()
    }

    /// Changes the map, and returns a map that has the change.
    pub(crate) async fn submit(&self, command: Command) -> Result<Arc<Map>, ReplicaError> {
        self.home.submit(command).await??;
        self.newest_map().await.map_err(|error| error.after(Some("the map has been changed")))
    }

    /// This node's copy of a shard, if it may serve calls. One that has no vote is being filled, or has been removed.
    pub(crate) fn serving(&self, shard: ShardId) -> Option<Replica<A>> {
        let (generation, copy) = self.copies.get(shard)?;
        let members = copy.raft().watch().borrow().membership.clone();
        (members.is_voter(self.own.id) && self.known.borrow().lets_serve(shard, generation, members.voters().len()))
            .then_some(copy)
    }
}

impl Known {
    /// Whether a copy may serve calls, whose group has so many `voters`.
    pub(crate) fn lets_serve(&self, shard: ShardId, generation: u32, voters: usize) -> bool {
        // It may be left from a restore or a recovery that has not reached the map, or has not filled its other copies.
        if generation > 1 && voters == 1 && self.map.lacks(shard.group(generation)) {
            return false;
        }
        let is_barred = match self.map.shards.get(&shard) {
            Some(entry) => generation < entry.generation || generation == entry.generation && entry.is_filling,
            None => self.map.deleted.contains(&shard),
        };
        self.phase > Phase::Starting && !is_barred
    }
}
