//! How a long call tells of its progress.

use std::sync::Arc;

use raft_node_api::ShardId;

/// What a long call of a [`ShardsAdmin`](crate::ShardsAdmin) is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AdminProgress {
    /// The nodes are at work.
    #[non_exhaustive]
    Working {
        /// The number of shards that are moving, or have yet to leave a drained node.
        moving: usize,
    },
    /// The client receives the file of a shard.
    #[non_exhaustive]
    Downloading {
        /// That shard.
        shard: ShardId,
        /// The bytes so far.
        bytes: u64,
    },
    /// The client sends the file of a shard.
    #[non_exhaustive]
    Uploading {
        /// That shard.
        shard: ShardId,
        /// The bytes so far.
        bytes: u64,
        /// The size of the file.
        total: u64,
    },
    /// The client verifies the files on its disk.
    Verifying,
}

#[derive(Clone, Default)]
pub(super) struct Observer(pub(super) Option<Arc<dyn Fn(AdminProgress) + Send + Sync>>);

impl Observer {
    pub(super) fn tell(&self, progress: AdminProgress) {
        if let Some(observe) = &self.0 {
            observe(progress);
        }
    }
}
