//! How a [service](super::service::GroupService) responds to requests, or hands them to its group.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_node_api::protocol::{Request, Response};
use tokio::sync::OwnedSemaphorePermit;

use super::administer::administer;
use super::quota::{Allowance, TICKET_BYTES};
use super::sink::ConnectionSink;
use crate::base::logging::request_log::Requester;
use crate::base::requests::reply::{Outcome, ReplySink as _, RequestError, Responder};
use crate::base::requests::request::{Proposal, ReadRequest};
use crate::handle::Raft;

/// When to repeat a request for which there was no room.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// What a change of the members counts as, in bytes: its longest encoding.
const CHANGE_BYTES: usize = 64 << 10;

/// Requests for one group that have come together on one connection, in their order.
pub type Batch = Vec<(Ticket, Request)>;

/// The other end of a connection, and the way back to it.
pub(super) struct Caller {
    /// From its certificate.
    pub(super) name: String,
    pub(super) address: SocketAddr,
    pub(super) sink: Arc<ConnectionSink>,
}

/// Gives each of the `requests` its ticket. If their caller has too many bytes behind tickets already, refuses them all.
pub(super) fn issue(caller: &Arc<Caller>, raft: Arc<Raft>, requests: Vec<(u64, Request)>) -> Option<Batch> {
    let Some(room) = reserve(caller.sink.allowance(), &requests) else {
        let busy = Response::Busy { retry_after: RETRY_AFTER };
        requests.iter().for_each(|(id, _)| caller.sink.respond(*id, &busy));
        caller.sink.flush();
        return None;
    };
    let origin = Arc::new(BatchOrigin { caller: caller.clone(), raft, _room: room });
    let ticket = |id| Ticket { origin: origin.clone(), id, is_settled: false };
    Some(requests.into_iter().map(|(id, request)| (ticket(id), request)).collect())
}

fn reserve(allowance: &Allowance, requests: &[(u64, Request)]) -> Option<OwnedSemaphorePermit> {
    let bytes: usize = requests.iter().map(|(_, request)| size(request)).sum();
    allowance.ticket_bytes.clone().try_acquire_many_owned(bytes.min(TICKET_BYTES) as u32).ok()
}

fn size(request: &Request) -> usize {
    match request {
        Request::Write { command: bytes, .. } | Request::Read { query: bytes, .. } => bytes.len(),
        Request::Member { .. } => CHANGE_BYTES,
        _ => 0,
    }
}

/// Hands requests of one [`Batch`] to their group as they are: one message to the node's loop for all commands, and one for
/// all queries. The outcomes go straight to the caller.
pub fn carry_out(requests: impl IntoIterator<Item = (Ticket, Request)>) {
    let requests = requests.into_iter();
    // As a rule all requests are of one kind.
    let likely = requests.size_hint().1.unwrap_or(0);
    let mut proposals = Vec::new();
    let mut reads = Vec::new();
    let mut group = None;
    for (mut ticket, request) in requests {
        let raft = group.get_or_insert_with(|| ticket.origin.raft.clone());
        debug_assert!(Arc::ptr_eq(raft, &ticket.origin.raft), "the requests are of one batch");
        match request {
            Request::Write { command, .. } => {
                proposals.reserve(likely.saturating_sub(proposals.len()));
                proposals.push(ticket.propose(command));
            }
            Request::Read { consistency, query, .. } => {
                reads.reserve(likely.saturating_sub(reads.len()));
                reads.push(ReadRequest { query, consistency, responder: Responder::new(ticket.settle(), ticket.id) });
            }
            request => {
                let sink = ticket.settle();
                administer(raft, request, ticket.requester(), ticket.id, &sink);
            }
        }
    }
    let Some(raft) = group else { return };
    if !proposals.is_empty() {
        raft.propose_batch(proposals);
    }
    if !reads.is_empty() {
        raft.read_batch(reads);
    }
}

/// What the tickets of one batch share.
struct BatchOrigin {
    caller: Arc<Caller>,
    raft: Arc<Raft>,
    /// The requests count against their caller until the last of their tickets is gone.
    _room: OwnedSemaphorePermit,
}

/// The duty to respond to a request that has had no effect yet. If it is dropped, the caller hears that nothing was done.
pub struct Ticket {
    origin: Arc<BatchOrigin>,
    id: u64,
    is_settled: bool,
}

impl Ticket {
    /// The name in the certificate of the client or node.
    pub fn caller(&self) -> &str {
        &self.origin.caller.name
    }

    /// The address from which the caller has connected.
    pub fn address(&self) -> SocketAddr {
        self.origin.caller.address
    }

    /// The caller, for a line in the log.
    pub fn requester(&self) -> Requester<'_> {
        Requester { user: Some(self.caller()), address: Some(self.origin.caller.address) }
    }

    /// Keeps the request out of the log of slow and large requests, because it is meant to wait.
    pub fn exempt_from_log(&self) {
        self.origin.caller.sink.exempt(self.id);
    }

    /// Waits for one of the few turns that the caller has for long work, on all its connections together.
    pub async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        self.origin.caller.sink.allowance().turns.clone().acquire_owned().await.ok()
    }

    /// An error if an [answer](Self::answer) would be dropped, because the caller is gone, or does not take its answers.
    pub fn refuses_answer(&self) -> Option<RequestError> {
        self.origin.caller.sink.refuses_answers()
    }

    /// Sends a response.
    pub fn respond(self, response: &Response) {
        self.begin().respond(response);
    }

    /// Sends the answer to a query. It is dropped if too many wait for the caller, who then asks again.
    pub fn answer(mut self, answer: &[u8]) {
        let sink = self.settle();
        sink.reply(self.id, Outcome::Answered { answer });
        sink.flush();
    }

    /// Sends the response for an `error`, with the address of the leader that the error names.
    pub fn fail(mut self, error: RequestError) {
        Responder::new(self.settle(), self.id).fail(error);
    }

    /// A proposal whose outcome goes straight to the caller.
    pub fn propose(mut self, command: Bytes) -> Proposal {
        Proposal { command, responder: Responder::new(self.settle(), self.id) }
    }

    /// For a request that may have an effect from now on, and whose response the service makes itself.
    pub fn begin(mut self) -> InProgress {
        InProgress { sink: Some(self.settle()), id: self.id }
    }

    /// Spawns a task that waits for the `response`, and sends it.
    pub fn respond_later(self, response: impl Future<Output = Response> + Send + 'static) {
        let request = self.begin();
        tokio::spawn(async move { request.respond(&response.await) });
    }

    fn settle(&mut self) -> Arc<ConnectionSink> {
        self.is_settled = true;
        self.origin.caller.sink.clone()
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.is_settled {
            send(&self.origin.caller.sink, self.id, &Response::ShuttingDown);
        }
    }
}

impl std::fmt::Debug for Ticket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ticket").field("caller", &self.caller()).field("id", &self.id).finish_non_exhaustive()
    }
}

/// The duty to respond to a request that may have an effect. If it is dropped, the caller hears that the outcome is unknown.
pub struct InProgress {
    /// `None` once the response is sent.
    sink: Option<Arc<ConnectionSink>>,
    id: u64,
}

impl InProgress {
    /// Sends the response.
    pub fn respond(mut self, response: &Response) {
        if let Some(sink) = self.sink.take() {
            send(&sink, self.id, response);
        }
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        if let Some(sink) = self.sink.take() {
            send(&sink, self.id, &Response::Unknown);
        }
    }
}

impl std::fmt::Debug for InProgress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InProgress").field("id", &self.id).finish_non_exhaustive()
    }
}

fn send(sink: &ConnectionSink, id: u64, response: &Response) {
    sink.respond(id, response);
    sink.flush();
}

#[cfg(test)]
mod tests {
    use raft_core::GroupId;

    use super::*;
    use crate::port::quota::Clients;

    #[test]
    fn a_client_has_only_so_many_bytes_with_the_program_and_other_clients_keep_their_room() {
        let clients = Clients::default();
        let (flooding, other) = (clients.allowance("a", 100), clients.allowance("b", 100));
        let batch = [(1, Request::Write { group: GroupId::FIRST, command: vec![0; TICKET_BYTES / 8].into() })];
        let mut taken: Vec<_> = (0..20).filter_map(|_| reserve(&flooding, &batch)).collect();
        assert_eq!(taken.len(), 8);
        assert!(reserve(&other, &batch).is_some());
        taken.pop();
        assert!(reserve(&flooding, &batch).is_some());
    }
}
