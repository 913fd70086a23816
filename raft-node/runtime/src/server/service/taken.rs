//! Requests that a program takes over from the service, a batch at a time, to decide about them away from the node's loop.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_node_api::protocol::{Request, Response};
use tokio::sync::OwnedSemaphorePermit;

use super::administer::administer;
use super::{Handler, respond_later};
use crate::base::logging::request_log::Requester;
use crate::base::requests::reply::{Outcome, ReplySink as _, RequestError, Responder};
use crate::base::requests::request::Proposal;
use crate::handle::Raft;
use crate::server::quota::{Allowance, TAKEN_BYTES};
use crate::server::sink::ConnectionSink;

/// When to repeat a request for which there was no room.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// What a change of the members counts as, in bytes: its longest encoding.
const CHANGE_BYTES: usize = 64 << 10;

/// Takes over requests that were admitted. Both methods are called on the thread of the node's loop, so they must return
/// at once.
#[doc(hidden)]
pub trait Taker: Send + Sync + 'static {
    /// Whether the request is one for [`take`](Self::take).
    fn takes(&self, caller: &str, request: &Request) -> bool;

    /// Gets the requests that have come together on one connection.
    fn take(self: Arc<Self>, requests: Vec<(Ticket, Request)>);
}

/// Where a batch of requests has come from.
pub(super) struct Origin {
    pub(super) caller: String,
    pub(super) address: SocketAddr,
    pub(super) raft: Arc<Raft>,
    pub(super) sink: Arc<ConnectionSink>,
    pub(super) handler: Handler,
}

/// Gives `requests` to the `taker`, unless their client has too many bytes with it already.
pub(super) fn hand_over(taker: Arc<dyn Taker>, origin: Origin, requests: Vec<(u64, Request)>) {
    let Some(room) = reserve(origin.sink.allowance(), &requests) else {
        let busy = Response::Busy { retry_after: RETRY_AFTER };
        requests.iter().for_each(|(id, _)| origin.sink.respond(*id, &busy));
        return origin.sink.flush();
    };
    let batch = Arc::new(Batch { origin, _room: room });
    let ticket = |id| Ticket { batch: batch.clone(), id, is_settled: false };
    taker.take(requests.into_iter().map(|(id, request)| (ticket(id), request)).collect());
}

fn reserve(allowance: &Allowance, requests: &[(u64, Request)]) -> Option<OwnedSemaphorePermit> {
    let bytes: usize = requests.iter().map(|(_, request)| size(request)).sum();
    allowance.taken_bytes.clone().try_acquire_many_owned(bytes.min(TAKEN_BYTES) as u32).ok()
}

fn size(request: &Request) -> usize {
    match request {
        Request::Write { command: bytes, .. } | Request::Read { query: bytes, .. } => bytes.len(),
        Request::Member { .. } => CHANGE_BYTES,
        _ => 0,
    }
}

struct Batch {
    origin: Origin,
    /// The requests count against their client until the last of them is settled.
    _room: OwnedSemaphorePermit,
}

/// The duty to respond to one request. If it is dropped, the client hears that nothing was done.
#[doc(hidden)]
pub struct Ticket {
    batch: Arc<Batch>,
    id: u64,
    is_settled: bool,
}

impl Ticket {
    /// The name in the certificate of the client or node.
    pub fn caller(&self) -> &str {
        &self.batch.origin.caller
    }

    /// Waits for one of the few turns that the caller has for long work, on all its connections together.
    pub async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        self.batch.origin.sink.allowance().turns.clone().acquire_owned().await.ok()
    }

    /// An error if the answer to a query would be dropped, because the client is gone, or does not take its answers.
    pub fn refuses_answer(&self) -> Option<RequestError> {
        self.batch.origin.sink.refuses_answers()
    }

    /// Sends a response. The body of [`Response::Done`] is dropped if too many wait for the client, who then asks again.
    pub fn respond(mut self, response: &Response) {
        match response {
            Response::Done(answer) => self.settle().reply(self.id, Outcome::Answered { answer }),
            _ => self.settle().respond(self.id, response),
        }
        self.batch.origin.sink.flush();
    }

    /// Sends the response for an `error`, with the address of the leader that the error names.
    pub fn fail(mut self, error: RequestError) {
        Responder::new(self.settle(), self.id).fail(error);
    }

    /// A proposal whose outcome goes straight to the client.
    pub fn propose(mut self, command: Bytes) -> Proposal {
        Proposal { command, responder: Responder::new(self.settle(), self.id) }
    }

    /// Has the service carry out an administrative `request`, as if it had not been taken.
    pub fn pass_on(mut self, request: Request) {
        let sink = self.settle();
        let Origin { caller, address, raft, handler, .. } = &self.batch.origin;
        match handler(caller, &request) {
            Ok(None) => {
                let requester = Requester { user: Some(caller), address: Some(*address) };
                administer(raft, request, requester, self.id, &sink);
            }
            Ok(Some(response)) => _ = tokio::spawn(respond_later(response, self.id, sink)),
            Err(response) => {
                sink.respond(self.id, &response);
                sink.flush();
            }
        }
    }

    fn settle(&mut self) -> Arc<ConnectionSink> {
        self.is_settled = true;
        self.batch.origin.sink.clone()
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.is_settled {
            let sink = &self.batch.origin.sink;
            sink.respond(self.id, &Response::ShuttingDown);
            sink.flush();
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::GroupId;

    use super::*;
    use crate::server::quota::Clients;

    #[test]
    fn a_client_has_only_so_many_bytes_with_the_program_and_other_clients_keep_their_room() {
        let clients = Clients::default();
        let (flooding, other) = (clients.allowance("a", 100), clients.allowance("b", 100));
        let batch = [(1, Request::Write { group: GroupId::FIRST, command: vec![0; TAKEN_BYTES / 8].into() })];
        let mut taken: Vec<_> = (0..20).filter_map(|_| reserve(&flooding, &batch)).collect();
        assert_eq!(taken.len(), 8);
        assert!(reserve(&other, &batch).is_some());
        taken.pop();
        assert!(reserve(&flooding, &batch).is_some());
    }
}
