//! What a restore and a recovery share: a shard begins a new generation, from a group that is founded on this node's disk.

use raft_core::{GroupId, NodeId};
use raft_node_api::ShardId;
use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::GroupError;

use crate::copies::CopyState;
use crate::handle::Shards;
use crate::host::Host;
use crate::map::{Command, Map, MapError};

/// The error of a call whose work on this node's copy of `shard` has failed.
pub(super) fn failed(shard: ShardId) -> impl Fn(GroupError) -> ReplicaError {
    move |error| match error {
        GroupError::ShuttingDown => ReplicaError::Stopped,
        error => ReplicaError::Refused(format!("shard {shard}: {error}")),
    }
}

impl<A: Replicated> Host<A> {
    /// A generation that nobody else gets. Two nodes that founded the same group would have two histories in it.
    pub(super) async fn reserve_generation(&self) -> Result<u32, ReplicaError> {
        loop {
            let map = self.newest_map().await?;
            let unlisted = map.nodes.values().flat_map(|node| node.unlisted.iter().copied());
            let own = self.copies.all().into_iter().map(|(group, _)| group);
            let highest = unlisted.chain(own).filter_map(ShardId::of).map(|(_, generation)| generation).max();
            let generation = highest.unwrap_or(1).max(map.reserved_generation).saturating_add(1);
            match self.home.submit(Command::Reserve { generation }).await? {
                Err(MapError::Reserved) => {}
                outcome => return Ok(outcome.map(|()| generation)?),
            }
        }
    }

    /// The generations of a shard on this node's disk, in their order.
    pub(super) async fn stored_generations(&self, shard: ShardId) -> Result<Vec<u32>, ReplicaError> {
        let groups = self.groups.node().stored_groups().await.map_err(failed(shard))?;
        Ok(groups.into_iter().filter_map(ShardId::of).filter(|(id, _)| *id == shard).map(|(_, it)| it).collect())
    }

    /// Enters the founded `generation` into the map, if the shard's generation there is still `after`. A group that the map
    /// refuses is deleted. The caller holds the shard.
    pub(super) async fn renew(
        &self,
        shard: ShardId,
        after: Option<u32>,
        generation: u32,
        wanted: Vec<NodeId>,
    ) -> Result<Result<(), MapError>, ReplicaError> {
        let command = Command::Renew { shard, after, generation, founder: self.own.id, disk: self.own.disk, wanted };
        let outcome = self.home.submit(command).await?;
        if outcome.is_err() {
            self.delete_for_good(shard.group(generation)).await.map_err(failed(shard))?;
        }
        self.newest_map().await.map_err(|error| error.after(Some("the map may have been changed")))?;
        Ok(outcome)
    }

    pub(super) async fn delete_for_good(&self, group: GroupId) -> Result<(), GroupError> {
        let node = self.groups.node().clone();
        self.groups.delete(group, async move { node.force_delete_group(group).await }).await
    }
}

impl<A: Replicated> Shards<A> {
    /// Waits until at most `left` of the renewed `shards` lack copies.
    pub(super) async fn wait_until_filled<I: Iterator<Item = ShardId>>(
        &self,
        shards: impl Fn() -> I,
        left: usize,
    ) -> Result<(), ReplicaError> {
        let filling = |map: &Map| -> Vec<_> {
            let entries = shards().filter_map(|shard| Some((shard, map.shards.get(&shard)?)));
            entries.filter(|(_, entry)| entry.is_filling).map(|(shard, entry)| (shard, entry.generation)).collect()
        };
        let filled = self.wait_for(|map| {
            Ok(filling(map).get(left).map(|(shard, _)| format!("shard {shard} does not have all its copies yet")))
        });
        // The program may be too old for the state, say.
        let has_failed = async {
            let mut states = self.host.copies.watch();
            loop {
                for key in filling(&self.host.map()) {
                    if let Some(CopyState::Failed(_, why)) = states.borrow().get(&key) {
                        return ReplicaError::OutcomeUnknown(format!("shard {} cannot be opened: {why}", key.0));
                    }
                }
                let _ = states.changed().await;
            }
        };
        tokio::select! {
            biased;
            outcome = filled => outcome,
            error = has_failed => Err(error),
        }
    }
}
