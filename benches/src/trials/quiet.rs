//! Waits until no cluster is busy with remaining work, such as compactions, which would slow down the next measurement.

use std::time::{Duration, Instant};

use crate::probe::Cpu;

/// Time over which the clusters' CPU time is measured to see whether they are quiet.
const QUIET: Duration = Duration::from_millis(100);
/// CPU time of an idle cluster's nodes below which it counts as quiet, as a share of one core.
const QUIET_SHARE: f64 = 0.1;

/// Waits for the processes of so many `clusters`. Gives up after `timeout`.
pub(super) async fn quiet_processes(pids: &[u32], clusters: usize, timeout: Duration) {
    let begin = Instant::now();
    // The file system discards the blocks of removed files with a commit of its journal, seconds later, and that delays
    // all syncs. This makes it happen now.
    let _ = tokio::time::timeout(timeout, tokio::task::spawn_blocking(rustix::fs::sync)).await;
    while begin.elapsed() < timeout {
        let (before, since) = (Cpu::read(pids), Instant::now());
        tokio::time::sleep(QUIET).await;
        let Some(used) = Cpu::read(pids).since(&before).nodes else { return };
        if used <= QUIET_SHARE * clusters as f64 * since.elapsed().as_secs_f64() * 1e6 {
            return;
        }
    }
}
