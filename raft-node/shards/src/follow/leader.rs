//! The leader of a shard makes its members as the map wants them, and reports them.

use std::convert::Infallible;

use raft_core::{NodeId, Role};
use raft_node_api::ShardId;
use raft_node_replica::groups::Groups;
use raft_node_replica::{Replica, ReplicaError, Replicated};
use raft_node_runtime::RaftState;
use tokio::time::sleep;

use super::Follower;
use super::retry::Retry;
use crate::map::{Command, MapError};
use crate::steps::{LeaderStep, leader_step};

/// An open copy, which may lead.
pub(super) struct Leader<'a, A> {
    pub(super) follower: &'a Follower<A>,
    pub(super) shard: ShardId,
    pub(super) generation: u32,
    pub(super) copy: &'a Replica<A>,
}

impl<A: Replicated> Leader<'_, A> {
    /// Takes the steps that are due whenever this copy leads. The caller begins anew when the map has changed.
    pub(super) async fn run(&self) -> Infallible {
        let mut states = self.copy.raft().watch();
        let mut retry = Retry::default();
        loop {
            let state = states.borrow_and_update().clone();
            let Some(step) = self.step(&state) else {
                if states.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
                continue;
            };
            let outcome = tokio::select! {
                outcome = Box::pin(self.take(step)) => outcome,
                Ok(_) = states.wait_for(|now| now.role != Role::Leader) => continue,
            };
            match outcome {
                Ok(()) => retry = Retry::default(),
                Err(error) => sleep(retry.after("place the copies as the map says", Some(self.shard), &error)).await,
            }
        }
    }

    fn step(&self, state: &RaftState) -> Option<LeaderStep> {
        let host = &self.follower.host;
        let known = host.known.borrow().clone();
        let is_settled = state.is_membership_committed && !state.membership.is_joint();
        if state.role != Role::Leader || !is_settled || !known.is_confirmed {
            return None;
        }
        let entry = known.map.shards.get(&self.shard).filter(|entry| entry.generation == self.generation)?;
        leader_step(&known.map, entry, host.own.id, state.term, state.membership_index, &state.membership)
    }

    async fn take(&self, step: LeaderStep) -> Result<(), ReplicaError> {
        let host = &self.follower.host;
        match step {
            LeaderStep::Report(members) => {
                host.submit(Command::Report { shard: self.shard, generation: self.generation, members }).await?;
            }
            LeaderStep::Remove(node) => {
                if self.is_still_due(&step).await? {
                    Groups::remove_member(self.copy, node).await?;
                }
            }
            LeaderStep::Add { node, in_place_of } => {
                let _place = self.follower.filling.acquire().await;
                if self.is_still_due(&step).await? {
                    self.add(node, in_place_of).await?;
                }
            }
        }
        Ok(())
    }

    /// The map may lag, and the leader may have been deposed. Then its step could undo that of another.
    async fn is_still_due(&self, step: &LeaderStep) -> Result<bool, ReplicaError> {
        self.follower.host.newest_map().await?;
        self.copy.ready().await?;
        let state = self.copy.raft().watch().borrow().clone();
        Ok(self.step(&state).as_ref() == Some(step))
    }

    async fn add(&self, node: NodeId, in_place_of: Option<NodeId>) -> Result<(), ReplicaError> {
        let address = self.follower.host.address(node).ok_or(MapError::NoNode(node))?;
        let added = Groups::add_voter(self.copy, node, &address, in_place_of).await;
        let is_learner = self.copy.raft().watch().borrow().membership.learners().contains(&node);
        if matches!(added, Err(ReplicaError::Refused(_))) && is_learner {
            // The node may have deleted the copy that was added, and opened one with another identity.
            Groups::remove_member(self.copy, node).await?;
        }
        added
    }
}
