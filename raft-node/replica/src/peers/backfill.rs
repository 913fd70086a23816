//! Fills this node's [feed](crate::state::feed) with the earlier changes that other members have kept.
//!
//! A node lacks those after each start, and after it was sent a snapshot. [`Backfill`] says when a round takes place.
//!
//! ```text
//! query    TAG | index, u64 LE
//! answer   postcard: the `Page` after that index, or after a gap
//! ```
//!
//! A node of version 0.4.0 answers that with no bytes. It asks and answers with `OLD_TAG`, and an old kind of `Found`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_core::{LogId, LogIndex, NodeId};
use raft_net::Reports;
use raft_node_api::Consistency;
use raft_node_api::protocol::{Request, Response};
use raft_node_client::retry::{WaitsOut, judge};
use raft_node_remote::poll::{Found, Page};
use raft_node_runtime::cluster::route::{LONGEST_PAUSE, Repeat, Router};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::route::catch_up;
use crate::error::ReplicaError;
use crate::state::feed::{Backfill, Feed, bytes};

const TAG: [u8; 4] = *b"\xf5ap2";
const OLD_TAG: [u8; 4] = *b"\xf5ap1";
/// How long a member is waited for that is not connected, does not answer an attempt, or lags.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// Most copies of a node that fetch at a time. Each holds up to its limit of changes once more.
const FETCHES: usize = 16;
/// How long a member is asked for one page while it is connected, and does not answer.
const LONGEST_REQUEST: Duration = Duration::from_secs(30);

/// What all replicas of a node share, so that thousands of shards neither flood a peer, nor each wait for one that is down.
pub(crate) struct Fetches {
    permits: Semaphore,
    /// Since when rounds have found each peer not connected.
    missed_since: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Default for Fetches {
    fn default() -> Self {
        Fetches { permits: Semaphore::new(FETCHES), missed_since: Mutex::default() }
    }
}

impl Fetches {
    /// Takes a connected peer out of `peers`. `None` once all of them count as down.
    async fn next_peer(&self, router: &Router, peers: &mut Vec<NodeId>) -> Option<NodeId> {
        loop {
            let connected = connected(router);
            self.missed_since.lock().retain(|peer, _| !connected.contains(peer));
            if let Some(place) = peers.iter().position(|peer| connected.contains(peer)) {
                return Some(peers.remove(place));
            }
            peers.retain(|peer| {
                self.missed_since.lock().entry(*peer).or_insert_with(Instant::now).elapsed() < PEER_TIMEOUT
            });
            if peers.is_empty() {
                return None;
            }
            sleep(LONGEST_PAUSE).await;
        }
    }
}

fn connected(router: &Router) -> BTreeSet<NodeId> {
    router.raft.reports().map_or_default(Reports::connected_peers)
}

/// Carries out each round that is due or requested, until the group stops.
pub(crate) async fn run(router: &Router, feed: &Feed, fetches: &Fetches) {
    let mut states = feed.backfill();
    loop {
        let begun = match states.wait_for(|state| !matches!(state, Backfill::Done(_))).await.as_deref() {
            Ok(Backfill::Off) | Err(_) => return,
            Ok(state) => *state,
        };
        // Until it has caught up, the node may be sent a snapshot, and may not know the members. Without a quorum, a member
        // may still answer.
        if begun.is_due() && catch_up(&mut router.begin(Repeat::Harmless)).await == Err(ReplicaError::Stopped) {
            return;
        }
        let members = router.raft.watch().borrow().membership.clone();
        let mut peers = [members.voters(), members.learners()].concat();
        peers.retain(|peer| *peer != router.raft.id());
        while feed.wanted().is_some()
            && let Some(peer) = fetches.next_peer(router, &mut peers).await
        {
            // The semaphore is never closed.
            let _permit = fetches.permits.acquire().await;
            fetch(router, feed, peer).await;
        }
        feed.end_backfill(begun);
    }
}

/// Gives the feed what `peer` has of the wanted changes. `None` if that is nothing.
async fn fetch(router: &Router, feed: &Feed, peer: NodeId) -> Option<()> {
    let (end, limit) = feed.wanted()?;
    // Invariant: the `items` are all changes after `after` and up to `through`.
    let mut items = VecDeque::new();
    let mut after = LogId::ZERO;
    let mut through = LogIndex::ZERO;
    let mut total = 0;
    let mut progressed_at = Instant::now();
    while through < end {
        let page = page_after(router, peer, through).await?;
        if page.through <= through {
            // An empty copy, as on a node that is being repaired, is not worth the wait.
            (page.through > LogIndex::ZERO && progressed_at.elapsed() < PEER_TIMEOUT).then_some(())?;
            sleep(LONGEST_PAUSE).await;
            continue;
        }
        progressed_at = Instant::now();
        if page.gap.is_some() {
            after = page.after;
            items.clear();
            total = 0;
        }
        through = page.through;
        for logged in page.items.into_iter().filter(|logged| logged.item.index <= end) {
            total += bytes(&logged);
            items.push_back(logged);
        }
        // One item too many stays, by which the feed knows that it is full.
        while let Some(oldest) = items.pop_front_if(|oldest| total - bytes(oldest) > limit) {
            total -= bytes(&oldest);
            after = oldest.id();
        }
    }
    (after.index < end).then(|| feed.prepend(after, items, end))
}

async fn page_after(router: &Router, peer: NodeId, index: LogIndex) -> Option<Page> {
    let answer = ask(router, peer, TAG, index).await?;
    if !answer.is_empty() {
        return postcard::from_bytes(&answer).ok();
    }
    let found: Found = postcard::from_bytes(&ask(router, peer, OLD_TAG, index).await?).ok()?;
    Some(found.into_delivery(index)?.page)
}

/// Asks for as long as `peer` is connected, and only busy or slow.
async fn ask(router: &Router, peer: NodeId, tag: [u8; 4], index: LogIndex) -> Option<Bytes> {
    let query = [&tag[..], &index.0.to_le_bytes()].concat().into();
    let request = Request::Read { group: router.raft.group(), consistency: Consistency::Stale, query };
    let mut attempts = router.begin(Repeat::Harmless);
    attempts.end = Instant::now() + LONGEST_REQUEST;
    attempts.retries.rules.waits_out = WaitsOut::Overload;
    while connected(router).contains(&peer) {
        match judge(peer, router.forwarder.ask(peer, &request, Instant::now() + PEER_TIMEOUT).await) {
            Ok(answer) => return Some(answer),
            Err(failure) => attempts.after(failure).await.ok()?,
        }
    }
    None
}

/// Answers another member's `query`, if it asks for changes. That wakes no shard.
pub(crate) fn answer(feed: &Feed, query: &[u8]) -> Option<Response> {
    let (tag, index) = query.split_first_chunk()?;
    let index = LogIndex(u64::from_le_bytes(index.try_into().ok()?));
    let answer = match *tag {
        TAG => postcard::to_vec(&feed.page_after(index)),
        OLD_TAG => postcard::to_vec(&Found::old(feed.page_after(index))),
        _ => return None,
    };
    Some(match answer {
        Ok(answer) => Response::Done(answer.into()),
        Err(error) => Response::BadRequest(format!("the changes cannot be encoded: {error}")),
    })
}

#[cfg(test)]
mod tests {
    use raft_node_remote::lineage::Lineage;

    use super::*;

    #[test]
    fn the_bytes_on_the_wire_stay_as_they_are() {
        let feed = Feed::default();
        feed.skip_to(LogIndex(5), &Lineage::unknown(LogIndex(5)));
        for (query, expected) in [
            (b"\xf5ap1\x01\0\0\0\0\0\0\0", &[1, 5][..]),
            (b"\xf5ap1\x05\0\0\0\0\0\0\0", &[0, 0, 5]),
            (b"\xf5ap2\x01\0\0\0\0\0\0\0", &[1, 0, 0, 5, 0, 5]),
        ] {
            assert_eq!(answer(&feed, query), Some(Response::Done(expected.to_vec().into())));
        }
    }
}
