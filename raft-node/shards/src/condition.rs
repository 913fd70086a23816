//! What a node tells the others of its copies: which of them do not count, and which nodes it reaches.
//!
//! The map cannot tell that a voter's copy has failed, or went with its disk. So nodes ask each other, by a stale query to
//! the home group. A node of 0.4.0 answers that with no bytes.
//!
//! ```text
//! query    TAG | postcard: an optional group
//! answer   postcard: `Condition`. Fields may be appended
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::{GroupId, LogId, NodeId};
use raft_node_api::protocol::{Request, Response};
use raft_node_api::{Consistency, ShardId};
use raft_node_client::retry::{Failure, judge};
use raft_node_replica::Replicated;
use raft_node_runtime::cluster::trouble::FailureKind;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::copies::CopyState;
use crate::host::Host;
use crate::map::Map;
use crate::steps::{CopyStep, copy_step};

const TAG: [u8; 4] = *b"\xf5sc1";
/// How long another node may take to answer a question about itself.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Why the copy of a voter does not count for its shard's majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Defect {
    /// It has stopped, or cannot be opened. Its log is there.
    Failed,
    /// The node has none of the shard's data.
    Empty,
}

pub(crate) type Defects = BTreeMap<GroupId, Defect>;

/// What a node says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Condition {
    /// Whether its map is confirmed. Otherwise none of its copies runs.
    pub(crate) has_map: bool,
    /// The nodes that are connected to it.
    pub(crate) connected: BTreeSet<NodeId>,
    /// As of its last check.
    pub(crate) defects: Defects,
    /// The log of the group in the query, if the node has a copy of that group which has stopped.
    pub(crate) stopped_log: Option<StoppedLog>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StoppedLog {
    EndsAt(LogId),
    /// It cannot be read at present.
    Unknown,
}

impl Condition {
    /// What is assumed of a node that answers, and does not know the query.
    fn unknown() -> Self {
        Condition { has_map: true, connected: BTreeSet::new(), defects: Defects::new(), stopped_log: None }
    }
}

impl<A: Replicated> Host<A> {
    /// The shards in which the `map` counts this node's vote in vain.
    pub(crate) fn defects(&self, map: &Map) -> Defects {
        let voting = map.shards.iter().filter(|(_, entry)| entry.voters().contains(&self.own.id));
        let defects = voting.filter_map(|(shard, entry)| {
            let defect = match self.copies.state(*shard, entry.generation) {
                Some(CopyState::Opening) => return None,
                Some(CopyState::Open(copy)) if !copy.raft().watch().borrow().membership.voters().is_empty() => {
                    return None;
                }
                None if matches!(copy_step(map, self.own, *shard, None), CopyStep::Found { .. }) => return None,
                None | Some(CopyState::Open(_) | CopyState::Failed(FailureKind::Missing, _)) => Defect::Empty,
                Some(CopyState::Failed(..) | CopyState::SetAside) => Defect::Failed,
            };
            Some((shard.group(entry.generation), defect))
        });
        defects.collect()
    }

    /// The log of this node's copy of a `group`, if that copy has stopped.
    pub(crate) async fn stopped_log(&self, group: GroupId) -> Option<StoppedLog> {
        let (shard, generation) = ShardId::of(group)?;
        let (CopyState::Failed(..) | CopyState::SetAside) = self.copies.state(shard, generation)? else { return None };
        Some(self.groups.node().stored_log(group).await.map_or(StoppedLog::Unknown, |log| StoppedLog::EndsAt(log.last)))
    }

    /// Asks another `node` once, also for the log of its stopped copy of a `group`.
    pub(crate) async fn condition_of(&self, node: NodeId, group: Option<GroupId>) -> Result<Condition, Failure> {
        let group = postcard::to_vec(&group).map_err(|error| Failure::NotSent(node, error.to_string()))?;
        let query = [&TAG[..], &group].concat().into();
        let request = Request::Read { group: GroupId::FIRST, consistency: Consistency::Stale, query };
        let asked = self.groups.home_router().forwarder.ask(node, &request, Instant::now() + ANSWER_WITHIN);
        let answer = judge(node, asked.await)?;
        if answer.is_empty() {
            return Ok(Condition::unknown());
        }
        postcard::from_bytes(&answer)
            .map_err(|_| Failure::Refused(format!("the answer of node {node} cannot be decoded")))
    }
}

/// Answers the queries of other nodes from now on, with the `defects` that the last check has found.
pub(crate) fn answer_queries<A: Replicated>(host: &Arc<Host<A>>, defects: Arc<Mutex<Defects>>) {
    // The node owns this closure, so the closure must not own the node.
    let weak = Arc::downgrade(host);
    host.groups.answer_peers_with(move |query| {
        let group: Option<GroupId> = postcard::from_bytes(query.strip_prefix(&TAG)?).ok()?;
        let (host, defects) = (weak.upgrade(), defects.clone());
        Some(Box::pin(async move {
            let Some(host) = host else { return Response::ShuttingDown };
            let stopped_log = match group {
                Some(group) => host.stopped_log(group).await,
                None => None,
            };
            let has_map = host.known.borrow().is_confirmed;
            let condition =
                Condition { has_map, connected: host.connected(), defects: defects.lock().clone(), stopped_log };
            match postcard::to_vec(&condition) {
                Ok(answer) => Response::Done(answer.into()),
                Err(error) => Response::BadRequest(format!("the answer cannot be encoded: {error}")),
            }
        }))
    });
}
