//! What a replica knows of itself and its cluster, as it changes.

use raft_core::{LogIndex, NodeId, Role};
use raft_node_runtime::RaftState;

/// What a node knows of itself and its cluster. See [`Replica::events`](crate::Replica::events).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct View {
    /// This node's role. A learner is a follower.
    pub role: Role,
    /// The leader, as far as this node knows. It may have crashed or been replaced, so this is no lock.
    /// [`Replica::ready`](crate::Replica::ready) asks a majority.
    pub leader: Option<NodeId>,
    /// The voters, by the newest membership in this node's log.
    pub voters: Vec<NodeId>,
    /// The members without a vote.
    pub learners: Vec<NodeId>,
    /// Index of the last entry that the state contains.
    pub applied: LogIndex,
    /// How often the state was replaced by a snapshot since the start. Then it skips the commands in between.
    pub restores: u64,
    /// The [version](crate::App::VERSION) of the application that the state requires. No node can go back behind it.
    pub required_version: u32,
}

impl View {
    pub(crate) fn blank() -> Self {
        let (voters, learners) = (Vec::new(), Vec::new());
        View {
            role: Role::Follower,
            leader: None,
            voters,
            learners,
            applied: LogIndex::ZERO,
            restores: 0,
            required_version: 0,
        }
    }

    /// Takes over all but what the state machine reports itself. Returns whether anything has changed.
    pub(crate) fn update(&mut self, state: &RaftState) -> bool {
        let (voters, learners) = (state.membership.voters().to_vec(), state.membership.learners().to_vec());
        let new = View { role: state.role, leader: state.leader, voters, learners, ..*self };
        std::mem::replace(self, new) != *self
    }
}
