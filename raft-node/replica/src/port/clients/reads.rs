//! The queries of clients. Any member answers them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_core::GroupId;
use raft_node_api::protocol::Response;
use raft_node_api::{Consistency, RequestError};
use raft_node_remote::poll::Poll;
use raft_node_remote::wire;
use raft_node_runtime::server::Ticket;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Clients, decline, refuse};
use crate::application::replicated::Application;
use crate::error::ReplicaError;
use crate::port::rights::Queried;

/// How long queries wait for this node to catch up, and again for its state, before their client is sent to another node.
pub(crate) const WAIT_FOR: Duration = Duration::from_secs(2);
/// When to repeat a query for which the node had no thread, or no UUID.
const RETRY_AFTER: Duration = Duration::from_millis(50);

impl<A: Application> Clients<A> {
    /// Answers queries once this node has applied all that was committed before they came.
    pub(super) async fn read(self: &Arc<Self>, mut reads: Vec<(Ticket, Bytes)>) {
        if reads.is_empty() {
            return;
        }
        // A poll is meant to wait.
        reads.iter().filter(|(_, body)| Poll::is_one(body)).for_each(|(ticket, _)| ticket.exempt_from_log());
        match timeout(WAIT_FOR, self.router.raft.read(Bytes::new(), Consistency::Linearizable)).await {
            Ok(Ok(_)) => {
                if self.awaits_uuid() {
                    for (ticket, _) in reads.extract_if(.., |(_, body)| wire::needs_cursor(body)) {
                        ticket.respond(&Response::Busy { retry_after: RETRY_AFTER });
                    }
                }
                let (polls, queries): (Vec<_>, _) = reads.into_iter().partition(|(_, body)| Poll::is_one(body));
                for (ticket, body) in polls {
                    self.runtime.spawn(self.clone().answer_poll(ticket, body));
                }
                self.answer_all(queries).await;
            }
            Ok(Err(busy @ RequestError::Busy { .. })) => {
                reads.into_iter().for_each(|(ticket, _)| ticket.fail(busy.clone()));
            }
            _ => reads.into_iter().for_each(|(ticket, _)| self.redirect(ticket)),
        }
    }

    /// A new cluster serves reads a moment before it has its UUID, without which it has no cursors.
    fn awaits_uuid(&self) -> bool {
        self.router.raft.group() == GroupId::FIRST && self.shared.feed.history().is_none()
    }

    /// Answers queries from the present state, unless this node is no member: then its state is empty, or stands still.
    pub(super) async fn read_stale(self: &Arc<Self>, reads: Vec<(Ticket, Bytes)>) {
        if reads.is_empty() {
            return;
        }
        let raft = &self.router.raft;
        if raft.watch().borrow().membership.contains(raft.id()) {
            self.answer_all(reads).await;
        } else {
            reads.into_iter().for_each(|(ticket, _)| self.redirect(ticket));
        }
    }

    /// Each query waits for one of its client's turns, and then lets other tasks run. So a client's flood of queries holds up
    /// only that client.
    async fn answer_all(self: &Arc<Self>, reads: Vec<(Ticket, Bytes)>) {
        let mut is_locked = false;
        for (ticket, body) in reads {
            let turn = ticket.turn().await;
            tokio::task::yield_now().await;
            if let Some(busy) = ticket.refuses_answer() {
                ticket.fail(busy);
                continue;
            }
            let end = if is_locked { Instant::now() } else { Instant::now() + WAIT_FOR };
            let query = self.rights.query(Some(self.caller(ticket.caller())), &body, &self.state, &self.shared);
            let answered = timeout_at(end, query).await;
            is_locked = answered.is_err();
            match answered {
                Ok(Ok(Queried::Answered(answer))) => respond(ticket, Ok(answer)),
                Ok(Ok(Queried::InBackground(task))) => {
                    self.runtime.spawn(async move {
                        respond(ticket, task.await.unwrap_or(Err(ReplicaError::Stopped)));
                        drop(turn);
                    });
                }
                Ok(Ok(Queried::NoRoom)) => ticket.respond(&Response::Busy { retry_after: RETRY_AFTER }),
                Ok(Ok(Queried::Declined(why))) => decline(ticket, &why),
                Ok(Err(refusal)) => refuse(ticket, refusal),
                Err(_) => self.redirect(ticket),
            }
        }
    }
}

fn respond(ticket: Ticket, answer: Result<Vec<u8>, ReplicaError>) {
    match answer {
        Ok(answer) => ticket.answer(&answer),
        Err(refusal) => refuse(ticket, refusal),
    }
}
