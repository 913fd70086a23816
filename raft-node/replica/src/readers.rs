//! Runs the queries of a [`ConcurrentReads`] application and the reads of views, beside each other and beside commands.

use std::any::Any;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::disk::{ConcurrentReads, OnDisk};
use super::error::ReplicaError;
use super::replicated::State;

/// Most queries that run at a time, each on a thread.
const IN_PROGRESS: usize = 64;

pub(super) struct Readers {
    /// The application's reader, once a query has asked for it. The state machine does not know its type.
    reader: Mutex<Option<Arc<dyn Any + Send + Sync>>>,
    /// Each query that runs holds this lock for reading.
    running: RwLock<()>,
    room: Arc<Semaphore>,
}

impl Readers {
    pub(super) fn new() -> Self {
        Readers { reader: Mutex::default(), running: RwLock::default(), room: Arc::new(Semaphore::new(IN_PROGRESS)) }
    }

    /// Runs `query` on a thread for blocking work, if there is room for it before `end`.
    pub(super) async fn run<D: ConcurrentReads, T: Send + 'static>(
        self: Arc<Self>,
        state: State<OnDisk<D>>,
        end: Instant,
        query: impl FnOnce(&D::Reader) -> T + Send + 'static,
    ) -> Result<T, ReplicaError> {
        self.spawn(end, move |readers| Ok(query(&*readers.reader(&state, end)?))).await
    }

    /// Like [`run`](Self::run), for any `work` that reads the application's data.
    pub(super) async fn spawn<T: Send + 'static>(
        self: Arc<Self>,
        end: Instant,
        work: impl FnOnce(&Self) -> Result<T, ReplicaError> + Send + 'static,
    ) -> Result<T, ReplicaError> {
        let full = |_| ReplicaError::Unavailable(format!("{IN_PROGRESS} queries are in progress on this node"));
        let place = timeout_at(end, self.room.clone().acquire_owned()).await.map_err(full)?;
        let task = tokio::task::spawn_blocking(move || {
            let _place = place;
            let _running = self.running.read();
            work(&self)
        });
        joined(task.await).unwrap_or(Err(ReplicaError::Stopped))
    }

    fn reader<D: ConcurrentReads>(
        &self,
        state: &State<OnDisk<D>>,
        end: Instant,
    ) -> Result<Arc<D::Reader>, ReplicaError> {
        let cached = self.reader.lock().clone();
        if let Some(reader) = cached.and_then(|reader| reader.downcast().ok()) {
            return Ok(reader);
        }
        // The state stays locked until the reader is cached, so that no restore comes in between.
        let busy = || ReplicaError::Unavailable("the state is busy with a restore or another long call".to_owned());
        let state = state.try_read_until(end.into_std()).ok_or_else(busy)?;
        let reader = Arc::new(state.as_ref().ok_or(ReplicaError::Stopped)?.app.lock().reader());
        *self.reader.lock() = Some(reader.clone());
        Ok(reader)
    }

    /// Has the next query ask for a new reader. A restore may have put another database in the place of the old one.
    pub(super) fn renew(&self) {
        let _old = self.reader.lock().take();
    }

    /// Waits for the queries that run, since their reader may keep the database open. The state must be gone already.
    pub(super) fn close(&self) {
        self.renew();
        drop(self.running.write());
    }
}

/// The result of a task, whose panic becomes the caller's. `None` if the runtime ends.
pub(super) fn joined<T>(outcome: Result<T, tokio::task::JoinError>) -> Option<T> {
    match outcome.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(value) => Some(value),
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => None,
    }
}
