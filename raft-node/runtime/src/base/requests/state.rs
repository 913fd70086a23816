//! What [`Raft::watch`](crate::Raft::watch) tells.

use std::sync::Arc;

use raft_core::{LogIndex, Membership, NodeId, Role, Term};

/// The part of a node's [status](crate::Raft::status) that commands and reads do not change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RaftState {
    /// The node's current term.
    pub term: Term,
    /// Its role. A learner is a follower.
    pub role: Role,
    /// The leader of that term, as far as the node knows. It may have crashed or been replaced, so this is no lock.
    pub leader: Option<NodeId>,
    /// The newest membership in the node's log.
    pub membership: Arc<Membership>,
    /// The index of the entry with that membership.
    pub membership_index: LogIndex,
    /// Whether the node knows that this entry is committed.
    pub is_membership_committed: bool,
    /// Tells this node apart from earlier ones with its id: see [`Membership::identity`].
    pub identity: u64,
    /// Whether a leader has told this node, since its start, that it lacks entries which it had acknowledged.
    #[doc(hidden)]
    pub was_reverted: bool,
}

impl RaftState {
    pub(crate) fn of(core: &raft_core::Raft, was_reverted: bool) -> Self {
        let status = core.status();
        RaftState {
            term: status.current_term,
            role: status.role,
            leader: status.leader,
            membership: status.membership,
            membership_index: status.membership_index,
            is_membership_committed: status.membership_index <= status.commit_index,
            identity: status.identity,
            was_reverted,
        }
    }

    /// Whether [`of`](Self::of) would return the same. Cheap enough for each turn of a group.
    pub(crate) fn is_up_to_date(&self, core: &raft_core::Raft, was_reverted: bool) -> bool {
        let (membership_index, membership) = core.membership();
        self.term == core.current_term()
            && self.role == core.role()
            && self.leader == core.leader()
            && std::ptr::eq(Arc::as_ptr(&self.membership), membership)
            && self.membership_index == membership_index
            && self.is_membership_committed == (membership_index <= core.commit_index())
            && self.identity == core.config().identity
            && self.was_reverted == was_reverted
    }
}
