//! The clients in a node's process.

use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::task::JoinSet;

/// What clients have seen.
#[derive(Default)]
struct Seen {
    /// Of the writes that were done, in microseconds.
    latencies: Vec<u32>,
    failures: u64,
}

impl Seen {
    /// Writes once. Returns whether that has succeeded.
    async fn write(&mut self, write: impl Future<Output = Result<()>>) -> bool {
        let begin = Instant::now();
        let is_done = write.await.is_ok();
        if is_done {
            self.latencies.push(begin.elapsed().as_micros() as u32);
        } else {
            self.failures += 1;
        }
        is_done
    }

    fn add(&mut self, other: Seen) {
        self.latencies.extend(other.latencies);
        self.failures += other.failures;
    }

    /// Waits for the clients. Returns the writes, the median and the 99th percentile of their latencies, and failures.
    async fn sum_up(mut self, mut clients: JoinSet<Seen>) -> Result<Vec<u64>> {
        while let Some(seen) = clients.join_next().await {
            self.add(seen?);
        }
        let all = &mut self.latencies;
        all.sort_unstable();
        let at = |share: f64| all.get((all.len() as f64 * share) as usize).copied().unwrap_or_default();
        Ok(vec![all.len() as u64, u64::from(at(0.5)), u64::from(at(0.99)), self.failures])
    }
}

/// Runs a client for each of the `writers`, which writes again when its last write is done.
pub(crate) async fn closed<W, F>(writers: impl Iterator<Item = W>, seconds: u64) -> Result<Vec<u64>>
where
    W: Fn() -> F + Send + 'static,
    F: Future<Output = Result<()>> + Send,
{
    pausing(writers, Duration::ZERO, seconds).await
}

/// Like [`closed`], with a `pause` after each write.
pub(crate) async fn pausing<W, F>(writers: impl Iterator<Item = W>, pause: Duration, seconds: u64) -> Result<Vec<u64>>
where
    W: Fn() -> F + Send + 'static,
    F: Future<Output = Result<()>> + Send,
{
    let end = Instant::now() + Duration::from_secs(seconds);
    let mut clients = JoinSet::new();
    for write in writers {
        clients.spawn(async move {
            let mut seen = Seen::default();
            while Instant::now() < end {
                if !seen.write(write()).await {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                } else if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
            }
            seen
        });
    }
    Seen::default().sum_up(clients).await
}
