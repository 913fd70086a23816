//! Clients that work in the background while a test causes faults.

mod history;
#[cfg(feature = "server")]
mod registers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raft_core::Instant;
use raft_core::sim::linearizability::Timed;
use tokio::task::JoinSet;

pub use self::history::*;
#[cfg(feature = "server")]
pub use self::registers::*;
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
    stop: Arc<AtomicBool>,
    recorder: Arc<Recorder<A>>,
    workers: JoinSet<()>,
}

impl<A: Send + 'static> Load<A> {
    /// A load without workers.
    pub fn new() -> Self {
        let recorder = Recorder { origin: std::time::Instant::now(), history: Mutex::new(History::new()) };
        Load { stop: Arc::default(), recorder: Arc::new(recorder), workers: JoinSet::new() }
    }

    /// Starts a worker on the `object` of this name. `operation` is called with 1, 2, 3 and so on, at least once.
    pub fn spawn<F>(&mut self, object: &str, mut operation: impl FnMut(u64) -> F + Send + 'static)
    where
        F: Future<Output = Outcome<A>> + Send,
    {
        let object = object.to_owned();
        self.spawn_on_objects(move |number| (object.clone(), operation(number)));
    }

    /// As [`spawn`](Self::spawn), but each operation names its object.
    fn spawn_on_objects<F>(&mut self, mut operation: impl FnMut(u64) -> (String, F) + Send + 'static)
    where
        F: Future<Output = Outcome<A>> + Send,
    {
        let stop = self.stop.clone();
        let recorder = self.recorder.clone();
        self.workers.spawn(async move {
            for number in 1.. {
                let invoked = recorder.now();
                let (object, operation) = operation(number);
                recorder.record(&object, invoked, operation.await);
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                tokio::task::yield_now().await;
            }
        });
    }

    /// Waits until `count` more operations have been acknowledged.
    pub async fn progress(&mut self, count: usize) {
        let goal = self.recorder.history.lock().acknowledged() + count;
        eventually("the load makes progress", async || {
            if let Some(ended) = self.workers.try_join_next() {
                ended.expect("no worker fails");
            }
            self.recorder.history.lock().acknowledged() >= goal
        })
        .await;
    }

    /// Lets each worker complete its operation, and returns the history.
    pub async fn finish(mut self) -> History<A> {
        self.stop().await;
        std::mem::replace(&mut self.recorder.history.lock(), History::new())
    }

    async fn stop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        soon("the workers complete their operations", std::mem::take(&mut self.workers).join_all()).await;
    }
}

impl<A: Send + 'static> Default for Load<A> {
    fn default() -> Self {
        Load::new()
    }
}

/// The history so far, and its clock.
struct Recorder<A> {
    origin: std::time::Instant,
    history: Mutex<History<A>>,
}

impl<A> Recorder<A> {
    fn now(&self) -> Instant {
        Instant::default() + self.origin.elapsed()
    }

    /// Records an operation that has just ended.
    fn record(&self, object: &str, invoked: Instant, outcome: Outcome<A>) {
        let operation = match outcome {
            Outcome::Acknowledged(action) => Timed { action, invoked, returned: Some(self.now()) },
            Outcome::InDoubt(action) => Timed { action, invoked, returned: None },
            Outcome::Failed => return,
        };
        self.history.lock().push(object, operation);
    }
}
