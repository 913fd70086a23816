//! Clients that work in the background while a test causes faults.

mod history;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raft_core::Instant;
use raft_core::sim::linearizability::Timed;
use tokio::task::JoinSet;

pub use self::history::*;
use crate::{eventually, soon};

/// How an operation of a [`Load`] has ended. A worker panics on an outcome that its test does not allow.
#[derive(Clone, Copy, Debug)]
pub enum Outcome<A> {
    /// It has taken effect, with the result that is part of the action.
    Acknowledged(A),
    /// No answer came. It may take effect at any later time, or never.
    InDoubt(A),
    /// It has certainly had no effect.
    Failed,
}

/// Workers that each do one operation after the other, and the [`History`] of those operations.
///
/// `A` is the action of a model of the core's linearizability checker. Dropping the load aborts the workers.
pub struct Load<A> {
    origin: std::time::Instant,
    stop: Arc<AtomicBool>,
    history: Arc<Mutex<History<A>>>,
    workers: JoinSet<()>,
}

impl<A: Send + 'static> Load<A> {
    /// A load without workers.
    pub fn new() -> Self {
        let history = Arc::new(Mutex::new(History::new()));
        Load { origin: std::time::Instant::now(), stop: Arc::default(), history, workers: JoinSet::new() }
    }

    /// Starts a worker on the `object` of this name. `operation` is called with 1, 2, 3 and so on, at least once.
    pub fn spawn<F>(&mut self, object: &str, mut operation: impl FnMut(u64) -> F + Send + 'static)
    where
        F: Future<Output = Outcome<A>> + Send,
    {
        let object = object.to_owned();
        let origin = self.origin;
        let stop = self.stop.clone();
        let history = self.history.clone();
        self.workers.spawn(async move {
            for number in 1.. {
                let invoked = since(origin);
                let outcome = operation(number).await;
                record(&mut history.lock(), &object, outcome, invoked, since(origin));
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                tokio::task::yield_now().await;
            }
        });
    }

    /// Waits until `count` more operations have been acknowledged.
    pub async fn progress(&mut self, count: usize) {
        let goal = self.history.lock().acknowledged() + count;
        eventually("the load makes progress", async || {
            if let Some(ended) = self.workers.try_join_next() {
                ended.expect("no worker fails");
            }
            self.history.lock().acknowledged() >= goal
        })
        .await;
    }

    /// Lets each worker complete its operation, and returns the history.
    pub async fn finish(self) -> History<A> {
        self.stop.store(true, Ordering::Relaxed);
        soon("the workers complete their operations", self.workers.join_all()).await;
        std::mem::replace(&mut self.history.lock(), History::new())
    }
}

impl<A: Send + 'static> Default for Load<A> {
    fn default() -> Self {
        Load::new()
    }
}

fn since(origin: std::time::Instant) -> Instant {
    Instant::default() + origin.elapsed()
}

fn record<A>(history: &mut History<A>, object: &str, outcome: Outcome<A>, invoked: Instant, returned: Instant) {
    match outcome {
        Outcome::Acknowledged(action) => history.push(object, Timed { action, invoked, returned: Some(returned) }),
        Outcome::InDoubt(action) => history.push(object, Timed { action, invoked, returned: None }),
        Outcome::Failed => {}
    }
}
