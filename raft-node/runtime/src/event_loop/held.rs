//! Commands and changes of the membership that wait until a new cluster has committed its founding id.

use std::time::Duration;

use raft_core::driver::RequestError;

use crate::base::requests::request::{Proposal, Request};

/// About the memory of a request that waits, without its command.
const BYTES_OF_A_REQUEST: usize = 128;
/// When to repeat a request for which there is no room. The id is committed after one round trip.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// The requests that wait, in their order.
#[derive(Debug, Default)]
pub(crate) struct Held {
    requests: Vec<Request>,
    bytes: usize,
}

impl Held {
    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Lets a request wait, or refuses it as busy if `max_bytes` wait already.
    pub(crate) fn push(&mut self, request: Request, max_bytes: usize) {
        if self.bytes >= max_bytes {
            return fail(request, RequestError::Busy { retry_after: AGAIN_AFTER });
        }
        self.bytes += bytes_of(&request);
        self.requests.push(request);
    }

    pub(crate) fn take(&mut self) -> Vec<Request> {
        std::mem::take(self).requests
    }
}

fn bytes_of(request: &Request) -> usize {
    match request {
        Request::Propose { proposals, .. } => {
            proposals.iter().map(|proposal| BYTES_OF_A_REQUEST + proposal.command.len()).sum()
        }
        Request::Start { command, .. } => BYTES_OF_A_REQUEST + command.len(),
        _ => BYTES_OF_A_REQUEST,
    }
}

fn fail(request: Request, error: RequestError) {
    match request {
        Request::Propose { proposals, .. } => {
            proposals.into_iter().for_each(|Proposal { responder, .. }| responder.fail(error.clone()));
        }
        Request::Start { responder, placed, .. } => {
            responder.fail(error.clone());
            // The caller may be gone.
            let _ = placed.send(Err(error));
        }
        Request::ChangeMembership { responder, .. } => responder.fail(error),
        // No other request waits here.
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::sync::oneshot;

    use super::*;
    use crate::base::requests::reply::Responder;

    #[test]
    fn requests_wait_up_to_a_limit_of_bytes_and_none_overtakes_them() {
        let (mut held, max_bytes) = (Held::default(), 5000 * BYTES_OF_A_REQUEST);
        let mut start = || {
            let (placed, outcome) = oneshot::channel();
            let responder = Responder::ignore();
            held.push(Request::Start { command: Bytes::new(), term: None, responder, placed }, max_bytes);
            outcome
        };
        let mut waiting: Vec<_> = (0..5000).map(|_| start()).collect();
        assert!(matches!(start().try_recv(), Ok(Err(RequestError::Busy { .. }))));
        assert!(waiting.iter_mut().all(|outcome| outcome.try_recv().is_err()));
        assert_eq!(held.take().len(), 5000);
    }
}
