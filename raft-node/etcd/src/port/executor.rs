//! Runs the calls of a connection within that connection's task.
//!
//! A batch of replies from the node then wakes one task. All its calls go on together, so their next requests reach the
//! node together, and their responses leave in one write.
//!
//! The connection and its calls wake each other with every request and response. These wake-ups stay within the task's
//! turn: the scheduler would poll the whole task once more, and wake another thread to look for work.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;

use crate::base::gate::Gate;

/// Most rounds in a turn of the task. The first reads the requests, the second begins their calls, and the third finds
/// that nothing is left to do.
const ROUNDS: usize = 3;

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
        let mut connection_gate = Gate::new();
        let mut calls = FuturesUnordered::new();
        let mut round = |context: &mut Context<'_>| {
            // The calls come first, so that the connection sends what they have made. Tokio's budget is for a task, and
            // would be used up by a few calls. `calls` polls each once, and then yields.
            while Pin::new(&mut unconstrained(calls.next())).poll(context) == Poll::Ready(Some(())) {}
            let outcome = connection_gate.poll(context, |context| connection.as_mut().poll(context));
            let mut new = self.new.lock();
            if !new.is_empty() {
                calls.extend(new.drain(..));
                context.waker().wake_by_ref();
            }
            outcome
        };
        let mut turn = Gate::new();
        poll_fn(|context| turn.poll_up_to(ROUNDS, context, &mut round)).await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use hyper::rt::Executor as _;
    use tokio::sync::{mpsc, oneshot};

    use super::*;
    use crate::base::gate::tests::Task;

    #[test]
    fn a_lone_call_takes_one_turn_for_its_request_and_one_for_its_reply() {
        let executor = Executor::default();
        let (reply, replied) = oneshot::channel();
        let (respond, mut responses) = mpsc::unbounded_channel();
        let mut call = Some(async move { respond.send(replied.await.unwrap()).unwrap() });
        let polls = Cell::new(0);
        let sent = Cell::new(None);
        let connection = poll_fn(|context| {
            polls.set(polls.get() + 1);
            call.take().into_iter().for_each(|call| executor.execute(call));
            while let Poll::Ready(Some(response)) = responses.poll_recv(context) {
                sent.set(Some(response));
            }
            Poll::<()>::Pending
        });
        let mut running = pin!(executor.run(connection));
        let (task, waker) = Task::with_waker();
        let mut context = Context::from_waker(&waker);

        assert!(running.as_mut().poll(&mut context).is_pending());
        assert_eq!((polls.get(), task.wake_ups()), (1, 0));
        reply.send(7).unwrap();
        assert!(running.as_mut().poll(&mut context).is_pending());
        assert_eq!((sent.get(), polls.get(), task.wake_ups()), (Some(7), 2, 1));
    }
}
