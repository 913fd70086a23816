//! Requests to the other nodes, by one that may be no member, or not run at all.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use raft_core::{GroupId, NodeId};
use raft_node_api::protocol::{MemberChange, NodeStatus, Request, Response};
use raft_node_client::{Dialler, Forwarder};
use tokio::time::Instant;

use super::plan::{RepairObstacle, is_settled};
use crate::cluster::status;
use crate::founding;

const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Peers {
    pub(super) forwarder: Forwarder,
    addresses: BTreeMap<NodeId, String>,
}

impl Peers {
    /// Only nodes of the cluster that the data directory `dir` belongs to will answer.
    pub(super) fn new(dialler: &Dialler, dir: &Path, addresses: BTreeMap<NodeId, String>) -> Result<Self, String> {
        let founding = founding::stored(dir).map_err(|error| format!("cannot read its cluster UUID: {error}"))?;
        let forwarder = dialler.stating(founding).forwarder().map_err(|error| error.to_string())?;
        addresses.iter().for_each(|(node, address)| forwarder.locate(*node, address.clone()));
        Ok(Peers { forwarder, addresses })
    }

    /// The status of a [settled](is_settled) leader. If there is none, the next call also asks the nodes that the
    /// answers have named.
    pub(super) async fn leader(&mut self, seen: u64) -> Result<NodeStatus, RepairObstacle> {
        let forwarder = self.forwarder.clone();
        let end = Instant::now() + TIMEOUT;
        let mut asked: FuturesUnordered<_> =
            self.addresses.keys().map(|id| status::fetch(&forwarder, *id, end)).collect();
        let mut why = "no majority of the other nodes has a leader";
        while let Some(answer) = asked.next().await {
            let Ok(status) = answer else { continue };
            self.learn(&status, seen);
            if is_settled(&status, seen) {
                return Ok(status);
            } else if status.is_leader() && status.commit_index >= seen {
                why = "a change of the membership is under way";
            }
        }
        Err(RepairObstacle::Passing(why.to_owned()))
    }

    fn learn(&mut self, status: &NodeStatus, seen: u64) {
        for (node, member) in status.members.iter().filter(|(_, member)| !member.address.is_empty()) {
            let known = self.addresses.get(node);
            if known.is_none() || status.membership_index > seen && known != Some(&member.address) {
                self.addresses.insert(*node, member.address.clone());
                self.forwarder.locate(*node, member.address.clone());
            }
        }
    }

    /// Asks once. `None` if there is no answer.
    pub(super) async fn ask(&self, node: NodeId, change: MemberChange) -> Option<Response> {
        let request = Request::Member { group: GroupId::FIRST, change: Box::new(change) };
        self.forwarder.ask(node, &request, Instant::now() + TIMEOUT).await.ok()
    }

    /// Asks the `leader` once. Only its next status tells whether a change that seems to have failed was made.
    pub(super) async fn change(&self, leader: NodeId, change: MemberChange) -> Result<(), RepairObstacle> {
        let adds = !change.learners.is_empty();
        Err(RepairObstacle::Passing(match self.ask(leader, change).await {
            Some(Response::BadRequest(_)) if adds => {
                return Err(RepairObstacle::Final(
                    "the leader keeps no place for it, so an operator has to add it".to_owned(),
                ));
            }
            Some(Response::Done(_)) => return Ok(()),
            Some(Response::Refused { why, .. } | Response::BadRequest(why)) => why,
            _ => format!("the leader, node {leader}, has not made the change"),
        }))
    }
}
