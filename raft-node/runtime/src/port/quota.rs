//! How much one client may have under way, on all its connections together.
//!
//! A client is known by the name in its certificate: opening more connections gives it no more room. What is beyond its
//! limit is refused at once, with a hint when to retry, and costs the cluster nothing; other clients do not notice.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::sink::CONNECTIONS;

/// Most bytes of one client's requests that wait behind a [ticket](super::ticket::Ticket). A larger batch is taken when it is alone.
pub(super) const TICKET_BYTES: usize = 64 << 20;
/// Most requests of one client that are at long work at a time.
const TURNS: usize = 4;

/// The clients that are connected.
#[derive(Default)]
pub(super) struct Clients {
    by_name: Mutex<BTreeMap<String, Weak<Allowance>>>,
}

impl Clients {
    /// The allowance of the client of this name, which all its connections share. `limit` is for a client that has none
    /// yet.
    pub(super) fn allowance(&self, name: &str, limit: usize) -> Arc<Allowance> {
        let mut by_name = self.by_name.lock();
        if let Some(allowance) = by_name.get(name).and_then(Weak::upgrade) {
            return allowance;
        }
        // New clients are rare, so this is the time to forget those that are gone.
        by_name.retain(|_, allowance| allowance.strong_count() > 0);
        let allowance = Arc::new(Allowance::new(limit));
        by_name.insert(name.to_owned(), Arc::downgrade(&allowance));
        allowance
    }
}

/// What one client has in progress, on all its connections.
pub(super) struct Allowance {
    limit: usize,
    in_flight: AtomicUsize,
    /// Bytes of replies that wait to be taken.
    untaken: AtomicUsize,
    /// Permits to send a large request: see [`CONNECTIONS`].
    pub(super) large_requests: Arc<Semaphore>,
    /// A permit for each of [`TICKET_BYTES`].
    pub(super) ticket_bytes: Arc<Semaphore>,
    /// A permit for each of [`TURNS`].
    pub(super) turns: Arc<Semaphore>,
}

impl Allowance {
    fn new(limit: usize) -> Self {
        let [in_flight, untaken] = [const { AtomicUsize::new(0) }; 2];
        let large_requests = Arc::new(Semaphore::new(CONNECTIONS));
        let ticket_bytes = Arc::new(Semaphore::new(TICKET_BYTES));
        Allowance { limit, in_flight, untaken, large_requests, ticket_bytes, turns: Arc::new(Semaphore::new(TURNS)) }
    }

    /// Admits up to `wanted` more requests; returns how many. For each of these, [`end`](Self::end) follows.
    pub(super) fn begin(&self, wanted: usize) -> usize {
        let room = |in_flight| wanted.min(self.limit.saturating_sub(in_flight));
        let more = |in_flight| Some(in_flight + room(in_flight));
        let (Ok(before) | Err(before)) = self.in_flight.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
        room(before)
    }

    /// So many admitted `requests` have their answers, or nobody waits for these any more.
    pub(super) fn end(&self, requests: usize) {
        self.in_flight.fetch_sub(requests, Ordering::Relaxed);
    }

    /// One of the connections has `now` bytes of replies that wait to be taken, and had `before` when this was last
    /// called for it.
    pub(super) fn untaken(&self, before: usize, now: usize) {
        // Wraps around, so that it also subtracts.
        self.untaken.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Bytes of replies that wait to be taken, on all connections.
    pub(super) fn all_untaken(&self) -> usize {
        self.untaken.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_of_one_client_share_its_limit() {
        let clients = Clients::default();
        let (one, again, other) = (clients.allowance("a", 3), clients.allowance("a", 3), clients.allowance("b", 3));
        assert_eq!((one.begin(2), again.begin(2), one.begin(1), other.begin(5)), (2, 1, 0, 3));
        again.end(1);
        assert_eq!((one.begin(2), one.begin(1)), (1, 0));
        again.end(1);
        assert_eq!((one.begin(2), one.begin(2)), (1, 0));
        one.end(1);
        assert_eq!(again.begin(2), 1);
    }

    #[test]
    fn what_is_under_way_counts_after_the_connection_is_gone() {
        let clients = Clients::default();
        let lost = clients.allowance("a", 1);
        // A request that is still being answered holds it.
        let answering = lost.clone();
        assert_eq!(lost.begin(1), 1);
        drop(lost);
        assert_eq!(clients.allowance("a", 1).begin(1), 0);
        answering.end(1);
        assert_eq!(clients.allowance("a", 1).begin(1), 1);
        drop(answering);
        drop(clients.allowance("b", 1));
        clients.allowance("c", 1);
        assert_eq!(clients.by_name.lock().len(), 1, "nobody else is connected");
    }
}
