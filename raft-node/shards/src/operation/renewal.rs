//! The one way in which a shard gets a new generation: from a group that is founded on this node's disk.
//!
//! 1. The map hands out the generation.
//! 2. The node closes its copy of the shard, if it has one, and founds the group from the file of a backup.
//! 3. The map enters the generation, unless the shard has got another one meanwhile. This is the commit point.
//! 4. All nodes set their older copies aside, and the new group fills its other copies.
//!
//! Nothing changes an older copy before the commit point. If the call ends earlier, the node's keeper deletes the new group.
//!
//! The keeper first commits an empty command to the map, since the command of step 3 may still be under way.
//!
//! A recovery writes the file for step 2 from its own copy. A `DiskApp` gets the uncommitted end of that copy's log in
//! a temporary database.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use raft_core::NodeId;
use raft_node_api::ShardId;
use raft_node_replica::{ReplicaError, Replicated};
use tokio::time::timeout;

use super::scratch::{Scratch, detached, with_scratch};
use super::survey::Survey;
use super::waiting::failed;
use crate::copies::CopyState;
use crate::handle::Shards;
use crate::host::Host;
use crate::map::{Command, MAX_COPIES, Map, MapError};
use crate::placement;

/// For so long after the last check the map is asked to replace a generation. Later, its majority may be at work again.
const COMMIT_WITHIN: Duration = Duration::from_secs(3);

/// What a new generation begins with.
#[derive(Clone, Debug)]
pub(super) enum Seed {
    /// This node's copy of that generation, with its whole log.
    Copy(u32),
    Backup(PathBuf),
    /// The state before the first command.
    Empty,
    /// The same, but only while the shard has had no leader, and so has lost nothing.
    Unused,
}

/// A new generation that is about to begin.
pub(super) struct Renewal {
    pub(super) shard: ShardId,
    /// The generation in the map, if that has the shard.
    pub(super) after: Option<u32>,
    pub(super) generation: u32,
    pub(super) seed: Seed,
    pub(super) wanted: Vec<NodeId>,
    /// Of the generation that is replaced, if the map has one.
    pub(super) survey: Option<Survey>,
}

pub(super) fn check_copies(copies: usize) -> Result<(), MapError> {
    (1..=MAX_COPIES).contains(&copies).ok_or(MapError::Copies)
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

    /// Founds the group of a `renewal` on this node's disk.
    async fn found(self: &Arc<Self>, renewal: &Renewal) -> Result<(), ReplicaError> {
        let (host, shard, seed) = (self.clone(), renewal.shard, renewal.seed.clone());
        let group = shard.group(renewal.generation);
        let found = move |scratch: Scratch<A>| async move {
            let file = match seed {
                Seed::Backup(file) => file,
                Seed::Copy(generation) => {
                    scratch.save_copy(generation, &scratch.file()).await.map(|_| scratch.file())?
                }
                Seed::Empty | Seed::Unused => scratch.save_empty(scratch.file()).await.map(|()| scratch.file())?,
            };
            host.groups.node().restore_group(group, &file).await.map(drop).map_err(failed(shard))
        };
        with_scratch(self, shard, found).await
    }

    /// The founding may have taken long, and what was lost before may be back.
    async fn check_again(&self, renewal: &Renewal) -> Result<(), ReplicaError> {
        let shard = renewal.shard;
        // First, since this may wait for a leader.
        self.newest_map().await?;
        if let Some(survey) = &renewal.survey {
            self.confirm(survey, shard).await?;
        }
        if matches!(renewal.seed, Seed::Unused) && self.map().entry(shard)?.members.is_some() {
            return Err(ReplicaError::Refused(format!("shard {shard} has got a leader, so it needs no recovery")));
        }
        Ok(())
    }
}

impl<A: Replicated> Shards<A> {
    /// Gives a shard a new generation in place of the one that the `survey` has found lost. Its `copies` go to nodes that have
    /// answered. Returns when all of them vote.
    pub(super) async fn replace_generation(
        &self,
        map: &Map,
        shard: ShardId,
        copies: usize,
        seed: Seed,
        survey: Survey,
    ) -> Result<(), ReplicaError> {
        let down: BTreeSet<_> = map.targets().filter(|id| !survey.ready.contains(id)).collect();
        let nodes = map.targets().count() - down.len();
        if nodes < copies {
            return Err(MapError::TooFewNodes { shard, copies, nodes }.into());
        }
        let own: Vec<_> = map.targets().filter(|id| *id == self.id() && matches!(seed, Seed::Copy(_))).collect();
        let wanted = placement::choose(map, shard, copies, &own, &down)?;
        let after = map.shards.get(&shard).map(|entry| entry.generation);
        let generation = self.host.reserve_generation().await?;
        // Another call may have finished during the survey. Its copy here must not be closed in vain.
        if let Some(entry) = self.host.map().shards.get(&shard).filter(|entry| Some(entry.generation) != after) {
            return Err(MapError::Superseded { shard, generation: entry.generation }.into());
        }
        let from = format!("{seed:?}");
        self.renew(Renewal { shard, after, generation, seed, wanted, survey: Some(survey) }).await??;
        tracing::warn!(shard = shard.0, generation, from, "the shard continues in a new generation");
        self.wait_until_filled(|| [shard].into_iter(), 0).await
    }

    /// Takes the steps 2 and 3. They go on if the future is dropped.
    pub(super) async fn renew(&self, renewal: Renewal) -> Result<Result<(), MapError>, ReplicaError> {
        let (host, follower) = (self.host.clone(), self.follower.clone());
        detached(&self.host, async move {
            let _held = follower.hold(renewal.shard).await.map_err(failed(renewal.shard))?;
            host.found(&renewal).await?;
            host.check_again(&renewal).await?;
            let Renewal { shard, after, generation, wanted, .. } = renewal;
            let command =
                Command::Renew { shard, after, generation, founder: host.own.id, disk: host.own.disk, wanted };
            let limit = if after.is_some() { COMMIT_WITHIN } else { Duration::MAX };
            let late =
                |_| ReplicaError::OutcomeUnknown(format!("the map may have the new generation of shard {shard}"));
            let outcome = timeout(limit, host.home.submit(command)).await.map_err(late)??;
            host.newest_map().await.map_err(|error| error.after(Some("the map may have been changed")))?;
            Ok(outcome)
        })
        .await
    }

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
        let filled = self.wait_for_moves(None, |map| {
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
