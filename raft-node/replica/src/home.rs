//! What the home group of a node knows of the shards beside it.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc};

pub(super) struct Home {
    /// Of the shards' application.
    pub(super) version: u32,
    pub(super) required_version: RequiredVersion,
}

/// The highest version that a copy on this node has required since the node's start. Clones share it.
#[derive(Clone, Default)]
pub(super) struct RequiredVersion(Arc<AtomicU32>);

impl Home {
    pub(super) fn new(version: u32) -> Self {
        Home { version, required_version: RequiredVersion::default() }
    }
}

impl RequiredVersion {
    pub(super) fn get(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn raise(&self, version: u32) {
        self.0.fetch_max(version, Ordering::Relaxed);
    }
}
