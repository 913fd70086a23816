//! Keeps a client with one cluster.
//!
//! Clusters that were founded, restored or recovered apart may have the same name, certificates and addresses. Only
//! their founding ids differ. The client takes the id of the first node that serves it. From then on, it asks for the id
//! on each new link before it sends anything else there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_core::{GroupId, NodeId, Term};
use raft_node_api::facts::Facts;
use raft_node_api::protocol::{NodeStatus, Request, Response};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout, timeout_at};

use crate::Client;
use crate::failure::{Failure, judge};
use crate::link::Link;
use crate::span::Span;

/// How long the first answer waits for the id, which was asked for at the same time. The client learns it later, too.
const ID_AWAITED_FOR: Duration = Duration::from_millis(50);
/// In place of an id: the client knows none, or the node has none.
const NO_ID: u64 = 0;

/// The cluster that a client stays with.
#[derive(Debug, Default)]
pub(crate) struct Founding {
    seen: Mutex<Option<Seen>>,
    /// The id in `seen`, which each request reads.
    id: AtomicU64,
    /// Held by the task that finds out whether that cluster still serves.
    surveying: tokio::sync::Mutex<()>,
}

/// What a node says of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seen {
    id: u64,
    /// The term of its first group, or that of its restored shards.
    term: Term,
}

impl Seen {
    fn of(status: &NodeStatus) -> Self {
        let facts = Facts::of(status);
        Seen { id: facts.founding_id.unwrap_or(NO_ID), term: Term(status.term).max(facts.restored_term) }
    }

    /// Whether this cluster began with a recovery or restore after the `other` was seen. Those skip many terms, and more
    /// the later they are made.
    fn succeeds(self, other: Seen) -> bool {
        self.id != NO_ID && self.term.is_after_recovery() && self.term > other.term
    }
}

/// What is known of the cluster at the other end of a link.
#[derive(Debug, Default)]
pub(crate) struct Check {
    has_passed: AtomicBool,
    /// The client's id when the check was passed.
    id: AtomicU64,
    /// Whether a client without an id has asked for it with its first request, and again after the first answer.
    was_asked: [AtomicBool; 2],
    /// Held by the request that asks on behalf of all.
    asking: tokio::sync::Mutex<()>,
}

impl Check {
    fn pass(&self, id: u64) {
        self.id.store(id, Ordering::Relaxed);
        self.has_passed.store(true, Ordering::Release);
    }
}

impl Founding {
    /// Whether requests may be sent on this link at once.
    pub(crate) fn has_checked(&self, link: &Link) -> bool {
        let Check { has_passed, id, .. } = &link.founding;
        has_passed.load(Ordering::Acquire) && id.load(Ordering::Relaxed) == self.id.load(Ordering::Relaxed)
    }

    /// Stays with the cluster that has served on `link`, unless the client has one by now.
    fn begin_with(&self, link: &Link, seen: Option<Seen>) {
        if let Some(seen) = seen {
            self.change(None, seen);
        }
        link.founding.pass(seen.map_or(NO_ID, |seen| seen.id));
    }

    /// Stays with the cluster `next` from now on, unless another request has moved on from `before` meanwhile.
    fn change(&self, before: Option<Seen>, next: Seen) {
        let mut seen = self.seen.lock();
        if *seen == before {
            *seen = Some(next);
            self.id.store(next.id, Ordering::Relaxed);
        }
    }
}

/// Asks a node for its status. `None` if the node does not tell this client, or does not have the first group.
async fn ask(link: &Link, span: Span) -> Result<Option<NodeStatus>, String> {
    let request = Request::Status { group: GroupId::FIRST };
    match link.ask(&request, span, span.end).await.map_err(|failure| failure.reason())? {
        Response::Done(body) => Ok(postcard::from_bytes(&body).ok()),
        Response::ShuttingDown => Err("is shutting down".to_owned()),
        _ => Ok(None),
    }
}

/// Whether a cluster of which these nodes have answered has a leader, or enough voters to elect one.
fn can_serve(answers: &[NodeStatus]) -> bool {
    answers.iter().any(|status| {
        let voters = || status.members.iter().filter(|(_, member)| !member.is_learner()).map(|(id, _)| id);
        let running = voters().filter(|id| answers.iter().any(|answer| answer.node == **id)).count();
        status.leader.is_some() || running > voters().count() / 2
    })
}

impl Client {
    /// [`call`](Self::call), on a link that is not known to lead to the client's cluster.
    pub(crate) async fn call_unchecked(
        &self,
        founding: &Arc<Founding>,
        link: &Arc<Link>,
        request: &Request,
        span: Span,
        end: Instant,
    ) -> Result<Bytes, Failure> {
        let node = link.node;
        if founding.seen.lock().is_some() {
            let checked = timeout_at(span.end, self.check_founding(founding, node, link, span)).await;
            return match checked.unwrap_or_else(|_| Err("no reply in time".to_owned())) {
                Ok(()) => judge(node, link.ask(request, Span { start: Instant::now(), end: span.end }, end).await),
                Err(why) => Err(Failure::NotSent(node, why)),
            };
        }
        let early = self.ask_once(link, false);
        let attempt = judge(node, link.ask(request, span, end).await);
        if attempt.is_ok() {
            self.learn_founding(founding, link, early).await;
        }
        attempt
    }

    /// Asks for the node's cluster in the background: once on each link before the node `has_served`, and once after.
    fn ask_once(&self, link: &Arc<Link>, has_served: bool) -> Option<JoinHandle<Option<Seen>>> {
        if link.founding.was_asked[usize::from(has_served)].swap(true, Ordering::Relaxed) {
            return None;
        }
        let (link, span) = (link.clone(), self.span());
        Some(tokio::spawn(async move {
            let status = ask(&link, span).await.ok().flatten();
            status.as_ref().map(Seen::of).filter(|seen| seen.id != NO_ID)
        }))
    }

    /// Takes the id of a node that has just served a client without one. `early` has asked beside the request.
    async fn learn_founding(
        &self,
        founding: &Arc<Founding>,
        link: &Arc<Link>,
        early: Option<JoinHandle<Option<Seen>>>,
    ) {
        if let Some(early) = early
            && let Ok(Ok(Some(seen))) = timeout(ID_AWAITED_FOR, early).await
        {
            return founding.begin_with(link, Some(seen));
        }
        // A new cluster has its id before it serves, but may not have had it before the request.
        let Some(late) = self.ask_once(link, true) else { return };
        let (founding, link) = (founding.clone(), link.clone());
        let learning = tokio::spawn(async move { founding.begin_with(&link, late.await.ok().flatten()) });
        let _ = timeout(ID_AWAITED_FOR, learning).await;
    }

    /// Fails unless `node` belongs to the client's cluster, or to one that has taken its place.
    async fn check_founding(
        &self,
        founding: &Arc<Founding>,
        node: NodeId,
        link: &Link,
        span: Span,
    ) -> Result<(), String> {
        let _asking = link.founding.asking.lock().await;
        let Some(own) = *founding.seen.lock() else { return Ok(()) };
        if founding.has_checked(link) {
            return Ok(());
        }
        let other = ask(link, span).await?.as_ref().map_or(own, Seen::of);
        if other.id == own.id {
            link.founding.pass(own.id);
            return Ok(());
        }
        if other.succeeds(own) {
            // In a task, so that a request with little time left neither cuts the survey short nor ends it.
            let _ = tokio::spawn(self.clone().follow(founding.clone(), own, (node, other))).await;
            if founding.id.load(Ordering::Relaxed) == other.id {
                link.founding.pass(other.id);
                return Ok(());
            }
        }
        // The member with this id may be at another address.
        self.inner.nodes.doubt(node);
        let found = match other.id {
            NO_ID => "belongs to no cluster".to_owned(),
            id => format!("belongs to a separate cluster, with the cluster UUID {id:016x}"),
        };
        Err(format!("{found}, and this client stays with the cluster UUID {:016x}", own.id))
    }

    /// Goes over from the cluster `own` to its successor `next`, which has answered as `node`. But a copy that was restored
    /// for a drill must not draw clients away from a cluster that runs.
    async fn follow(self, founding: Arc<Founding>, own: Seen, (node, next): (NodeId, Seen)) {
        let Ok(_surveying) = founding.surveying.try_lock() else {
            // The task that is under way decides.
            return drop(founding.surveying.lock().await);
        };
        if !self.still_serves(own, node).await {
            founding.change(Some(own), next);
        }
    }

    /// Whether the cluster `own` [can serve](can_serve), by what the nodes other than `except` answer within an attempt.
    async fn still_serves(&self, own: Seen, except: NodeId) -> bool {
        let span = Span::from_now(self.inner.attempt_timeout);
        let mut asked = JoinSet::new();
        for node in self.nodes().into_iter().filter(|node| *node != except) {
            let nodes = self.inner.nodes.clone();
            asked.spawn(async move { ask(&*nodes.link(node).await?, span).await });
        }
        let mut answers = Vec::new();
        while let Ok(Some(answer)) = timeout_at(span.end, asked.join_next()).await {
            let Ok(Ok(Some(status))) = answer else { continue };
            if Seen::of(&status).id == own.id {
                answers.push(status);
            }
            if can_serve(&answers) {
                return true;
            }
        }
        false
    }
}
