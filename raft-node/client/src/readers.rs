//! Reads at the nodes that the user has named for them: see [`ClientConfig::read_from`](crate::ClientConfig::read_from).
//!
//! A client stays with one of these nodes, since requests on one connection share packets and read indices. A node that
//! fails a read is passed over until it has answered a *check*: a copy of a later read, for which no caller waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use raft_core::NodeId;
use raft_node_api::Consistency;
use raft_node_api::protocol::Request;
use rand::seq::SliceRandom;
use tokio::time::Instant;

use crate::client::Inner;
use crate::retry::{Failure, Repeat, Retry, Rules, WaitsOut, next};
use crate::search::{Purpose, Search};
use crate::span::Span;
use crate::{Client, Error};

/// Least time from the end of one check of a node to the next.
const BETWEEN_CHECKS: Duration = Duration::from_secs(1);
/// Divisor of an attempt's time: see [`Client::dials_until`].
const DIALS_FOR: u32 = 4;

/// A node that is to answer the reads of one group.
pub(crate) struct Reader {
    pub(crate) node: NodeId,
    /// It has failed a read or a check, and passed no check since.
    has_failed: AtomicBool,
    /// A read was given up unanswered. Callers who always do that would never see the node fail.
    is_doubted: AtomicBool,
    /// No check begins before this.
    next_check: Mutex<Instant>,
}

impl Reader {
    /// The readers in the order of preference, which is random, so that many clients spread over all of them.
    pub(crate) fn all(nodes: impl IntoIterator<Item = NodeId>) -> Vec<Arc<Reader>> {
        let reader = |node| {
            let (has_failed, is_doubted) = Default::default();
            Arc::new(Reader { node, has_failed, is_doubted, next_check: Mutex::new(Instant::now()) })
        };
        let mut all: Vec<_> = nodes.into_iter().map(reader).collect();
        all.shuffle(&mut rand::rng());
        all
    }

    fn next_check(&self) -> MutexGuard<'_, Instant> {
        self.next_check.lock()
    }
}

/// Casts doubt on a reader when it is dropped.
struct Unanswered<'a>(&'a Reader);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.0.is_doubted.store(true, Ordering::Relaxed);
    }
}

/// What follows a failed read, given time.
fn retry_after(failure: &Failure) -> Retry {
    next(Rules::new(Repeat::Harmless, WaitsOut::Elections), failure, 0, Duration::MAX)
}

impl Client {
    /// Has a query answered by this node, and by no other.
    ///
    /// After a linearizable read the node is known to have applied every write that was acknowledged before.
    ///
    /// # Errors
    /// [`Error::Timeout`] when it cannot be reached or cannot answer, for lack of a leader, say; otherwise see [`Error`].
    pub async fn read_at(&self, node: NodeId, query: Bytes, consistency: Consistency) -> Result<Bytes, Error> {
        let request = Request::Read { group: self.inner.group, consistency, query };
        self.ask(node, &request, self.span(), Rules::at_one_node(Repeat::Harmless, WaitsOut::Refusals)).await
    }

    /// [`read`](Self::read), for a client that has readers.
    pub(crate) async fn read_at_reader(&self, query: Bytes, consistency: Consistency) -> Result<Bytes, Error> {
        let (span, reader) = (self.span(), self.reader(&query, consistency));
        let request = Request::Read { group: self.inner.group, consistency, query };
        let mut made = None;
        if let Some(reader) = reader {
            let unanswered = Unanswered(reader);
            let attempt = self.try_reader(reader, &request, span).await;
            std::mem::forget(unanswered);
            match attempt {
                Ok(body) => return Ok(body),
                Err(failure) => made = Some((reader.node, failure)),
            }
        }
        // Boxed: the future is large and rarely needed.
        Box::pin(self.read_elsewhere(&request, span, made)).await
    }

    /// The first reader that has not failed, if any. Begins the checks that are due, with copies of `query`.
    fn reader(&self, query: &Bytes, consistency: Consistency) -> Option<&Reader> {
        for reader in &self.inner.readers {
            if reader.has_failed.load(Ordering::Relaxed) {
                // A node that is cut off, or far behind, would answer a stale read.
                self.check(reader, query, Consistency::Linearizable);
                continue;
            }
            if reader.is_doubted.load(Ordering::Relaxed) {
                self.check(reader, query, consistency);
            }
            return Some(reader);
        }
        None
    }

    /// Makes one attempt, and notes if the reader fails it.
    async fn try_reader(&self, reader: &Reader, request: &Request, span: Span) -> Result<Bytes, Failure> {
        let link = self.link(reader.node, self.dials_until(span)).await;
        let own = Purpose::of(request).attempt_span(self, Instant::now(), span.end);
        let attempt = match link {
            Ok(link) => self.call(&link, request, own, span.end).await,
            Err(failure) => Err(failure),
        };
        // A busy reader stays in use: the leader would get all of its load.
        if attempt.as_ref().is_err_and(|failure| retry_after(failure) == Retry::Reroute) {
            reader.has_failed.store(true, Ordering::Relaxed);
            self.inner.contact.unset(reader.node);
        }
        attempt
    }

    /// Reads as a client without readers does. `made` is the attempt at a reader, if there was one.
    async fn read_elsewhere(
        &self,
        request: &Request,
        span: Span,
        made: Option<(NodeId, Failure)>,
    ) -> Result<Bytes, Error> {
        let asked = made.as_ref().map(|(node, _)| *node);
        let goes_on = !span.is_over() && made.as_ref().is_none_or(|(_, made)| retry_after(made) != Retry::Never);
        if goes_on && self.preferred().is_none() {
            self.contact_another(asked, self.dials_until(span)).await;
        }
        let has_another = goes_on && self.preferred().is_some_and(|node| Some(node) != asked);
        // Otherwise the attempt counts as the search's own: for the error, or for when and where to ask next.
        let made = made.filter(|_| !has_another).map(|(node, failure)| (node, span.start, failure));
        Ok(self.search(request, Search::new(self, request, Repeat::Harmless, span), made).await?.0)
    }

    /// Looks for a contact other than `asked` and the readers that fail. By itself, a search would begin with a node that
    /// is connected, and perhaps only these are.
    async fn contact_another(&self, asked: Option<NodeId>, until: Instant) {
        let Inner { nodes, readers, .. } = &*self.inner;
        let fails = |id| readers.iter().any(|one| one.node == id && one.has_failed.load(Ordering::Relaxed));
        let others = nodes.in_turn(None).into_iter().filter(|id| Some(*id) != asked && !fails(*id));
        let (lost, mut others): (Vec<_>, Vec<_>) = others.partition(|id| nodes.was_lost(*id));
        others.sort_by_cached_key(|id| !nodes.is_linked(*id));
        let _ = tokio::time::timeout_at(until, self.contact_any(others)).await;
        if self.preferred().is_none() {
            // They are not worth waiting for. But nothing else dials them while a failed reader answers stale reads.
            self.look_for(lost);
        }
    }

    /// Until when a read waits for a connection that it can do without. Dialling goes on after that.
    fn dials_until(&self, span: Span) -> Instant {
        Instant::now() + self.inner.attempt_timeout.min(span.left()) / DIALS_FOR
    }

    /// Begins a check in the background, unless it is too early.
    fn check(&self, reader: &Arc<Reader>, query: &Bytes, consistency: Consistency) {
        let (span, mut next_check) = (self.span(), reader.next_check());
        if span.start < *next_check {
            return;
        }
        *next_check = span.end;
        drop(next_check);
        let request = Request::Read { group: self.inner.group, consistency, query: query.clone() };
        let (client, reader) = (self.clone(), reader.clone());
        tokio::spawn(async move {
            let attempt = client.try_reader(&reader, &request, span).await;
            if consistency == Consistency::Linearizable && attempt.is_ok() {
                reader.has_failed.store(false, Ordering::Relaxed);
            }
            reader.is_doubted.store(false, Ordering::Relaxed);
            *reader.next_check() = Instant::now() + BETWEEN_CHECKS;
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_node_is_the_first_choice_of_some_clients() {
        let nodes = [1, 2, 3].map(NodeId);
        let first: BTreeSet<_> = (0..200).map(|_| Reader::all(nodes)[0].node).collect();
        assert_eq!(first, nodes.into());
    }
}
