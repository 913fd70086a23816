//! Lets a shard that has lost its majority go on from one copy, or without any.

use std::cmp::Ordering;

use raft_core::NodeId;
use raft_node_api::ShardId;
use raft_node_replica::{ReplicaError, Replicated};

use super::renewal::{Seed, check_copies};
use super::survey::{Best, Survey};
use super::waiting::failed;
use crate::copies::CopyState;
use crate::handle::Shards;
use crate::map::{Map, MapError, ShardEntry};

/// Which copy a recovery may go on from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// No node that runs has a newer one, and no later generation has served.
    Newest,
    MayBeOlder,
}

fn better_copy(shard: ShardId, Best { node, runs }: Best) -> ReplicaError {
    let advice = if runs {
        ""
    } else {
        ". If that fails, give its last commands up with `--from-older-copy` (`recover_from_older_copy`)"
    };
    ReplicaError::Refused(format!("node {node} has the best copy of shard {shard}: recover it there{advice}"))
}

impl<A: Replicated> Shards<A> {
    /// Lets a shard whose majority is lost for good go on from this node's copy, with so many `copies` on nodes that answer.
    /// Returns when all of them vote. **Commands that only the lost copies had are lost, even if they were acknowledged.**
    ///
    /// The other nodes are asked for 5 s. A copy counts as lost if its node does not answer, and is connected to none that
    /// does. The shard gets a new generation, and each node sets its older copy aside as soon as it learns of that. The map
    /// needs its own majority for all this. A call that is interrupted is finished or undone by the nodes.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`], and nothing is changed: while a majority of the shard runs; if a node runs that this node
    /// cannot ask; if another node has a newer copy, even a failed one, or is still opening one; if too few nodes answer; or
    /// if this node's copy is from before a generation that may have served.
    pub async fn recover(&self, shard: ShardId, copies: usize) -> Result<(), ReplicaError> {
        self.recover_from(shard, copies, Source::Newest).await
    }

    /// Like [`recover`](Self::recover), but the failed copies of other nodes count as lost. If no copy of the present
    /// generation is left then, the shard goes back to the newest copy that this node has set aside. **All commands that this
    /// node's copy lacks are lost.**
    ///
    /// # Errors
    /// As for `recover`, except that the copy may be of any generation, and older than a failed one.
    pub async fn recover_from_older_copy(&self, shard: ShardId, copies: usize) -> Result<(), ReplicaError> {
        self.recover_from(shard, copies, Source::MayBeOlder).await
    }

    /// The node at which to [`recover`](Self::recover) a shard: that with the newest copy. `None` if no node that answers
    /// has a copy of the present generation. This asks the nodes as `recover` does, and changes nothing.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if there is no such shard, a majority of it runs, or a node runs that this node cannot ask.
    pub async fn best_copy(&self, shard: ShardId) -> Result<Option<NodeId>, ReplicaError> {
        let map = self.host.newest_map().await?;
        if map.unlisted_holders(shard).next().is_none() {
            map.entry(shard)?;
        }
        let survey = self.host.survey(&map, shard, map.generation_of(shard)).await?;
        Ok(survey.best(self.id()).map(|best| best.node))
    }

    async fn recover_from(&self, shard: ShardId, copies: usize, allowed: Source) -> Result<(), ReplicaError> {
        check_copies(copies)?;
        let map = self.host.newest_map().await?;
        let entry = match map.entry(shard) {
            Err(MapError::NoShard(_)) if map.unlisted_holders(shard).next().is_some() => None,
            entry => Some(entry?),
        };
        let stored = self.host.stored_generations(shard).await?;
        let present = entry.map(|entry| entry.generation).or(stored.last().copied()).unwrap_or(1);
        let (survey, has_copy) = self.check_best(&map, shard, present, allowed).await?;
        let seed = if has_copy {
            Seed::Copy(present)
        } else if entry.is_some_and(ShardEntry::is_unused) {
            Seed::Unused
        } else {
            let older = self.older_copy(shard, &stored, present, allowed).await?;
            self.check_best(&map, shard, older, allowed).await?;
            Seed::Copy(older)
        };
        self.replace_generation(&map, shard, copies, seed, survey).await
    }

    /// Surveys a `generation`, and fails if another node has its best copy. Also returns whether any copy has an entry.
    async fn check_best(
        &self,
        map: &Map,
        shard: ShardId,
        generation: u32,
        allowed: Source,
    ) -> Result<(Survey, bool), ReplicaError> {
        let mut survey = self.host.survey(map, shard, generation).await?;
        if allowed == Source::MayBeOlder {
            survey.give_up_stopped_copies(self.id());
        }
        match survey.best(self.id()) {
            Some(best) if best.node != self.id() => Err(better_copy(shard, best)),
            best => Ok((survey, best.is_some())),
        }
    }

    /// The newest of the `stored` generations before the `present` one, of which no copy is left.
    async fn older_copy(
        &self,
        shard: ShardId,
        stored: &[u32],
        present: u32,
        allowed: Source,
    ) -> Result<u32, ReplicaError> {
        let Some(source) = stored.iter().copied().rfind(|generation| *generation < present) else {
            return Err(ReplicaError::Refused(format!(
                "no node that answers has a copy of shard {shard}: start one that has, or run \
                 `raft-node shards restore-shard` or `raft-node shards begin-empty`"
            )));
        };
        // The generation may have begun to serve during the survey.
        let served = self.host.newest_map().await?.shards.get(&shard).map_or(present, |entry| entry.last_served());
        if source < served.min(present) && allowed == Source::Newest {
            return Err(ReplicaError::Refused(format!(
                "this node's copy of shard {shard} (generation {source}) lacks the commands of generation {served}: \
                 start a node with a newer copy, or lose them with `--from-older-copy` (`recover_from_older_copy`)"
            )));
        }
        Ok(source)
    }

    /// Lets a shard that has no majority begin again under its id, with the state before its first command, and with so many
    /// `copies` on nodes that answer. Returns when all of them vote. **All its commands are lost.** Copies that are left
    /// are set aside, as after a [recovery](Self::recover).
    ///
    /// # Errors
    /// [`ReplicaError::Refused`], and nothing is changed: if there is no such shard; while a majority of the shard runs; if a
    /// node runs that this node cannot ask; or if too few nodes answer.
    pub async fn begin_empty(&self, shard: ShardId, copies: usize) -> Result<(), ReplicaError> {
        check_copies(copies)?;
        let map = self.host.newest_map().await?;
        if !map.is_to_be_restored(shard) {
            map.entry(shard)?;
        }
        let survey = self.host.survey(&map, shard, map.generation_of(shard)).await?;
        self.replace_generation(&map, shard, copies, Seed::Empty, survey).await
    }

    /// Deletes the copies of a shard that this node has set aside after a [recovery](Self::recover).
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if there is no such shard, or its new generation does not have all its copies yet.
    pub async fn discard_older_copies(&self, shard: ShardId) -> Result<(), ReplicaError> {
        let map = self.host.newest_map().await?;
        let entry = map.entry(shard)?;
        if entry.is_filling {
            return Err(ReplicaError::Refused(format!("shard {shard} does not have all its new copies yet")));
        }
        let is_member = entry.holders().any(|node| node == self.id());
        let is_set_aside = |generation| matches!(self.host.copies.state(shard, generation), Some(CopyState::SetAside));
        let mut unused = self.host.stored_generations(shard).await?;
        unused.retain(|generation| match generation.cmp(&entry.generation) {
            Ordering::Less => true,
            // The shard may count on the votes in that log.
            Ordering::Equal => is_set_aside(*generation) && !is_member,
            Ordering::Greater => is_set_aside(*generation),
        });
        if unused.is_empty() {
            return Ok(());
        }
        let _held = self.follower.hold(shard).await.map_err(failed(shard))?;
        for generation in unused {
            let (node, group) = (self.host.groups.node().clone(), shard.group(generation));
            let deleted = if generation == entry.generation {
                // The shard may return to this node.
                self.host.groups.delete(group, async move { node.vacate_group(group).await }).await
            } else {
                self.host.delete_for_good(group).await
            };
            deleted.map_err(failed(shard))?;
        }
        Ok(())
    }
}
