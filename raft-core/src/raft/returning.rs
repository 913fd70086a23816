//! A server that has deleted its log, and returns with only its term, its vote and the id of the last entry that it had.
//!
//! Others may still count on the entries that it acknowledged: a server with an old membership takes it for a voter,
//! and its acknowledgements may be on their way. While it catches up, its own log passes through old memberships, too.
//! So in elections it behaves as if it still had its former log, and it does not stand with less.
//!
//! That blocks nobody for long, even if the former log ended with entries that were never committed. The server follows
//! only leaders of its own term or a later one. Such a leader has the former last entry, or appends newer ones.

use crate::raft::Raft;
use crate::types::LogId;

impl Raft {
    /// Tells a server that has just been [started](Raft::new) that it has once deleted a log which ended with `last`.
    ///
    /// The server must have kept its term and its vote. It votes only for logs that are at least as up-to-date as the
    /// deleted one, and does not stand until its own log is. Call this at every start. After several deletions, `last`
    /// is the greatest of their last entries.
    #[must_use]
    pub fn having_deleted(mut self, last: LogId) -> Raft {
        self.integrity.deleted_last = last;
        self
    }

    /// Whether the log is less up-to-date than one that this server has [deleted](Self::having_deleted).
    pub(super) fn is_returning(&self) -> bool {
        self.log.last_id() < self.integrity.deleted_last
    }
}
