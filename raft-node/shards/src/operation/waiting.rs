//! How the calls of an operator wait.

use std::time::Duration;

use raft_node_replica::ReplicaError;

/// Time between two questions to other nodes.
pub(super) const PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ReplicaError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| ReplicaError::Stopped)
}
