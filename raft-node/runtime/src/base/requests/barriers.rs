//! Gathers read barriers, so that those which wait together reach the loop in one request.
//!
//! A *barrier* is a linearizable read with an empty query. Its caller only waits until the node is up to date, and then reads
//! the state on its own thread. So the callers of one batch come back one by one, and each would wake the loop and begin a
//! round of heartbeats.
//!
//! Each barrier stays a read of its own, which is sent after it began. So gathering cannot make a read stale.

use std::mem::{self, DropGuard};
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use raft_node_api::Consistency;

use super::reply::{Applied, OneShot, RequestError};
use super::request::{ReadRequest, RequestBatch};

/// So many barriers are sent at once. That also limits those whose callers have given up before they sent them.
const MAX_GATHERED: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Barriers {
    /// Callers that wait for their outcomes.
    waiting: AtomicUsize,
    gathered: Mutex<Gathered>,
}

/// The barriers of the next request.
#[derive(Debug, Default)]
struct Gathered {
    reads: RequestBatch<ReadRequest>,
    /// The number of that request.
    number: u64,
}

impl Gathered {
    /// Takes the request with this `number`, unless another caller has.
    fn take(&mut self, number: u64) -> Option<RequestBatch<ReadRequest>> {
        (self.number == number).then(|| {
            self.number += 1;
            mem::take(&mut self.reads)
        })
    }
}

impl Barriers {
    /// Waits for the outcome of a barrier. `send` takes requests to the loop.
    ///
    /// A lone caller sends at once. Any other lets the tasks that are ready go first, and then sends all that is gathered. So
    /// no caller waits for a timer, or depends on another one being polled.
    pub(crate) async fn pass(&self, send: impl FnOnce(RequestBatch<ReadRequest>)) -> Result<Applied, RequestError> {
        let is_alone = self.waiting.fetch_add(1, Ordering::Relaxed) == 0;
        let _waiting = DropGuard::new(&self.waiting, |waiting| _ = waiting.fetch_sub(1, Ordering::Relaxed));
        let (responder, outcome) = OneShot::responder();
        let (number, is_full) = {
            let mut gathered = self.gathered.lock();
            gathered.reads.push(ReadRequest { query: Bytes::new(), consistency: Consistency::Linearizable, responder });
            (gathered.number, gathered.reads.len() >= MAX_GATHERED)
        };
        if !is_alone && !is_full {
            tokio::task::yield_now().await;
        }
        let reads = self.gathered.lock().take(number);
        if let Some(reads) = reads {
            send(reads);
        }
        outcome.await
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::base::requests::reply::Outcome;

    /// The requests that have reached the loop.
    #[derive(Default)]
    struct Sent(Mutex<Vec<RequestBatch<ReadRequest>>>);

    type Caller<'a> = Pin<Box<dyn Future<Output = Result<Applied, RequestError>> + 'a>>;

    impl Sent {
        /// A caller that was polled once.
        fn begin<'a>(&'a self, barriers: &'a Barriers) -> Caller<'a> {
            let mut caller: Caller<'a> = Box::pin(barriers.pass(|reads| self.0.lock().push(reads)));
            assert!(poll(&mut caller).is_pending());
            caller
        }

        fn sizes(&self) -> Vec<usize> {
            self.0.lock().iter().map(RequestBatch::len).collect()
        }

        fn answer_oldest(&self) {
            for read in self.0.lock().remove(0) {
                read.responder.reply(Outcome::Answered { answer: &[] });
            }
        }
    }

    fn poll(caller: &mut Caller<'_>) -> Poll<bool> {
        caller.as_mut().poll(&mut Context::from_waker(Waker::noop())).map(|outcome| outcome.is_ok())
    }

    #[test]
    fn barriers_share_a_request_but_none_that_was_sent_before_they_began() {
        let barriers = Barriers::default();
        let sent = Sent::default();
        let mut lone = sent.begin(&barriers);
        let [given_up, _never_polled_again, mut last] = [(); 3].map(|()| sent.begin(&barriers));
        assert_eq!(sent.sizes(), [1]);
        drop(given_up);
        assert!(poll(&mut last).is_pending());
        assert_eq!(sent.sizes(), [1, 3]);

        sent.answer_oldest();
        assert_eq!([poll(&mut lone), poll(&mut last)], [Poll::Ready(true), Poll::Pending]);
        sent.answer_oldest();
        assert_eq!(poll(&mut last), Poll::Ready(true));
    }

    #[test]
    fn callers_that_give_up_neither_pile_up_nor_delay_a_lone_one() {
        let barriers = Barriers::default();
        let sent = Sent::default();
        let first = sent.begin(&barriers);
        (0..MAX_GATHERED).for_each(|_| drop(sent.begin(&barriers)));
        drop(first);
        let _lone = sent.begin(&barriers);
        assert_eq!(sent.sizes(), [1, MAX_GATHERED, 1]);
    }
}
