//! How entries get to the followers, and are committed.

mod appends;
mod batches;
mod commit_notifications;
mod conflicts;
mod lagging;
mod uncommitted;
