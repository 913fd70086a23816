//! Runs the queries of a [`DiskApp`], the reads of views and the background queries of clients, beside
//! each other and beside commands.

use std::any::Any;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use crate::application::disk::{DiskApp, OnDisk};
use crate::application::replicated::State;
use crate::error::ReplicaError;

/// Most queries that run at a time, each on a thread.
const IN_PROGRESS: usize = 64;

pub(crate) struct Readers {
    /// The application's reader, once a query has asked for it. The state machine does not know its type.
    reader: Mutex<Option<Arc<dyn Any + Send + Sync>>>,
    /// How many queries are [`Running`].
    running: Mutex<usize>,
    ended: Condvar,
    room: Arc<Semaphore>,
}

/// A node that stops waits until this is dropped.
struct Running(Arc<Readers>);

impl Running {
    fn new(readers: Arc<Readers>) -> Self {
        *readers.running.lock() += 1;
        Running(readers)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        *self.0.running.lock() -= 1;
        self.0.ended.notify_all();
    }
}

impl Readers {
    pub(crate) fn new() -> Self {
        let room = Arc::new(Semaphore::new(IN_PROGRESS));
        Readers { reader: Mutex::default(), running: Mutex::new(0), ended: Condvar::new(), room }
    }

    /// Runs `query` on a thread for blocking work, if there is room for it before `end`.
    pub(crate) async fn run<D: DiskApp, R: Send + Sync + 'static, T: Send + 'static>(
        self: Arc<Self>,
        state: State<OnDisk<D>>,
        end: Instant,
        reader_of: fn(&D) -> R,
        query: impl FnOnce(&R) -> T + Send + 'static,
    ) -> Result<T, ReplicaError> {
        self.spawn(end, move |readers| Ok(query(&*readers.reader(&state, end, reader_of)?))).await
    }

    /// Like [`run`](Self::run), for any `work` that reads the application's data.
    pub(crate) async fn spawn<T: Send + 'static>(
        self: Arc<Self>,
        end: Instant,
        work: impl FnOnce(&Self) -> Result<T, ReplicaError> + Send + 'static,
    ) -> Result<T, ReplicaError> {
        let full = |_| ReplicaError::Unavailable(format!("{IN_PROGRESS} queries are in progress on this node"));
        let place = timeout_at(end, self.room.clone().acquire_owned()).await.map_err(full)?;
        let task = tokio::task::spawn_blocking(move || {
            let _place = place;
            let running = Running::new(self);
            work(&running.0)
        });
        joined(task.await).unwrap_or(Err(ReplicaError::Stopped))
    }

    /// Starts `work` that holds a view of the state already, unless there is no room now. The caller must have the state
    /// locked, so that a node that stops waits for the work.
    pub(crate) fn start<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<JoinHandle<T>> {
        let place = self.room.clone().try_acquire_owned().ok()?;
        let running = Running::new(self.clone());
        Some(tokio::task::spawn_blocking(move || {
            let _place = place;
            let _running = running;
            work()
        }))
    }

    fn reader<D: DiskApp, R: Send + Sync + 'static>(
        &self,
        state: &State<OnDisk<D>>,
        end: Instant,
        reader_of: fn(&D) -> R,
    ) -> Result<Arc<R>, ReplicaError> {
        let cached = self.reader.lock().clone();
        if let Some(reader) = cached.and_then(|reader| reader.downcast().ok()) {
            return Ok(reader);
        }
        // The state stays locked until the reader is cached, so that no restore comes in between.
        let busy = || ReplicaError::Unavailable("the state is busy with a restore or another long call".to_owned());
        let state = state.try_read_until(end.into_std()).ok_or_else(busy)?;
        let reader = Arc::new(reader_of(&state.as_ref().ok_or(ReplicaError::Stopped)?.app.lock()));
        *self.reader.lock() = Some(reader.clone());
        Ok(reader)
    }

    pub(crate) fn is_any_running(&self) -> bool {
        *self.running.lock() > 0
    }

    /// Has the next query ask for a new reader. A restore may have put another database in the place of the old one.
    pub(crate) fn renew(&self) {
        let _old = self.reader.lock().take();
    }

    /// Waits for the queries that run, since their reader may keep the database open. The state must be gone already.
    pub(crate) fn close(&self) {
        self.renew();
        self.ended.wait_while(&mut self.running.lock(), |running| *running > 0);
    }
}

/// The result of a task, whose panic becomes the caller's. `None` if the runtime ends.
pub(crate) fn joined<T>(outcome: Result<T, tokio::task::JoinError>) -> Option<T> {
    match outcome.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(value) => Some(value),
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_that_waits_for_a_thread_has_a_place_and_is_waited_for() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let _entered = runtime.enter();
        let (release, released) = std::sync::mpsc::channel::<()>();
        runtime.spawn_blocking(move || released.recv());
        let readers = Arc::new(Readers::new());
        let database = Arc::new(());
        let start = |_| {
            let view = database.clone();
            readers.start(move || drop(view))
        };
        assert_eq!((0..=IN_PROGRESS).filter_map(start).count(), IN_PROGRESS);
        drop(release);
        readers.close();
        assert_eq!(Arc::strong_count(&database), 1);
    }
}
