//! Rebuilds one copy, and replaces a lost node. A damaged node is repaired by [`raft_node_runtime::repair`].

use raft_core::NodeId;
use raft_node_api::ShardId;
use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::GroupError;
use raft_node_runtime::cluster::status::fetch_group;
use raft_node_runtime::repair::Departure;
use tokio::time::{Instant, sleep};

use super::waiting::{PAUSE, failed};
use crate::condition::ANSWER_WITHIN;
use crate::handle::Shards;
use crate::map::MapError;

impl<A: Replicated> Shards<A> {
    /// Rebuilds this node's copy of a shard from the other copies, after a failure or damage. The shard commits the removal
    /// of the copy, and only then are its files deleted. Returns when the new copy votes.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if this node has no copy, or the shard has no majority without it. The files stay then.
    pub async fn repair_copy(&self, shard: ShardId) -> Result<(), ReplicaError> {
        let own = self.id();
        let map = self.host.newest_map().await?;
        let entry = map.entry(shard)?;
        let voters = entry.voters();
        if !self.host.copies.generations(shard).contains(&entry.generation) {
            return Err(MapError::NoCopy { shard, node: own }.into());
        } else if voters.contains(&own) && voters.len() < 3 {
            return Err(ReplicaError::Refused(format!("shard {shard} has no quorum without the copy at node {own}")));
        }
        let group = shard.group(entry.generation);
        let held = self.follower.hold(shard).await.map_err(failed(shard))?;
        let departure = Departure {
            id: own,
            forwarder: &self.host.groups.home_router().forwarder,
            others: entry.holders().filter(|id| *id != own).collect(),
            timeout: self.host.timeout(),
        };
        departure.leave(&[group].into()).await.map_err(ReplicaError::Refused)?;
        // Until the map knows that a founder has left, its node would found the shard again instead of joining it.
        self.wait_for(|map| {
            let is_listed = map.entry(shard)?.voters().contains(&own);
            Ok(is_listed.then(|| format!("the map does not know yet that node {own} has left shard {shard}")))
        })
        .await?;
        let node = self.host.groups.node().clone();
        match self.host.groups.delete(group, async move { node.vacate_group(group).await }).await {
            // The copy has failed before it got a log.
            Ok(()) | Err(GroupError::Unknown { .. }) => drop(held),
            Err(error) => return Err(failed(shard)(error)),
        }
        self.wait_for(|map| {
            let entry = map.entry(shard)?;
            let is_missing = entry.wanted.contains(&own) && !entry.voters().contains(&own);
            Ok(is_missing.then(|| format!("the new copy of shard {shard} has no vote yet")))
        })
        .await
    }

    /// Replaces node `old`, which may be lost, by the node at `address`, which was started with
    /// [`join`](crate::ShardsBuilder::join) and an empty directory. The ids may be equal. Returns when all shards have their
    /// copies again. If the ids differ, `old` is [drained](Self::drain), so its copies go to the nodes with the fewest.
    ///
    /// # Errors
    /// See [`ReplicaError`]. Repeating the call is safe, and does what is left. A shard that has lost its majority holds
    /// the call up until it is [recovered](Self::recover).
    pub async fn replace_node(&self, old: NodeId, new: NodeId, address: &str) -> Result<(), ReplicaError> {
        if old == self.id() {
            return Err(ReplicaError::Refused(format!("node {old} cannot replace itself: ask another node")));
        }
        if old != new {
            self.add_node(new, address).await?;
            return self.remove_node(old).await;
        }
        self.host.home.replace_member(old, new, address).await?;
        for shard in self.host.newest_map().await?.shards.keys() {
            self.wait_for_vote(*shard, new).await?;
        }
        Ok(())
    }

    /// Asks the `node` itself, since the map may still report the vote of its former data directory.
    async fn wait_for_vote(&self, shard: ShardId, node: NodeId) -> Result<(), ReplicaError> {
        let forwarder = &self.host.groups.home_router().forwarder;
        let mut news = self.host.known.subscribe();
        let mut end = Instant::now() + self.wait;
        loop {
            let map = news.borrow_and_update().map.clone();
            let Some(entry) = map.shards.get(&shard).filter(|entry| entry.wanted.contains(&node)) else {
                return Ok(());
            };
            let asked = fetch_group(forwarder, node, shard.group(entry.generation), Instant::now() + ANSWER_WITHIN);
            if asked.await.is_ok_and(|status| status.has_vote()) {
                return Ok(());
            }
            sleep(PAUSE).await;
            // Other shards may have their turn first.
            if news.has_changed().unwrap_or(false) {
                end = Instant::now() + self.wait;
            } else if Instant::now() >= end {
                let why = format!(
                    "node {node} has no vote in shard {shard} yet; the nodes continue, repeat the call to wait"
                );
                return Err(self.host.explain_wait(Some(shard), ReplicaError::OutcomeUnknown(why)).await);
            }
        }
    }
}
