//! The polls of clients for changes. Any member answers them, and keeps nothing for a reader between two polls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_core::LogIndex;
use raft_node_remote::change::{Found, Poll};
use raft_node_remote::wire;
use raft_node_runtime::server::Ticket;
use tokio::time::{Instant, timeout};

use super::{Clients, decline, refuse};
use crate::application::replicated::Application;
use crate::error::ReplicaError;
use crate::peers::peer_changes;
use crate::state::feed::Next;

/// How long a poll waits for a change. The next poll shows whether this node has been cut off meanwhile.
const LONGEST_WAIT: Duration = Duration::from_secs(1);

pub(super) fn is_poll(body: &[u8]) -> bool {
    body.starts_with(&wire::WATCH)
}

impl<A: Application> Clients<A> {
    /// Answers a poll. This node must have applied all that was committed before the poll came.
    pub(super) async fn answer_poll(self: Arc<Self>, ticket: Ticket, body: Bytes) {
        if let Some(why) = self.rights.why_not_served(self.caller(ticket.caller())) {
            return decline(ticket, why);
        }
        let Poll { after, wait } = match self.admit_poll(&ticket, &body) {
            Ok(poll) => poll,
            Err(refusal) => return refuse(ticket, refusal),
        };
        if !self.shared.feed.keeps_changes() {
            let why = format!("node {} keeps no changes: its program must call `keep_changes`", self.router.raft.id());
            return decline(ticket, &why);
        }
        // Such a position comes from another cluster, or from entries that were lost.
        let state_index = self.shared.feed.state_index();
        if after > state_index {
            return respond(ticket, &Found::Gap(state_index));
        }
        // Without a change the page is empty.
        let _ = timeout(wait.min(LONGEST_WAIT), self.has_news(after)).await;

        // A page takes memory and time only for a client that takes its answers.
        let turn = ticket.turn().await;
        tokio::task::yield_now().await;
        drop(turn);
        if let Some(busy) = ticket.refuses_answer() {
            return ticket.fail(busy);
        }
        let mut found = self.shared.feed.page_after(after);
        if let Found::Gap(gap_end) = found {
            let end = Instant::now() + wait.min(peer_changes::TIMEOUT);
            if let Some(page) = peer_changes::fetch(&self.router, &self.shared, after, gap_end, end).await {
                found = Found::Page(page);
            }
        }
        respond(ticket, &found);
    }

    fn admit_poll(&self, ticket: &Ticket, body: &[u8]) -> Result<Poll, ReplicaError> {
        self.rights.check_watch(self.caller(ticket.caller()))?;
        postcard::from_bytes(body.strip_prefix(&wire::WATCH).unwrap_or_default())
            .map_err(|error| ReplicaError::Refused(format!("the poll for changes cannot be decoded: {error:?}")))
    }

    /// Waits until a change or a gap follows `index`.
    async fn has_news(&self, index: LogIndex) {
        let mut view = self.shared.events.watch();
        while matches!(self.shared.feed.after(index), Next::Nothing) && view.changed().await.is_ok() {}
    }
}

fn respond(ticket: Ticket, found: &Found) {
    match postcard::to_vec(found) {
        Ok(answer) => ticket.answer(&answer),
        Err(error) => refuse(ticket, ReplicaError::Refused(format!("the changes cannot be encoded: {error}"))),
    }
}
