//! The stream of changes across restarts, moves, restores and recoveries.

mod deployments;
mod seeded;
mod shards;

/// A limit for `keep_changes` that no test fills.
const KEPT_BYTES: usize = 1 << 20;
