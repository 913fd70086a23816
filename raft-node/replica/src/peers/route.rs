//! How a replica uses the [route](raft_node_runtime::cluster::route) to the leader.

use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::Consistency;
use raft_node_client::retry::Failure;
use raft_node_runtime::cluster::route::{Attempts, Policy};

use crate::error::ReplicaError;

/// A session makes it safe to ask the next leader at once, so a deposed one is not waited for.
pub(crate) fn policy(timeout: Duration) -> Policy {
    Policy { timeout, last_answer: Duration::ZERO, waits_out_refusals: true }
}

/// Waits until this node has applied all that was committed before the call. Returns the leader.
pub(crate) async fn catch_up(attempts: &mut Attempts<'_>) -> Result<NodeId, ReplicaError> {
    loop {
        attempts.read(Bytes::new(), Consistency::Linearizable).await?;
        let leader = *attempts.router.raft.leader().borrow();
        match leader {
            Some(leader) => return Ok(leader),
            None => attempts.after(Failure::NoLeader).await?,
        }
    }
}
