//! Runs the calls of a connection within that connection's task.
//!
//! A batch of replies from the node then wakes one task. All its calls go on together, so their next requests reach the
//! node together, and their responses leave in one write.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;

/// Takes the calls from the connection.
#[derive(Clone, Default)]
pub(crate) struct Executor {
    new: Arc<Mutex<Vec<BoxFuture<'static, ()>>>>,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, call: F) {
        self.new.lock().push(Box::pin(call));
    }
}

impl Executor {
    /// Runs the `connection` that has this executor, and its calls. These end with it.
    pub(crate) async fn run<T>(&self, connection: impl Future<Output = T>) -> T {
        let mut connection = pin!(connection);
        let mut calls = FuturesUnordered::new();
        poll_fn(|context| {
            // First, so that the connection sends what they have made. Twice, for calls that are answered at once.
            for _ in 0..2 {
                // Tokio's budget is for a task, and would be used up by a few calls. `calls` gives each a turn, and then yields.
                while Pin::new(&mut unconstrained(calls.next())).poll(context) == Poll::Ready(Some(())) {}
                if let Poll::Ready(outcome) = connection.as_mut().poll(context) {
                    return Poll::Ready(outcome);
                }
                let mut new = self.new.lock();
                if new.is_empty() {
                    return Poll::Pending;
                }
                calls.extend(new.drain(..));
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await
    }
}
