//! Tasks that end together.

use tokio::sync::watch;

/// A set of Tokio tasks. They are cancelled by [`end`](Self::end), or when the set is dropped.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    /// Each task holds a receiver until it is gone.
    is_over: watch::Sender<bool>,
}

impl Tasks {
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut is_over = self.is_over.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = is_over.wait_for(|is_over| *is_over) => {}
                () = task => {}
            }
            drop(is_over);
        });
    }

    /// Returns when all tasks are gone, and with them their sockets.
    pub(super) async fn end(&self) {
        self.is_over.send_replace(true);
        self.is_over.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    /// Spawns a task that never returns. The channel closes when that task is dropped.
    fn spawn_endless(tasks: &Tasks) -> oneshot::Receiver<()> {
        let (held, released) = oneshot::channel();
        tasks.spawn(async move {
            let _held = held;
            std::future::pending::<()>().await;
        });
        released
    }

    #[tokio::test]
    async fn what_a_task_holds_is_released_before_the_end_returns() {
        let tasks = Tasks::default();
        let mut released = spawn_endless(&tasks);
        tasks.end().await;
        assert_eq!(released.try_recv(), Err(TryRecvError::Closed));
    }

    #[tokio::test]
    async fn dropping_the_set_cancels_its_tasks() {
        let released = spawn_endless(&Tasks::default());
        assert!(released.await.is_err());
    }
}
