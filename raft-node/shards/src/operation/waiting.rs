//! How the calls of an operator wait, and how they fail.

use std::time::Duration;

use raft_node_api::ShardId;
use raft_node_replica::ReplicaError;
use raft_node_runtime::GroupError;

/// Time between two questions to other nodes.
pub(super) const PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ReplicaError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| ReplicaError::Stopped)
}

/// The error of a call whose work on this node's copy of `shard` has failed.
pub(super) fn failed(shard: ShardId) -> impl Fn(GroupError) -> ReplicaError {
    move |error| match error {
        GroupError::ShuttingDown => ReplicaError::Stopped,
        error => ReplicaError::Refused(format!("shard {shard}: {error}")),
    }
}
