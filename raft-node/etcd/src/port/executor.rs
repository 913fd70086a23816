//! Runs the calls of a connection within that connection's task.
//!
//! A batch of replies from the node then wakes one task. All its calls go on together, so their next requests reach the
//! node together, and their responses leave in one write.
//!
//! The connection and its calls wake each other with every request and response. These wake-ups stay within the task's
//! turn: the scheduler would poll the whole task once more, and wake another thread to look for work.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Context;

use parking_lot::Mutex;
use tokio::task::coop::unconstrained;

use super::calls::{Call, Calls};
use crate::base::gate::Gate;

/// Most rounds in a turn of the task. A request on a stream needs them all: it is read, read ahead and answered, and its
/// call then wakes itself.
const ROUNDS: usize = 4;

/// Takes the calls from the connection.
#[derive(Clone, Default)]
pub(crate) struct Executor {
    new: Arc<Mutex<Vec<Call>>>,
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
        let mut turn = Gate::new();
        let mut calls = Calls::new(turn.waker());
        let mut round = |context: &mut Context<'_>| {
            // The calls come first, so that the connection sends what they have made. Tokio's budget is for a task, and
            // would be used up by a few calls.
            let _ = pin!(unconstrained(async { calls.poll_woken() })).poll(context);
            let outcome = connection_gate.poll(context, |context| connection.as_mut().poll(context));
            self.new.lock().drain(..).for_each(|call| calls.push(call));
            outcome
        };
        poll_fn(|context| turn.poll_up_to(ROUNDS, context, &mut round)).await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::task::{Poll, Waker};

    use hyper::rt::Executor as _;
    use tokio::sync::{mpsc, oneshot};

    use super::*;
    use crate::base::gate::tests::Task;

    #[test]
    fn all_streams_that_are_ready_send_in_one_turn_although_each_wakes_itself() {
        const STREAMS: usize = 1000;
        let executor = Executor::default();
        let (send, frames) = mpsc::unbounded_channel();
        for _ in 0..STREAMS {
            let mut send = Some(send.clone());
            executor.execute(poll_fn(move |context| {
                if let Some(send) = send.take() {
                    send.send(()).unwrap();
                    context.waker().wake_by_ref();
                }
                Poll::Pending
            }));
        }
        let running = pin!(executor.run(std::future::pending::<()>()));
        assert!(running.poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(frames.len(), STREAMS);
    }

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
