//! Connecting to any node, when some of them may be down.

use std::future::Future;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_core::NodeId;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::{Client, Inner};
use crate::search::Search;

/// Time after which the next attempt begins, beside those that have not succeeded yet. Connecting to a node in the same
/// network takes a few milliseconds.
const ALONE: Duration = Duration::from_millis(50);

impl Client {
    /// Looks for a node to ask, until `end` at most, unless one is known and has not lost its connection.
    ///
    /// If no node can be reached, the attempts of the request find out why, for each of them.
    pub(crate) async fn keep_in_touch(&self, end: Instant) {
        if self.preferred().is_none_or(|node| self.inner.nodes.was_lost(node)) {
            let _ = tokio::time::timeout_at(end, self.get_in_touch()).await;
        }
    }

    /// Connects to any node. Attempts overlap: a node that is down does not answer at all, so waiting for each in turn
    /// would take a whole attempt.
    async fn get_in_touch(&self) {
        let nodes = &self.inner.nodes;
        while let Some(lost) = self.preferred().filter(|node| nodes.was_lost(*node)) {
            self.turn_from(lost);
        }
        let mut order = nodes.in_turn(None);
        // A node that was lost may have died while this client had nothing to ask.
        order.sort_by_cached_key(|node| (!nodes.is_linked(*node), nodes.was_lost(*node)));
        self.contact_any(order).await;
    }

    /// Chooses the node to ask next, unless there is a leader or a contact to ask. Returns `false` if there is none
    /// that the `search` has not asked yet.
    ///
    /// Nodes with a connection come first: they will soon hear of an election. When all of these were asked, the
    /// client connects to the others in the background, unless it [awaits an election](Search::awaits_election). It does
    /// not wait for them, since some may be gone for good, except if there is no connection at all.
    pub(crate) async fn next_contact(&self, search: &Search) -> bool {
        let asked = &search.asked;
        if self.preferred().is_some() {
            return true;
        }
        let Inner { nodes, contact, .. } = &*self.inner;
        let (linked, others): (Vec<_>, Vec<_>) = nodes.in_turn(None).into_iter().partition(|id| nodes.is_linked(*id));
        if let Some(next) = linked.iter().find(|id| !asked.contains(id)) {
            contact.set(*next);
            return true;
        }
        if asked.is_empty() {
            // No node is connected. `Search::next_node` tries them in turn, so that the final error says what is wrong
            // with each.
            return false;
        }
        let others: Vec<_> = others.into_iter().filter(|id| !asked.contains(id)).collect();
        if linked.is_empty() {
            self.contact_any(others).await;
            return contact.get().is_some();
        }
        if !search.awaits_election() {
            self.look_for(others);
        }
        false
    }

    /// Connects to one of these nodes in the background, unless such a task is running already.
    pub(crate) fn look_for(&self, others: Vec<NodeId>) {
        if others.is_empty() || self.inner.is_searching.swap(true, Ordering::Relaxed) {
            return;
        }
        let client = self.clone();
        tokio::spawn(async move {
            client.contact_any(others).await;
            client.inner.is_searching.store(false, Ordering::Relaxed);
        });
    }

    /// The node to ask: the leader, if one is known, otherwise the contact.
    pub(crate) fn preferred(&self) -> Option<NodeId> {
        self.inner.leader.get().or_else(|| self.inner.contact.get())
    }

    /// Makes the first of these nodes that is reached the contact, unless there is one by then.
    pub(crate) async fn contact_any(&self, nodes: Vec<NodeId>) {
        let dials = nodes.into_iter().map(|node| {
            let client = self.clone();
            async move { client.inner.nodes.link(node).await.map(|_| node) }
        });
        // Boxed: the future is large and rarely needed, and each request's own future would have to contain it.
        if let Ok(node) = Box::pin(race(dials)).await {
            self.inner.contact.begin(node);
        }
    }
}

/// Returns the first attempt that succeeds, and drops the others. Each one begins when those before it have failed, or
/// after [`ALONE`].
///
/// # Errors
/// Why each one failed.
pub(crate) async fn race<T: Send + 'static, E: From<String> + Send + 'static>(
    attempts: impl IntoIterator<Item: Future<Output = Result<T, E>> + Send + 'static>,
) -> Result<T, Vec<E>> {
    let (mut running, mut failures) = (JoinSet::new(), Vec::new());
    for attempt in attempts {
        running.spawn(attempt);
        if let Ok(Some(won)) = tokio::time::timeout(ALONE, first(&mut running, &mut failures)).await {
            return Ok(won);
        }
    }
    first(&mut running, &mut failures).await.ok_or(failures)
}

/// The first success. `None` when all have failed.
async fn first<T: 'static, E: From<String> + 'static>(
    running: &mut JoinSet<Result<T, E>>,
    failures: &mut Vec<E>,
) -> Option<T> {
    while let Some(ended) = running.join_next().await {
        match ended {
            Ok(Ok(won)) => return Some(won),
            Ok(Err(why)) => failures.push(why),
            Err(panic) => failures.push(panic.to_string().into()),
        }
    }
    None
}
