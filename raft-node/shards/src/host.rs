//! What the tasks and the handles of one node share.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raft_core::{GroupId, NodeId};
use raft_net::Reports;
use raft_node_api::ShardId;
use raft_node_replica::groups::{Groups, Opener};
use raft_node_replica::{Replica, ReplicaError, Replicated};
use raft_node_runtime::GroupError;
use tokio::sync::{Mutex, watch};

use crate::copies::{Copies, CopyState};
use crate::map::{Command, Map};
use crate::steps::Own;

/// Makes the application of a copy.
pub(crate) type Open<A> = Box<dyn Fn(ShardId) -> Opener<A> + Send + Sync>;

/// The map as this node has applied it.
#[derive(Clone, Default)]
pub(crate) struct Known {
    pub(crate) map: Arc<Map>,
    /// Whether the map is at least as new as it was at the node's start. Until then the node opens no copy: it applies the
    /// map's log again and sees old maps, and a shard may have been recovered or deleted while the node was away.
    pub(crate) is_confirmed: bool,
}

pub(crate) struct Host<A> {
    pub(crate) own: Own,
    pub(crate) zone: Option<String>,
    pub(crate) home: Replica<Map>,
    pub(crate) groups: Groups<A>,
    pub(crate) open: Open<A>,
    pub(crate) copies: Copies<A>,
    pub(crate) known: watch::Sender<Known>,
    /// Locked while the folder for temporary copies is in use. That limits the space which they take.
    pub(crate) scratch: Mutex<()>,
}

impl<A: Replicated> Host<A> {
    pub(crate) fn map(&self) -> Arc<Map> {
        self.known.borrow().map.clone()
    }

    pub(crate) fn confirmed_map(&self) -> Option<Arc<Map>> {
        let known = self.known.borrow();
        known.is_confirmed.then(|| known.map.clone())
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.groups.home_router().policy.timeout
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.home.raft().leader().has_changed().is_err()
    }

    /// Runs a task until the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.groups.node().spawn(task);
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
        self.home.read_stale_async(|map| self.publish(map, false)).await
    }

    /// The map with every change that was acknowledged before the call.
    ///
    /// The first such map since the start stops the node, if its shards contradict the node's number of shards. Later ones do
    /// not: one wrong `create`, at a node that sets no number yet, would stop all nodes that do.
    pub(crate) async fn newest_map(&self) -> Result<Arc<Map>, ReplicaError> {
        let confirm = |map: &Map| {
            let unchecked = self.groups.shard_count().filter(|_| !self.known.borrow().is_confirmed);
            unchecked.map_or(Ok(()), |count| map.check_count(count)).map(|()| self.publish(map, true))
        };
        match self.home.read(confirm).await? {
            Ok(map) => Ok(map),
            Err(error) => {
                let why = format!("{error}. Nothing is lost: start this node with the cluster's number of shards");
                Groups::<A>::stop_for_setting(&self.home, why.into()).await;
                Err(ReplicaError::Stopped)
            }
        }
    }

    /// To be called with the home group's state locked, so that no older map follows a newer one.
    fn publish(&self, map: &Map, is_confirmed: bool) -> Arc<Map> {
        self.known.send_if_modified(|known| {
            let is_news = is_confirmed && !known.is_confirmed || *known.map != *map;
            if is_news {
                if let Some(term) = map.restored_term(&known.map) {
                    self.groups.note_restored(term);
                }
                *known = Known { map: Arc::new(map.clone()), is_confirmed: is_confirmed || known.is_confirmed };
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

    /// Deletes the log and the files of a group that is not open. It can never be opened here again.
    pub(crate) async fn delete_for_good(&self, group: GroupId) -> Result<(), GroupError> {
        let node = self.groups.node().clone();
        self.groups.delete(group, async move { node.force_delete_group(group).await }).await
    }

    /// Waits until the node has opened its copies, and those that vote have fetched the changes that the others keep.
    pub(crate) async fn backfilled(&self) {
        // Neither channel closes.
        let _ = self.known.subscribe().wait_for(|known| known.is_confirmed).await;
        let mut states = self.copies.watch();
        for (group, _) in self.copies.all() {
            let Some(key @ (shard, _)) = ShardId::of(group) else { continue };
            let _ = states.wait_for(|states| !matches!(states.get(&key), Some(CopyState::Opening))).await;
            let votes = |copy: &Replica<A>| copy.raft().watch().borrow().membership.is_voter(self.own.id);
            if let Some((_, copy)) = self.copies.get(shard).filter(|(_, copy)| votes(copy)) {
                Groups::backfilled(&copy).await;
            }
        }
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
    /// The id of the history of a `group`, if that is a shard's present generation.
    pub(crate) fn history_id(&self, group: GroupId) -> Option<u64> {
        let (shard, generation) = ShardId::of(group)?;
        Some(self.map.shards.get(&shard).filter(|entry| entry.generation == generation)?.history_id(shard))
    }

    /// Whether a copy may serve calls, whose group has so many `voters`.
    pub(crate) fn lets_serve(&self, shard: ShardId, generation: u32, voters: usize) -> bool {
        let is_allowed = match self.map.shards.get(&shard) {
            // Until the map has a report, `create` may place the shard anew.
            Some(entry) => generation == entry.generation && !entry.is_filling && entry.members.is_some(),
            None if self.map.deleted.contains(&shard) => false,
            // A lone voter may be left from a restore or a recovery that has not reached the map.
            None => generation == 1 || voters > 1,
        };
        self.is_confirmed && is_allowed
    }
}
