//! The writes of one batch at the native port that the leader has [admitted](super::leader) without waiting.
//!
//! They are proposed together, and none has a task. What each has reserved is released when its outcome is known, also if
//! its connection is gone by then.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_node_api::protocol::{Request, Response};
use raft_node_runtime::server::{InProgress, Ticket};
use raft_node_runtime::{Outcome, Proposal, ReplySink, Responder};

use super::leader::Admitted;
use super::{KvService, users};
use crate::auth::Caller;

pub(super) struct Write {
    pub(super) encoded: Bytes,
    /// `None` if it changes no key.
    pub(super) admitted: Option<Admitted>,
    /// `None` if a member has forwarded it.
    pub(super) client: Option<Box<ClientWrite>>,
}

/// What is needed to tell a client of the native port that the store has denied its write.
pub(super) struct ClientWrite {
    pub(super) caller: Option<Caller>,
    pub(super) request: Request,
}

/// A member gets the store's reply as it is.
pub(super) fn explained(client: Option<&ClientWrite>, response: Response) -> Response {
    match client {
        Some(ClientWrite { caller, request }) => users::explained(caller.as_ref(), request, response),
        None => response,
    }
}

/// Collects the writes of a batch.
pub(super) struct Writes {
    service: Arc<KvService>,
    commands: Vec<Bytes>,
    waiting: Vec<Option<Waiting>>,
}

/// A write that waits for its outcome.
struct Waiting {
    request: InProgress,
    admitted: Option<Admitted>,
    client: Option<Box<ClientWrite>>,
}

impl Writes {
    pub(super) fn new(service: Arc<KvService>) -> Self {
        Writes { service, commands: Vec::new(), waiting: Vec::new() }
    }

    pub(super) fn push(&mut self, ticket: Ticket, Write { encoded, admitted, client }: Write) {
        self.commands.push(encoded);
        self.waiting.push(Some(Waiting { request: ticket.begin(), admitted, client }));
    }

    pub(super) fn propose(self) {
        if self.commands.is_empty() {
            return;
        }
        let outcomes = Arc::new(Outcomes { service: self.service, waiting: Mutex::new(self.waiting) });
        let proposal = |(token, command)| Proposal { command, responder: Responder::new(outcomes.clone(), token) };
        outcomes.service.raft().propose_batch((0..).zip(self.commands).map(proposal).collect());
    }
}

/// Receives the outcomes of a batch. The token of a write is its position in `waiting`.
struct Outcomes {
    service: Arc<KvService>,
    waiting: Mutex<Vec<Option<Waiting>>>,
}

impl ReplySink for Outcomes {
    fn reply(&self, token: u64, outcome: Outcome<'_>) {
        let Some(Waiting { request, admitted, client }) = self.waiting.lock()[token as usize].take() else { return };
        drop(admitted);
        let response = match outcome {
            Outcome::Applied { reply, .. } | Outcome::Answered { answer: reply } => {
                Response::Done(Bytes::copy_from_slice(reply))
            }
            Outcome::Failed(error) => self.service.leader.failed(&error),
        };
        request.respond(&explained(client.as_deref(), response));
    }

    /// Each response is sent on at once.
    fn flush(&self) {}
}
