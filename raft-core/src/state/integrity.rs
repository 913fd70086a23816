//! What a server knows about faults that Raft assumes away: entries that were lost, deleted or contradicted.

use crate::types::{LogId, LogIndex, NodeId, Term};

/// Whether this server's log can be trusted. It outlives leaders and terms, because it restricts the next elections.
///
/// A server that has *lost* entries (`raft/lost_entries.rs`) or *deleted* its log (`raft/returning.rs`) votes as if it
/// still had those entries, and does not campaign until it has them again. A server whose committed entries a leader
/// has contradicted is *halted* until its next start (`raft/conflict.rs`).
///
/// Invariant: in each of these states the server is a follower. A halted one knows no leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Integrity {
    pub(crate) lost: Option<Lost>,
    /// The last entry of the deleted log; zero if there was none.
    pub(crate) deleted_last: LogId,
    /// What this server knew to be committed when it started.
    pub(crate) commit_at_start: LogIndex,
    pub(crate) is_halted: bool,
}

impl Integrity {
    /// Whether this server's log, which ends with `last`, lacks entries that it has lost or deleted.
    pub(crate) fn lacks_entries(&self, last: LogId) -> bool {
        self.lost.is_some() || last < self.deleted_last
    }

    /// Whether a candidate whose log ends with `last` is as up-to-date as the lost and deleted entries require.
    pub(crate) fn allows_vote(&self, candidate: NodeId, last: LogId) -> bool {
        last >= self.deleted_last && self.lost.is_none_or(|lost| lost.are_held_by(candidate, last))
    }
}

/// Committed entries that this server has acknowledged and lost.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Lost {
    /// The last of them.
    pub(crate) index: LogIndex,
    /// The leader that has said so, and its term.
    pub(crate) leader: NodeId,
    pub(crate) term: Term,
}

impl Lost {
    /// Whether a candidate whose log ends with `last` is sure to have these entries.
    ///
    /// Their terms are unknown. But an entry of the leader's term, or of a later one, follows on all that the leader
    /// had committed below it. The leader itself may have appended no entry in its term.
    fn are_held_by(self, candidate: NodeId, last: LogId) -> bool {
        last.index >= self.index && (last.term >= self.term || candidate == self.leader)
    }
}
