//! What the home group of a node knows of the shards beside it.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use raft_node_runtime::cluster::status::shards::Report;

use crate::error::ReplicaError;

type Reporter = Box<dyn Fn() -> Result<Report, ReplicaError> + Send + Sync>;

pub(crate) struct Home {
    /// Of the shards' application.
    pub(crate) version: u32,
    pub(crate) required_version: RequiredVersion,
    /// Set once the node follows its map. The home group answers clients before that.
    pub(crate) reporter: OnceLock<Reporter>,
}

/// The highest version that a copy on this node has required since the node's start. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct RequiredVersion(Arc<AtomicU32>);

impl Home {
    pub(crate) fn new(version: u32) -> Self {
        Home { version, required_version: RequiredVersion::default(), reporter: OnceLock::new() }
    }

    /// By the map that this node has applied.
    pub(crate) fn report(&self) -> Result<Report, ReplicaError> {
        self.reporter.get().ok_or_else(|| ReplicaError::Unavailable("the node is starting".to_owned()))?()
    }
}

impl RequiredVersion {
    pub(crate) fn get(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn raise(&self, version: u32) {
        self.0.fetch_max(version, Ordering::Relaxed);
    }
}
