//! Lets a shard that has lost its majority go on from one copy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use raft_core::NodeId;
use raft_node_api::ShardId;
use raft_node_api::protocol::{LAST_TERM, Member, NodeStatus};
use raft_node_cluster::Miss;
use raft_node_cluster::status::fetch_group;
use raft_node_replica::{ReplicaError, Replicated};
use tokio::time::{Instant, sleep};

use super::renewal::failed;
use super::waiting::PAUSE;
use crate::copies::CopyState;
use crate::handle::Shards;
use crate::map::{MAX_COPIES, Map, MapError};
use crate::placement;

/// For so long the other nodes are asked. One of them may be starting.
const ASKED_FOR: Duration = Duration::from_secs(5);
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Which copy a recovery may go on from.
#[derive(PartialEq, Eq)]
enum Source {
    /// No later generation has served.
    Current,
    MayBeOlder,
}

/// Who has answered at any time of a survey.
struct Survey {
    answering: BTreeSet<NodeId>,
    survivors: BTreeMap<NodeId, Survivor>,
}

/// What a running copy says of itself.
struct Survivor {
    identity: u64,
    /// The term and the index of its last entry.
    last: (u64, u64),
    members: BTreeMap<NodeId, Member>,
}

impl From<NodeStatus> for Survivor {
    fn from(status: NodeStatus) -> Self {
        let last = (status.metrics.get(LAST_TERM).copied().unwrap_or(0), status.last_index);
        Survivor { identity: status.identity, last, members: status.members }
    }
}

/// Whether the `survivors` could elect a leader, by the members that the one with the newest log knows.
fn are_a_majority(survivors: &BTreeMap<NodeId, Survivor>) -> bool {
    let Some(best) = survivors.values().max_by_key(|survivor| survivor.last) else { return false };
    let runs = |id: &NodeId, member: &Member| survivors.get(id).is_some_and(|it| it.identity == member.identity);
    // While the members change, the former voters and the future ones each need a majority.
    [Member::votes_before_change, Member::votes_after_change].into_iter().all(|votes| {
        let voters = best.members.iter().filter(|(_, member)| votes(member));
        2 * voters.clone().filter(|(id, member)| runs(id, member)).count() > voters.count()
    })
}

fn better_copy(shard: ShardId, node: NodeId) -> ReplicaError {
    ReplicaError::Refused(format!("node {node} has the best copy of shard {shard}: recover it there"))
}

impl<A: Replicated> Shards<A> {
    /// Lets a shard whose majority is lost for good go on from this node's copy, with so many `copies` on nodes that answer.
    /// Returns when all of them vote. **Commands that only the lost copies had are lost, even if they were acknowledged.**
    ///
    /// The other nodes are asked for 5 s, and a copy that does not answer counts as lost. The shard gets a new generation,
    /// and each node sets its older copy aside as soon as it learns of that. The map needs its own majority for all this.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`], before anything is changed, while a majority of the shard runs, if another node runs a
    /// newer copy or is still opening one, if too few nodes answer, or if this node's copy is from before a generation that
    /// may have served. After any other error this node's copy may have been set aside: repeat the call.
    pub async fn recover(&self, shard: ShardId, copies: usize) -> Result<(), ReplicaError> {
        self.recover_from(shard, copies, Source::Current).await
    }

    /// Like [`recover`](Self::recover), but if no copy of the present generation is left, the shard goes back to the newest
    /// copy that this node has set aside. **All commands since that copy was set aside are lost.**
    ///
    /// # Errors
    /// As for `recover`, except that the copy may be of any generation.
    pub async fn recover_from_older_copy(&self, shard: ShardId, copies: usize) -> Result<(), ReplicaError> {
        self.recover_from(shard, copies, Source::MayBeOlder).await
    }

    async fn recover_from(&self, shard: ShardId, copies: usize, allowed: Source) -> Result<(), ReplicaError> {
        if !(1..=MAX_COPIES).contains(&copies) {
            return Err(MapError::Copies.into());
        }
        let map = self.host.newest_map().await?;
        let after = match map.entry(shard) {
            Err(MapError::NoShard(_)) if map.unlisted_holders(shard).next().is_some() => None,
            entry => Some(entry?.generation),
        };
        let mut stored = self.host.stored_generations(shard).await?;
        let present = after.or(stored.last().copied()).unwrap_or(1);
        let Survey { answering, survivors } = self.survey(&map, shard, present).await?;
        let best = survivors.keys().copied().max_by_key(|id| (survivors[id].last, *id == self.id()));
        // A recovery that was interrupted has set this node's copy aside. It can be compared only once it has been read.
        let was_chosen = matches!(self.host.copies.watch().borrow().get(&(shard, present)), Some(CopyState::SetAside));
        match best.filter(|best| survivors[best].last.1 > 0) {
            Some(best) if best != self.id() && !was_chosen => return Err(better_copy(shard, best)),
            // The founder of this generation was lost before it had filled another copy.
            None if survivors.contains_key(&self.id()) => stored.retain(|generation| *generation < present),
            _ => stored.retain(|generation| *generation <= present),
        }
        let source = *stored.last().ok_or(MapError::NoCopy { shard, node: self.id() })?;
        // The generation may have begun to serve during the survey.
        let served = self.host.newest_map().await?.shards.get(&shard).map_or(present, |entry| entry.last_served());
        if source < served.min(present) && allowed == Source::Current {
            return Err(ReplicaError::Refused(format!(
                "this node's copy of shard {shard} is of generation {source}, and lacks all that generation {served} has \
                 acknowledged: start a node with a newer copy, or give those commands up with `recover_from_older_copy`"
            )));
        }

        let mut reachable = Map::clone(&map);
        reachable.nodes.retain(|id, _| answering.contains(id));
        let own: Vec<_> = reachable.targets().filter(|id| *id == self.id()).collect();
        let wanted = placement::choose(&reachable, shard, copies, &own)?;
        let generation = self.host.reserve_generation().await?;

        let held = self.follower.hold(shard).await.map_err(failed(shard))?;
        let (groups, old) = (&self.host.groups, shard.group(source));
        // First, since the copy's state is about to get entries that its own group may never commit.
        self.follower.mark_as_set_aside(old).await.map_err(failed(shard))?;
        let machine = groups.machine(old, (self.host.open)(shard)).await.map_err(failed(shard))?;
        let from = groups.node().recover_group(old, machine, shard.group(generation)).await.map_err(failed(shard))?;
        let last = (from.last.term.0, from.last.index.0);
        if let Some(best) = best.filter(|best| was_chosen && survivors[best].last > last) {
            self.host.delete_for_good(shard.group(generation)).await.map_err(failed(shard))?;
            return Err(better_copy(shard, best));
        }
        self.host.renew(shard, after, generation, wanted).await??;
        tracing::warn!(shard = shard.0, generation, last = %from.last, "the shard goes on from this node's copy");
        drop(held);
        self.wait_until_filled(|| [shard].into_iter(), 0).await
    }

    /// Asks all nodes for their copies of a `generation`. Fails as soon as those are a majority. Waits for those that are
    /// being opened, since one of them may be the best.
    async fn survey(&self, map: &Map, shard: ShardId, generation: u32) -> Result<Survey, ReplicaError> {
        let (own, group) = (self.id(), shard.group(generation));
        let forwarder = &self.host.groups.home_router().forwarder;
        let others: Vec<_> = map.nodes.keys().copied().filter(|id| *id != own && map.disk(*id).is_some()).collect();
        let mut end = Instant::now() + ASKED_FOR;
        let given_up = end + self.host.timeout();
        let mut survey = Survey { answering: [own].into(), survivors: BTreeMap::new() };
        loop {
            let is_last_round = Instant::now() >= end;
            let mut opening = self.host.copies.is_opening(shard, generation).then_some(own);
            let asked = others.iter().map(|id| fetch_group(forwarder, *id, group, Instant::now() + ANSWER_WITHIN));
            for (id, answer) in others.iter().zip(join_all(asked).await) {
                if !matches!(answer, Err(Miss::NotSent(..) | Miss::InDoubt(_))) {
                    survey.answering.insert(*id);
                }
                // A node that is starting does not know its copies yet.
                if matches!(answer, Err(Miss::Busy(_) | Miss::NotLeader(_))) {
                    opening = Some(*id);
                }
                survey.survivors.extend(answer.map(|status| (*id, status.into())));
            }
            if let Ok(raft) = self.host.groups.node().group(group).await
                && let Ok(status) = raft.status().await
            {
                let last = (status.last_log.term.0, status.last_log.index.0);
                let members = Member::all_of(&status.membership);
                survey.survivors.insert(own, Survivor { identity: status.identity, last, members });
            }
            if are_a_majority(&survey.survivors) {
                return Err(ReplicaError::Refused(format!(
                    "a majority of shard {shard} runs, so it needs no recovery"
                )));
            }
            match opening {
                None if is_last_round => return Ok(survey),
                Some(node) if Instant::now() >= given_up => {
                    return Err(ReplicaError::Refused(format!(
                        "node {node} is still opening its copy of shard {shard}: wait for that, or stop the node"
                    )));
                }
                Some(_) => end = Instant::now() + ASKED_FOR,
                None => {}
            }
            sleep(PAUSE).await;
        }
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
        let mut older = self.host.stored_generations(shard).await?;
        older.retain(|generation| *generation < entry.generation);
        if older.is_empty() {
            return Ok(());
        }
        let _held = self.follower.hold(shard).await.map_err(failed(shard))?;
        for generation in older {
            self.host.delete_for_good(shard.group(generation)).await.map_err(failed(shard))?;
        }
        Ok(())
    }
}
