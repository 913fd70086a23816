//! Where the copies of a shard go, and how they move.

mod balance;
mod catch_up;
mod creation;
mod creation_cost;
mod moves;
mod zones;

use crate::tests::*;

/// Takes a snapshot of a copy, and waits until its log has none of the entries before it.
async fn compact<A: Replicated>(copy: &Replica<A>) {
    let snapshot = copy.raft().snapshot().await.unwrap();
    eventually("the log is compacted", async || {
        copy.raft().compact_log();
        copy.raft().status().await.unwrap().log_start.index >= snapshot
    })
    .await;
}
