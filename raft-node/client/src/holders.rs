//! A node's way to a group whose leader it does not know: it has no copy of the group, or its copy has been removed.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_core::{GroupId, NodeId};
use raft_node_api::protocol::Request;
use tokio::time::Instant;

use crate::client::Choice;
use crate::forward::Forwarder;
use crate::nodes::SUSPICION;
use crate::retry::{Failure, Retry, Rules, judge, next};

/// How long an attempt waits for a node that has to be dialled, and so is probably down. The dial goes on after that.
const DIAL_WAIT: Duration = Duration::from_millis(100);

/// Names the nodes that may have a copy of a group, or know who has, the likeliest first. None if requests are to end.
pub type Candidates = Arc<dyn Fn(GroupId) -> Vec<NodeId> + Send + Sync>;

/// Finds the node that serves one group, among the [`Candidates`] and the nodes that these name.
pub struct Holders {
    candidates: Candidates,
    /// The node that served last, which for a write is the leader.
    preferred: Choice,
    /// The last node that was connected and did not respond, and until when it is skipped. Its followers go on naming a
    /// dead leader until the election.
    suspect: Mutex<Option<(NodeId, Instant)>>,
}

impl Holders {
    /// It knows no leader yet.
    pub fn new(candidates: Candidates) -> Self {
        Holders { candidates, preferred: Choice::default(), suspect: Mutex::default() }
    }

    /// One attempt, until `end`: offers `request` to one node after the other, as long as it has certainly had no effect.
    /// `None` if there is no candidate.
    pub async fn ask(
        &self,
        forwarder: &Forwarder,
        request: &Request,
        rules: Rules,
        end: Instant,
    ) -> Option<Result<Bytes, Failure>> {
        let is_write = matches!(request, Request::Write { .. });
        let rules = Rules { asks_around: matches!(request, Request::Read { .. }), ..rules };
        let mut named = self.preferred.get();
        let mut listed = None;
        let mut asked = Vec::new();
        let mut declined = None;
        let mut last = None;
        while let Some(node) = named.take().or_else(|| {
            let listed = listed.get_or_insert_with(|| self.in_order(forwarder, request.group()));
            listed.iter().copied().find(|node| !asked.contains(node))
        }) {
            let failure = match self.ask_one(forwarder, node, request, end).await {
                Ok(body) => {
                    if is_write {
                        self.preferred.set(node);
                    } else {
                        self.preferred.begin(node);
                    }
                    return Some(Ok(body));
                }
                Err(failure) => failure,
            };
            asked.push(node);
            if let Failure::NotLeader(_, Some((leader, address))) = &failure {
                forwarder.learn(*leader, address.clone());
                named = Some(*leader).filter(|leader| !asked.contains(leader) && !self.is_suspect(*leader));
            }
            let retry = next(rules, &failure, 0, end.saturating_duration_since(Instant::now()));
            if !matches!(retry, Retry::After(_)) {
                self.preferred.unset(node);
            }
            match retry {
                Retry::Reroute if !failure.may_have_effect() => last = Some(failure),
                Retry::AskAround => declined = Some(failure),
                _ => return Some(Err(failure)),
            }
        }
        declined.or(last).map(Err)
    }

    /// The candidates, those with a connection first. The suspect is left out, unless there is no other.
    fn in_order(&self, forwarder: &Forwarder, group: GroupId) -> Vec<NodeId> {
        let mut nodes = (self.candidates)(group);
        if nodes.iter().any(|node| !self.is_suspect(*node)) {
            nodes.retain(|node| !self.is_suspect(*node));
        }
        nodes.sort_by_cached_key(|node| !forwarder.is_connected(*node));
        nodes
    }

    fn is_suspect(&self, node: NodeId) -> bool {
        self.suspect.lock().is_some_and(|(suspect, until)| suspect == node && Instant::now() < until)
    }

    async fn ask_one(
        &self,
        forwarder: &Forwarder,
        node: NodeId,
        request: &Request,
        end: Instant,
    ) -> Result<Bytes, Failure> {
        if !forwarder.is_connected(node) {
            forwarder.link(node, request.group(), end.min(Instant::now() + DIAL_WAIT)).await?;
        }
        let response = forwarder.ask(node, request, end).await;
        // A request that has run out of time says nothing about the node.
        if matches!(response, Err(Failure::NotSent(..) | Failure::InDoubt(..))) && Instant::now() < end {
            *self.suspect.lock() = Some((node, Instant::now() + SUSPICION));
        }
        judge(node, response)
    }
}

impl fmt::Debug for Holders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Holders").field("preferred", &self.preferred.get()).finish_non_exhaustive()
    }
}
