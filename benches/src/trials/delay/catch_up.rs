//! A follower misses large values, and gets them over the delayed link.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use raft_core::NodeId;

use crate::trials::side::Side;

/// Bytes of a large value.
pub(super) const MB: usize = 1_000_000;
/// Large values that a follower misses, and how many of them are written at once.
pub(super) const MISSED: u64 = 32;
const MISSED_AT_ONCE: u32 = 4;
/// Interval between two checks of the follower's progress.
const CHECK: Duration = Duration::from_millis(20);
/// Time limit for a check: a node that starts does not answer yet.
const CHECK_WITHIN: Duration = Duration::from_millis(200);
const CAUGHT_UP_WITHIN: Duration = Duration::from_mins(3);

/// Kills a follower, and writes [`MISSED`] large values. Returns the time from the follower's new start until it
/// has applied them.
pub(super) async fn measure(side: &mut Side) -> Result<Duration> {
    let leader = side.bench.leadership().await?.leader;
    let follower = *side.bench.others(leader).first().context("there is no follower")?;
    side.kill(follower).await?;
    let missed = write_missed(side, leader).await;
    // The follower comes back even after a failure, for the measurements that follow.
    let begin = Instant::now();
    side.spawn(follower)?;
    let missed = missed?;
    let caught_up = async {
        loop {
            match tokio::time::timeout(CHECK_WITHIN, side.applied_index(follower)).await {
                Ok(Ok(index)) if index >= missed => return begin.elapsed(),
                _ => tokio::time::sleep(CHECK).await,
            }
        }
    };
    tokio::time::timeout(CAUGHT_UP_WITHIN, caught_up).await.context("the follower does not catch up")
}

/// Returns the index of the last write.
async fn write_missed(side: &Side, leader: NodeId) -> Result<u64> {
    let mut done = 0;
    while done < MISSED {
        let clients = MISSED_AT_ONCE.min((MISSED - done) as u32);
        done += side.bench.burst(leader, clients, MB, Duration::ZERO).await?.done;
    }
    side.applied_index(leader).await
}
