//! How the home group's port hands an administrator's jobs to the layer that knows the shards.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use raft_node_api::ShardId;
use raft_node_remote::job::{JobState, Operation};
use raft_node_runtime::backups::Backups;

use crate::error::ReplicaError;

/// A piece of a file, or why the client has none, behind the step that has wanted it.
pub type Upload = (u64, Result<Vec<u8>, String>);

/// The jobs of a node: see [`raft_node_remote::job`].
pub trait Administration: Send + Sync {
    /// Opens a job for a `client` that has the right to the `operation`.
    ///
    /// # Errors
    /// The node has too many.
    fn open(&self, client: Administrator, operation: Operation, wait: Duration) -> Result<JobState, ReplicaError>;

    /// The state of the `job` of the `client` with this name, once it has taken the `upload`.
    fn poll(&self, client: &str, job: u64, upload: Option<Upload>) -> BoxFuture<'_, JobState>;
}

/// The client of one job.
pub struct Administrator {
    /// The name in its certificate.
    pub name: String,
    /// Where it has connected from.
    pub address: SocketAddr,
    /// Checks its right to the job's operation in one more shard, and records a denial.
    pub check_shard: Box<dyn Fn(ShardId) -> Result<(), ReplicaError> + Send + Sync>,
    /// Where it downloads files from.
    pub backups: Arc<Backups>,
}

impl fmt::Debug for Administrator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Administrator").field("name", &self.name).finish_non_exhaustive()
    }
}
