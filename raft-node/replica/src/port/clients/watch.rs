//! The polls of clients for changes. Any member answers them, and keeps nothing for a reader between two polls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_node_remote::poll::{Found, Poll};
use raft_node_runtime::audit;
use raft_node_runtime::request_log::Summary;
use raft_node_runtime::server::Ticket;
use tokio::time::timeout;

use super::{Clients, decline, refuse};
use crate::application::replicated::Application;
use crate::error::ReplicaError;
use crate::state::feed::LONGEST_SENT_ITEM;

/// How long a poll waits for a change. The next poll shows whether this node has been cut off meanwhile.
const LONGEST_WAIT: Duration = Duration::from_secs(1);

impl<A: Application> Clients<A> {
    /// Answers a poll. This node must have applied all that was committed before the poll came.
    pub(super) async fn answer_poll(self: Arc<Self>, ticket: Ticket, body: Bytes) {
        if let Some(why) = self.rights.why_not_served(self.caller(ticket.caller())) {
            return decline(ticket, why);
        }
        let Poll { after, wait, is_old } = match self.admit_poll(&ticket, &body) {
            Ok(poll) => poll,
            Err(refusal) => return refuse(ticket, refusal),
        };
        if !self.shared.feed.keeps_changes() {
            let why = format!("node {} keeps no changes: its program must call `keep_changes`", self.router.raft.id());
            return decline(ticket, &why);
        }
        // Without a change the page is empty.
        let _ = timeout(wait.min(LONGEST_WAIT), self.shared.news_after(after)).await;

        // A page takes memory and time only for a client that takes its answers.
        let turn = ticket.turn().await;
        tokio::task::yield_now().await;
        drop(turn);
        if let Some(busy) = ticket.refuses_answer() {
            return ticket.fail(busy);
        }
        let found = match self.shared.feed.deliver(after, LONGEST_SENT_ITEM) {
            Ok(Some(delivery)) if is_old => Found::old(delivery.page),
            Ok(None) if is_old => Found::OldPage(Vec::new(), after.index),
            Ok(delivery) => Found::Delivery(delivery),
            Err(refusal) => return refuse(ticket, refusal),
        };
        match postcard::to_vec(&found) {
            Ok(answer) => ticket.answer(&answer),
            Err(error) => refuse(ticket, ReplicaError::Refused(format!("the changes cannot be encoded: {error}"))),
        }
    }

    fn admit_poll(&self, ticket: &Ticket, body: &[u8]) -> Result<Poll, ReplicaError> {
        self.rights
            .check_watch(self.caller(ticket.caller()))
            .inspect_err(|denial| audit::denied(ticket.requester(), &denial.to_string(), || Summary::of("Watch")))?;
        Poll::decode(body).ok_or_else(|| ReplicaError::Refused("the poll for changes cannot be decoded".to_owned()))
    }
}
