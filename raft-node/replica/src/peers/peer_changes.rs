//! Fills a gap in this node's [feed](crate::state::feed) with the changes that another member has kept.
//!
//! A node has such a gap after each start, and after it was sent a snapshot.
//!
//! ```text
//! query    TAG | the reader's position, u64 LE
//! answer   postcard: `Found`
//! ```

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use raft_core::{LogIndex, NodeId};
use raft_node_api::Consistency;
use raft_node_api::protocol::{Request, Response};
use raft_node_client::retry::{WaitsOut, judge};
use raft_node_remote::change::{Found, Page};
use raft_node_runtime::cluster::route::{Repeat, Router};
use tokio::time::{Instant, timeout_at};

use crate::state::shared::Shared;

const TAG: [u8; 4] = *b"\xf5ap1";
/// How long the other members may take. A reader waits so long only if one of them is down, and no other has the changes.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// The first changes of the gap from `after` to `gap_end`, if another member has them and says so before `end`.
pub(crate) async fn fetch(
    router: &Router,
    shared: &Shared,
    after: LogIndex,
    gap_end: LogIndex,
    end: Instant,
) -> Option<Page> {
    let members = router.raft.watch().borrow().membership.clone();
    let search = async {
        let _place = shared.feed.fetches.acquire().await.ok()?;
        let peers = members.voters().iter().chain(members.learners()).filter(|peer| **peer != router.raft.id());
        let mut answers: FuturesUnordered<_> = peers.map(|peer| ask(router, *peer, after, end)).collect();
        while let Some(answer) = answers.next().await {
            // A member that lags has nothing after the position.
            if let Some(page) = answer.filter(|page| page.through > after) {
                return Some(page);
            }
        }
        None
    };
    let mut page = timeout_at(end, search).await.ok()??;
    // This node's state may not contain later changes yet.
    page.items.retain(|item| item.index <= gap_end);
    page.through = page.through.min(gap_end);
    Some(page)
}

/// Asks until `peer` answers, since the connection of a node that has just started may not be there yet.
async fn ask(router: &Router, peer: NodeId, after: LogIndex, end: Instant) -> Option<Page> {
    let query = [&TAG[..], &after.0.to_le_bytes()].concat().into();
    let request = Request::Read { group: router.raft.group(), consistency: Consistency::Stale, query };
    let mut attempts = router.begin(Repeat::Harmless);
    attempts.end = end;
    attempts.retries.rules.waits_out = WaitsOut::Overload;
    let answer = loop {
        match judge(peer, router.forwarder.ask(peer, &request, end).await) {
            Ok(answer) => break answer,
            Err(failure) => attempts.after(failure).await.ok()?,
        }
    };
    let Ok(Found::Page(page)) = postcard::from_bytes(&answer) else { return None };
    Some(page)
}

/// Answers another member's `query`, if it asks for changes.
pub(crate) fn answer(shared: &Shared, query: &[u8]) -> Option<Response> {
    let after = LogIndex(u64::from_le_bytes(query.strip_prefix(&TAG)?.try_into().ok()?));
    Some(match postcard::to_vec(&shared.feed.page_after(after)) {
        Ok(answer) => Response::Done(answer.into()),
        Err(error) => Response::BadRequest(format!("the changes cannot be encoded: {error}")),
    })
}
