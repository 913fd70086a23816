//! The calls that change the map, and wait until the nodes have followed.

use std::sync::Arc;

use raft_core::NodeId;
use raft_node_api::ShardId;
use raft_node_replica::{ReplicaError, Replicated};
use tokio::time::timeout;

use crate::handle::Shards;
use crate::map::{Command, Map};
use crate::placement;

/// A call of these changes the map, and then waits for the nodes. They go on even if the caller or its node is gone, and
/// each call can be repeated, on any node. A call gives up waiting when the map has not changed for the
/// [timeout](crate::ShardsBuilder::timeout), with [`ReplicaError::OutcomeUnknown`].
///
/// A move ends when the new copy has the shard's data on its disk, and the shard has committed the change. Only then is
/// the old copy deleted. A move to a node whose program is too old for the shard waits until that node is upgraded. A
/// node that is down gets a copy from `create`, `restore` or `drain` only if the others are too few, even if it is the
/// last of its zone.
impl<A: Replicated> Shards<A> {
    /// Deletes a shard for good. Each node deletes its copy as soon as it has the new map, which the call does not wait for.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if there has never been such a shard.
    pub async fn delete(&self, shard: ShardId) -> Result<(), ReplicaError> {
        self.host.submit(Command::Delete { shard }).await.map(drop)
    }

    /// Moves a copy, whatever the zones are. The shard serves meanwhile, and `from` keeps its vote until `to` has caught up.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if `from` has no copy, or `to` has one or is drained; or if another move overtakes this one.
    pub async fn move_copy(&self, shard: ShardId, from: NodeId, to: NodeId) -> Result<(), ReplicaError> {
        self.host.submit(Command::Move { shard, from, to }).await?;
        self.wait_for_moves(Some(shard), |map| {
            let entry = map.entry(shard)?;
            if entry.members.as_ref().is_some_and(|members| members.voters.contains(&to) && !members.contains(from)) {
                return Ok(None);
            }
            if entry.wanted.contains(&from) || !entry.wanted.contains(&to) {
                return Err(ReplicaError::Refused(format!("another move of shard {shard} has overtaken this one")));
            }
            Ok(Some(format!("shard {shard} is still moving from node {from} to node {to}")))
        })
        .await
    }

    /// Moves all copies off a node, a few at a time. The node may be down. It gets no copies until
    /// [`undrain`](Self::undrain).
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if the other nodes are too few for a shard's copies, or the node is undrained meanwhile.
    pub async fn drain(&self, node: NodeId) -> Result<(), ReplicaError> {
        self.host.submit(Command::Drain { node, is_draining: true }).await?;
        self.wait_for_moves(None, |map| match map.shard_on(node) {
            Some(_) if !map.is_draining(node) => Err(ReplicaError::Refused(format!("node {node} was undrained"))),
            shard => Ok(shard.map(|shard| format!("node {node} still has a copy of shard {shard}"))),
        })
        .await
    }

    /// Lets a node get copies again, from new shards and from a [balance](Self::balance).
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if there is no such node.
    pub async fn undrain(&self, node: NodeId) -> Result<(), ReplicaError> {
        self.host.submit(Command::Drain { node, is_draining: false }).await.map(drop)
    }

    /// Moves copies, a few at a time, until those of each shard are in as many zones as possible, and the nodes have as
    /// equal numbers as the zones allow. Sizes and load do not count.
    ///
    /// # Errors
    /// See [`ReplicaError`]. A move to a node that is down waits until that node is back, or drained.
    pub async fn balance(&self) -> Result<(), ReplicaError> {
        let asked = self.host.submit(Command::Balance).await?.balances_asked;
        self.wait_for_moves(None, |map| {
            let moving = map.shards.iter().find(|(_, entry)| placement::is_moving(map, entry));
            let why = |(shard, _)| format!("shard {shard} is still moving");
            Ok((map.balances_done < asked).then(|| moving.map_or_else(|| "the balance has not ended".to_owned(), why)))
        })
        .await
    }

    /// Adds the node at `address` (`host:port`), which was started with [`join`](crate::ShardsBuilder::join). It gets copies
    /// of new shards, and of others at the next [balance](Self::balance).
    ///
    /// # Errors
    /// As for [`Replica::add_voter`](raft_node_replica::Replica::add_voter).
    pub async fn add_node(&self, node: NodeId, address: &str) -> Result<(), ReplicaError> {
        self.host.home.add_voter(node, address).await?;
        self.host.newest_map().await?;
        self.wait_for(|map| Ok(map.disk(node).is_none().then(|| format!("node {node} is not in the map yet")))).await
    }

    /// [Drains](Self::drain) a node, which may be down, and removes it from the cluster. It can be stopped then. Succeeds if
    /// there is no such node. Unlike the drain, the removal needs this call to run to its end.
    ///
    /// # Errors
    /// As for `drain`. A node cannot remove itself.
    pub async fn remove_node(&self, node: NodeId) -> Result<(), ReplicaError> {
        if node == self.id() {
            return Err(ReplicaError::Refused(format!("node {node} cannot remove itself: ask another node")));
        }
        if self.host.newest_map().await?.nodes.contains_key(&node) {
            self.drain(node).await?;
            // This call may have been cut off, while another has finished the removal, and a new node has got the id.
            let map = self.host.newest_map().await?;
            if map.nodes.contains_key(&node) && !map.is_draining(node) {
                return Err(ReplicaError::Refused(format!("node {node} was undrained, or has been added again")));
            }
        }
        self.host.home.remove_member(node).await?;
        self.host.newest_map().await?;
        self.wait_for(|map| Ok(map.disk(node).map(|_| format!("node {node} is still in the map")))).await?;
        self.host.submit(Command::Forget { node }).await.map(drop)
    }

    /// Like [`wait_for`](Self::wait_for), for a call that depends on the move of a `shard`, or else on all moves.
    pub(crate) async fn wait_for_moves(
        &self,
        shard: Option<ShardId>,
        lacking: impl Fn(&Map) -> Result<Option<String>, ReplicaError>,
    ) -> Result<(), ReplicaError> {
        let Err(error) = self.wait_for(lacking).await else { return Ok(()) };
        Err(self.host.explain_wait(shard, error).await)
    }

    /// Waits until `lacking` has nothing to say of the map.
    pub(crate) async fn wait_for(
        &self,
        lacking: impl Fn(&Map) -> Result<Option<String>, ReplicaError>,
    ) -> Result<(), ReplicaError> {
        let mut news = self.host.known.subscribe();
        loop {
            let map = Arc::clone(&news.borrow_and_update().map);
            let Some(why) = lacking(&map)? else { return Ok(()) };
            let has_changed = tokio::select! {
                changed = timeout(self.wait, news.changed()) => changed.is_ok(),
                _ = self.raft().stopped() => return Err(ReplicaError::Stopped.after(Some(&why))),
            };
            if !has_changed {
                return Err(ReplicaError::OutcomeUnknown(format!(
                    "{why}; the nodes continue, repeat the call to wait"
                )));
            }
        }
    }
}
