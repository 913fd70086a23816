//! How the outcome of a request gets from its link to its caller, who waits for it until a deadline.
//!
//! Nearly all requests are answered long before their deadline, and a timer for each would be a large part of their
//! cost. So a caller may wait without one at first. At its next turn the link's watchdog *reminds* those that still
//! wait, and only they set their timers.

use raft_core::NodeId;
use raft_node_api::protocol::Response;
use tokio::runtime;
use tokio::sync::oneshot;
use tokio::task::coop;
use tokio::time::Instant;

use crate::failure::Failure;

/// What became of a request.
pub(crate) type Outcome = Result<Response, Failure>;

enum News {
    Outcome(Outcome),
    /// There is no outcome yet. It will come through this channel.
    Reminder(oneshot::Receiver<News>),
}

/// The link's end.
pub(crate) struct Waiter {
    news: oneshot::Sender<News>,
    is_reminded: bool,
    /// The caller's runtime, if a [`Delivery`](crate::delivery::Delivery) may wake the caller from there.
    pub(crate) runtime: Option<runtime::Id>,
}

/// The caller's end.
pub(crate) struct Pending {
    node: NodeId,
    news: oneshot::Receiver<News>,
    is_reminded: bool,
}

impl Waiter {
    pub(crate) fn new(node: NodeId) -> (Waiter, Pending) {
        let (sender, receiver) = oneshot::channel();
        (
            Waiter { news: sender, is_reminded: false, runtime: None },
            Pending { node, news: receiver, is_reminded: false },
        )
    }

    /// Has the caller set its timer. Only the first call does anything.
    pub(crate) fn remind(&mut self) {
        if !std::mem::replace(&mut self.is_reminded, true) {
            let (sender, receiver) = oneshot::channel();
            // The caller may have stopped waiting.
            let _ = std::mem::replace(&mut self.news, sender).send(News::Reminder(receiver));
        }
    }

    /// Hands the outcome to the caller, if that still waits.
    pub(crate) fn end(self, outcome: Outcome) {
        let _ = self.news.send(News::Outcome(outcome));
    }
}

impl Pending {
    /// The outcome, or `None` at the `deadline`. `will_be_reminded` promises that [`Waiter::remind`] is called before
    /// that, if the request is still waiting. Must not be called again after an outcome.
    pub(crate) async fn until(&mut self, deadline: Instant, will_be_reminded: bool) -> Option<Outcome> {
        if will_be_reminded
            && !self.is_reminded
            && let Some(outcome) = self.next().await
        {
            return Some(outcome);
        }
        // Unconstrained: otherwise the reminder may use up the task's budget, and hide an outcome that is there.
        let outcome = coop::unconstrained(async {
            loop {
                if let Some(outcome) = self.next().await {
                    return outcome;
                }
            }
        });
        // Boxed: the future is large and rarely needed.
        Box::pin(tokio::time::timeout_at(deadline, outcome)).await.ok()
    }

    /// The outcome, or `None` for the reminder.
    async fn next(&mut self) -> Option<Outcome> {
        match (&mut self.news).await {
            Ok(News::Outcome(outcome)) => Some(outcome),
            Ok(News::Reminder(news)) => {
                *self = Pending { node: self.node, news, is_reminded: true };
                None
            }
            Err(_) => Some(Err(Failure::InDoubt(self.node, "the connection was dropped".into()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use testkit::soon;
    use tokio::time::timeout;

    use super::*;

    const MOMENT: Duration = Duration::from_millis(20);

    #[tokio::test]
    async fn there_is_no_timer_before_the_reminder() {
        let (mut waiter, mut pending) = Waiter::new(NodeId(1));
        assert!(timeout(MOMENT, pending.until(Instant::now(), true)).await.is_err());
        waiter.remind();
        // The second time there is no further reminder to wait for.
        for _ in 0..2 {
            let deadline = Instant::now() + MOMENT;
            assert_eq!(soon("the deadline", pending.until(deadline, true)).await, None);
            assert!(Instant::now() >= deadline);
        }
    }

    #[tokio::test]
    async fn a_reminder_does_not_hide_an_outcome_from_a_caller_that_looks_late() {
        let deadline = Instant::now();
        tokio::time::sleep(MOMENT).await;
        for (reminders, will_be_reminded) in [(0, true), (1, true), (3, true), (1, false)] {
            // With any part of the task's budget left.
            for used in 0..256 {
                tokio::task::yield_now().await;
                for _ in 0..used {
                    coop::consume_budget().await;
                }
                let (mut waiter, mut pending) = Waiter::new(NodeId(1));
                (0..reminders).for_each(|_| waiter.remind());
                waiter.end(Ok(Response::NoGroup));
                let outcome = pending.until(deadline, will_be_reminded).await;
                assert_eq!(outcome, Some(Ok(Response::NoGroup)), "{reminders} {will_be_reminded} {used}");
            }
        }
    }
}
