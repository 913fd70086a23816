//! Connecting to any node, when some of them may be down.

use std::future::Future;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_core::NodeId;
use tokio::task::JoinSet;

use super::{Client, Inner};

/// Time after which the next attempt begins, beside those that have not succeeded yet. Connecting to a node in the same
/// network takes a few milliseconds.
const ALONE: Duration = Duration::from_millis(50);

impl Client {
    /// Connects to any node, for want of a leader or a contact to ask. Attempts overlap: a node that is down
    /// does not answer at all, so waiting for each in turn would take a whole attempt.
    pub(super) async fn first_contact(&self) {
        self.contact_any(self.inner.nodes.in_turn(None)).await;
    }

    /// Chooses the node to ask next, unless there is a leader or a contact to ask. Returns `false` if there is none
    /// that was not `asked` before.
    ///
    /// Nodes with a connection come first. When all of these were asked, the client connects to the others in the
    /// background, but does not wait for them: some may be gone for good, and the connected ones will soon hear of an
    /// election. It waits only if there is no connection at all.
    pub(super) async fn next_contact(&self, asked: &[NodeId]) -> bool {
        if self.knows_somebody() {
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
        self.look_for(others);
        false
    }

    /// Connects to one of these nodes in the background, unless such a task is running already.
    fn look_for(&self, others: Vec<NodeId>) {
        if others.is_empty() || self.inner.is_searching.swap(true, Ordering::Relaxed) {
            return;
        }
        let client = self.clone();
        tokio::spawn(async move {
            client.contact_any(others).await;
            client.inner.is_searching.store(false, Ordering::Relaxed);
        });
    }

    /// Whether there is a leader or a contact to ask.
    pub(super) fn knows_somebody(&self) -> bool {
        self.inner.leader.get().is_some() || self.inner.contact.get().is_some()
    }

    async fn contact_any(&self, nodes: Vec<NodeId>) {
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
/// Why all failed.
pub(super) async fn race<T: Send + 'static>(
    attempts: impl IntoIterator<Item: Future<Output = Result<T, String>> + Send + 'static>,
) -> Result<T, String> {
    let (mut running, mut failures) = (JoinSet::new(), Vec::new());
    for attempt in attempts {
        running.spawn(attempt);
        if let Ok(Some(won)) = tokio::time::timeout(ALONE, first(&mut running, &mut failures)).await {
            return Ok(won);
        }
    }
    first(&mut running, &mut failures).await.ok_or_else(|| failures.join("; "))
}

/// The first success. `None` when all have failed.
async fn first<T: 'static>(running: &mut JoinSet<Result<T, String>>, failures: &mut Vec<String>) -> Option<T> {
    while let Some(ended) = running.join_next().await {
        match ended {
            Ok(Ok(won)) => return Some(won),
            Ok(Err(why)) => failures.push(why),
            Err(panic) => failures.push(panic.to_string()),
        }
    }
    None
}
