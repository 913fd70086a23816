//! How the number of shards gets into the map, and what waits for that.
//!
//! The number is stored once all members set the same one, so a node can go back until then. From then on the home group's
//! state machine stops a node with another number.

use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::cluster::route::LONGEST_PAUSE;
use tokio::time::{Instant, sleep};

use crate::host::Host;
use crate::map::Command;

impl<A: Replicated> Host<A> {
    /// Makes one attempt to store this node's number, unless it sets none or that is done.
    pub(crate) async fn store_shard_count(&self) -> Result<(), ReplicaError> {
        let Some(count) = self.groups.shard_count() else { return Ok(()) };
        let map = self.newest_map().await?;
        if map.shard_count.is_some() {
            return Ok(());
        }
        // Even a command that is refused would keep older libraries out.
        map.check_count(count)?;
        for (member, facts) in self.groups.facts_of_members().await? {
            let obstacle = match facts.map(|facts| facts.shard_count) {
                Ok(Some(same)) if same == count => continue,
                Ok(Some(other)) => format!("sets {other}"),
                Ok(None) => "sets none".to_owned(),
                Err(why) => format!("does not answer ({why})"),
            };
            return Err(ReplicaError::Unavailable(format!(
                "the number of shards is not stored until all members set `shard_count({count})`, but node {member} {obstacle}"
            )));
        }
        self.submit(Command::StoreShardCount { count }).await.map(drop)
    }

    /// Waits until this node's number, if it sets one, is stored. No shard is created before, since the nodes may disagree.
    pub(crate) async fn wait_for_shard_count(&self) -> Result<(), ReplicaError> {
        let end = Instant::now() + self.timeout();
        loop {
            match self.store_shard_count().await {
                Err(ReplicaError::Unavailable(_)) if Instant::now() < end => sleep(LONGEST_PAUSE).await,
                outcome => return outcome,
            }
        }
    }

    /// Waits until this node's number, if it sets one, has been compared with the cluster's. A call for a shard that was
    /// chosen by a wrong number must not reach another node.
    pub(crate) async fn confirm_shard_count(&self) -> Result<(), ReplicaError> {
        let is_compared = || self.confirmed_map().is_some_and(|map| map.shards.len() > 0);
        if self.groups.shard_count() == self.groups.stored_shard_count() || is_compared() {
            return Ok(());
        }
        // Boxed: the future is large and rarely needed.
        Box::pin(self.newest_map()).await.map(drop)
    }
}
