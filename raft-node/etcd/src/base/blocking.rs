//! Work on large messages, away from the threads that serve all calls.

use raft_node_kv::service::Error;
use tokio::sync::{Semaphore, oneshot};

/// Bytes of a reply beyond which sorting or encoding it would hold up other calls.
pub(crate) const LARGE_BYTES: usize = 1 << 20;

/// Jobs that may run at a time. That limits the memory which they use while they run.
static JOBS: Semaphore = Semaphore::const_new(8);

/// Does `work`, on another thread if it `is_slow`. It goes on there when the caller is gone, so it must own its charges.
pub(crate) async fn run<T: Send + 'static>(
    is_slow: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    if !is_slow {
        return Ok(work());
    }
    let (sender, result) = oneshot::channel();
    spawn(Box::new(move || drop(sender.send(work())))).await?;
    result.await.map_err(|_| Error::Stopped)
}

/// Not generic: tokio's task would be compiled again for each type of request and reply.
async fn spawn(job: Box<dyn FnOnce() + Send>) -> Result<(), Error> {
    let permit = JOBS.acquire().await.map_err(|_| Error::Stopped)?;
    let task = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        job();
    });
    task.await.map_err(|_| Error::Stopped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_slow_work_leaves_the_thread() {
        let thread = || std::thread::current().id();
        assert_eq!(run(false, thread).await, Ok(thread()));
        assert_ne!(run(true, thread).await.unwrap(), thread());
    }
}
