//! Finds out what is left of a shard, before it gets a new generation.
//!
//! A copy counts as lost only if no node that answers is connected to its node. Otherwise a single broken link would let
//! a shard go on from an older copy, beside a majority that works.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join, join_all};
use raft_core::{GroupId, LogId, NodeId};
use raft_node_api::ShardId;
use raft_node_api::protocol::{Member, NodeStatus};
use raft_node_client::retry::Failure;
use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::cluster::status::fetch_group;
use raft_node_runtime::startup::survey::{best_survivor, can_elect, last_log};
use tokio::time::{Instant, sleep};

use super::waiting::PAUSE;
use crate::condition::{ANSWER_WITHIN, StoppedLog};
use crate::host::Host;
use crate::map::Map;

/// For so long the other nodes are asked. One of them may be starting. The connections of a node that has crashed end sooner.
const ASKED_FOR: Duration = Duration::from_secs(5);

/// What the nodes have said at any time of a survey.
#[derive(Default)]
pub(super) struct Survey {
    /// The generation that was asked about.
    generation: u32,
    /// The nodes that have not answered.
    silent: BTreeSet<NodeId>,
    /// The nodes that could take a new copy at once.
    pub(super) ready: BTreeSet<NodeId>,
    running: BTreeMap<NodeId, RunningCopy>,
    /// The last entry of each copy that has stopped on a node that runs.
    stopped: BTreeMap<NodeId, LogId>,
}

/// What a running copy says of itself.
struct RunningCopy {
    identity: u64,
    last: LogId,
    members: BTreeMap<NodeId, Member>,
}

impl From<NodeStatus> for RunningCopy {
    fn from(status: NodeStatus) -> Self {
        RunningCopy { identity: status.identity, last: last_log(&status), members: status.members }
    }
}

/// The copy with the newest log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Best {
    pub(super) node: NodeId,
    pub(super) runs: bool,
}

impl Survey {
    /// Whether the running copies could elect a leader, by the members that the one with the newest log knows.
    fn has_majority(&self) -> bool {
        let Some(best) = self.running.values().max_by_key(|copy| copy.last) else { return false };
        can_elect(&best.members, |id, member| self.running.get(&id).is_some_and(|it| it.identity == member.identity))
    }

    /// `None` if no copy has an entry. Among equal copies one that runs is best, and then that of the node `own`.
    pub(super) fn best(&self, own: NodeId) -> Option<Best> {
        let running = self.running.iter().map(|(node, copy)| (copy.last, true, *node));
        let stopped = self.stopped.iter().map(|(node, last)| (*last, false, *node));
        let copies = running.chain(stopped).map(|(last, runs, node)| (last, (runs, node == own, node)));
        best_survivor(copies).map(|(_, (runs, _, node))| Best { node, runs })
    }

    /// Counts the stopped copies of all nodes but `own` as lost.
    pub(super) fn give_up_stopped_copies(&mut self, own: NodeId) {
        self.stopped.retain(|node, _| *node == own);
    }

    /// Notes the log of a `node`'s copy that does not run. Returns whether the node must be asked again.
    fn note_stopped(&mut self, node: NodeId, log: Option<StoppedLog>) -> bool {
        if let Some(StoppedLog::EndsAt(last)) = log {
            self.running.remove(&node);
            self.stopped.insert(node, last);
        }
        log == Some(StoppedLog::Unknown) && !self.stopped.contains_key(&node)
    }

    fn note_running(&mut self, node: NodeId, copy: RunningCopy) {
        self.stopped.remove(&node);
        self.running.insert(node, copy);
    }
}

fn majority_runs(shard: ShardId) -> ReplicaError {
    ReplicaError::Refused(format!("a majority of shard {shard} runs, so it needs no recovery"))
}

impl<A: Replicated> Host<A> {
    /// Asks all nodes for their copies of a `generation`. Waits for those that are being opened, since one may be the best.
    ///
    /// Fails as soon as the copies are a majority, and if a node runs that this node cannot ask.
    pub(super) async fn survey(&self, map: &Map, shard: ShardId, generation: u32) -> Result<Survey, ReplicaError> {
        let own = self.own.id;
        let others: Vec<_> = map.nodes.keys().copied().filter(|id| *id != own && map.disk(*id).is_some()).collect();
        let mut end = Instant::now() + ASKED_FOR;
        let given_up = end + self.timeout();
        let mut survey =
            Survey { generation, silent: others.iter().copied().collect(), ready: [own].into(), ..Survey::default() };
        loop {
            let is_last_round = Instant::now() >= end;
            let opening_elsewhere = self.ask_others(&mut survey, &others, shard.group(generation)).await;
            let is_opening_here = self.look_at_own_copy(&mut survey, shard, generation).await;
            // A lone copy that the map lacks is adopted: it is closed before it is read.
            let is_adopted = !map.shards.contains_key(&shard) && survey.running.keys().eq([&own]);
            if survey.has_majority() && !is_adopted {
                return Err(majority_runs(shard));
            }
            match opening_elsewhere.or(is_opening_here.then_some(own)) {
                None if is_last_round => return self.check_silence(&survey, shard).await.map(|()| survey),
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

    /// Checks that nothing has changed since a `survey`. This node's own copy is closed by now, and counts as it did then.
    pub(super) async fn confirm(&self, survey: &Survey, shard: ShardId) -> Result<(), ReplicaError> {
        let others: Vec<_> = survey.ready.iter().copied().filter(|id| *id != self.own.id).collect();
        let mut now = Survey { silent: others.iter().copied().collect(), ..Survey::default() };
        let opening = self.ask_others(&mut now, &others, shard.group(survey.generation)).await;
        let has_begun_to_run =
            |node: &&NodeId| !survey.running.contains_key(node) && now.running[node].last.index.0 > 0;
        let has_grown =
            |node: &&NodeId| survey.running.get(node).is_some_and(|then| then.last < now.running[node].last);
        let changed = now.running.keys().find(|node| has_begun_to_run(node) || has_grown(node));
        if let Some(node) = changed.or(now.silent.first()).or(opening.as_ref()) {
            return Err(ReplicaError::Refused(format!(
                "node {node} has stopped answering, or its copy of shard {shard} has changed during the call: repeat the call"
            )));
        }
        self.check_silence(survey, shard).await
    }

    /// Asks each of the `others` once. Returns one that does not know the state of its copy yet.
    async fn ask_others(&self, survey: &mut Survey, others: &[NodeId], group: GroupId) -> Option<NodeId> {
        let forwarder = &self.groups.home_router().forwarder;
        let ask = |node: &NodeId| {
            let status = fetch_group(forwarder, *node, group, Instant::now() + ANSWER_WITHIN);
            join(status, self.condition_of(*node, Some(group)))
        };
        let mut opening = None;
        for (node, (status, condition)) in others.iter().copied().zip(join_all(others.iter().map(ask)).await) {
            let is_silent =
                |failure: Option<&Failure>| matches!(failure, Some(Failure::NotSent(..) | Failure::InDoubt(..)));
            // Either answer alone could hide a copy.
            if !is_silent(status.as_ref().err()) && !is_silent(condition.as_ref().err()) {
                survey.silent.remove(&node);
            }
            let mut is_opening = matches!(status, Err(Failure::Busy(_) | Failure::NotLeader(..)));
            if let Ok(condition) = condition {
                survey.ready.extend(condition.has_map.then_some(node));
                is_opening |= survey.note_stopped(node, condition.stopped_log);
            }
            if let Ok(status) = status {
                survey.note_running(node, status.into());
            }
            opening = opening.or(is_opening.then_some(node));
        }
        opening
    }

    /// Returns whether the state of the copy is not known yet.
    async fn look_at_own_copy(&self, survey: &mut Survey, shard: ShardId, generation: u32) -> bool {
        let group = shard.group(generation);
        let is_opening = self.copies.is_opening(shard, generation);
        let is_unread = survey.note_stopped(self.own.id, self.stopped_log(group).await);
        if let Ok(raft) = self.groups.node().group(group).await
            && let Ok(status) = raft.status().await
        {
            let members = Member::all_of(&status.membership);
            survey.note_running(self.own.id, RunningCopy { identity: status.identity, last: status.last_log, members });
        }
        is_opening || is_unread
    }

    /// Fails if a node that has not answered the `survey` is connected to one that has.
    async fn check_silence(&self, survey: &Survey, shard: ShardId) -> Result<(), ReplicaError> {
        let others: Vec<_> = survey.ready.iter().copied().filter(|id| *id != self.own.id).collect();
        let conditions = join_all(others.iter().map(|node| self.condition_of(*node, None))).await;
        let links = others.into_iter().zip(conditions).filter_map(|(node, it)| Some((node, it.ok()?.connected)));
        for (witness, connected) in links.chain([(self.own.id, self.connected())]) {
            if let Some(node) = connected.intersection(&survey.silent).next() {
                return Err(ReplicaError::Refused(format!(
                    "node {node} has not answered about shard {shard}, but is connected to node {witness}: fix the network \
                     or stop node {node}, and repeat the call"
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_core::{LogIndex, Term};

    #[test]
    fn the_best_copy_has_the_newest_log_whether_it_runs_or_not() {
        let at = |(term, index)| LogId::new(Term(term), LogIndex(index));
        let best = |node, runs| Some(Best { node: NodeId(node), runs });
        // The logs of the nodes 1 and 2, which run, and of the nodes 3 and 4, which have stopped. Node 4 asks.
        for (logs, expected) in [
            ([(0, 0); 4], None),
            ([(2, 5), (1, 9), (2, 4), (2, 4)], best(1, true)),
            ([(2, 5), (2, 5), (2, 6), (2, 5)], best(3, false)),
            ([(2, 5), (2, 6), (2, 6), (2, 6)], best(2, true)),
            ([(0, 0), (0, 0), (2, 6), (2, 6)], best(4, false)),
        ] {
            let mut survey = Survey::default();
            for (node, last) in (1..).map(NodeId).zip(logs.map(at)) {
                if node.0 <= 2 {
                    survey.note_running(node, RunningCopy { identity: 0, last, members: BTreeMap::new() });
                } else {
                    survey.note_stopped(node, Some(StoppedLog::EndsAt(last)));
                }
            }
            assert_eq!(survey.best(NodeId(4)), expected, "{logs:?}");
        }
    }
}
