//! How a replica uses the [route](raft_node_cluster::route) to the leader.

use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::Consistency;
use raft_node_cluster::Miss;
use raft_node_cluster::route::{Attempts, GivenUp, Policy};

use super::error::ReplicaError;

/// A session makes it safe to ask the next leader at once, so a deposed one is not waited for.
pub(super) fn policy(timeout: Duration) -> Policy {
    Policy { timeout, last_answer: Duration::ZERO, waits_out_refusals: true }
}

/// The error with which a request ends, if its last attempt has ended with `error`.
///
/// Invariant: once an attempt was in doubt, the request never ends with an error that rules out an effect.
pub(super) fn fail(doubt: Option<&str>, error: ReplicaError) -> ReplicaError {
    match doubt {
        Some(why) => ReplicaError::OutcomeUnknown(format!("{why}; then: {error}")),
        None => error,
    }
}

impl From<GivenUp> for ReplicaError {
    fn from(given_up: GivenUp) -> Self {
        let error = match given_up.miss {
            Miss::Stopped => ReplicaError::Stopped,
            _ if given_up.is_out_of_time => ReplicaError::Unavailable(given_up.to_string()),
            _ => ReplicaError::Refused(given_up.to_string()),
        };
        fail(given_up.doubt.as_deref(), error)
    }
}

/// Waits until this node has applied all that was committed before the call. Returns the leader.
pub(super) async fn catch_up(attempts: &mut Attempts<'_>) -> Result<NodeId, ReplicaError> {
    loop {
        attempts.read(Bytes::new(), Consistency::Linearizable).await?;
        let leader = *attempts.router.raft.leader().borrow();
        match leader {
            Some(leader) => return Ok(leader),
            None => attempts.after(Miss::NoLeader).await?,
        }
    }
}
