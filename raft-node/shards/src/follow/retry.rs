//! The pause of a background task after a failure.

use std::fmt::Display;
use std::time::Duration;

use raft_node_api::ShardId;

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// Failures with shorter pauses are usual while leaders change.
const WARNS_FROM: Duration = Duration::from_secs(1);

/// Doubles with each failure.
#[derive(Default)]
pub(super) struct Retry(Duration);

impl Retry {
    /// Logs that `what` has failed, and returns how long to wait.
    pub(super) fn after(&mut self, what: &str, shard: Option<ShardId>, error: &dyn Display) -> Duration {
        self.0 = (2 * self.0).clamp(FIRST_PAUSE, LONGEST_PAUSE);
        let shard = shard.map(|shard| shard.0);
        if self.0 < WARNS_FROM {
            tracing::debug!(shard, %error, "cannot {what} yet");
        } else {
            tracing::warn!(shard, %error, "cannot {what} yet");
        }
        self.0
    }
}
