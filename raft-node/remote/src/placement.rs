//! The map of `Shards`, as users see it.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::NodeId;
use raft_node_api::ShardId;
use serde::{Deserialize, Serialize};

/// Where the copies are, and where they should be. See [`ShardsAdmin::placement`](crate::ShardsAdmin::placement).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Placement {
    /// The nodes that have run as members of the cluster, and were not removed.
    pub nodes: BTreeMap<NodeId, NodePlacement>,
    /// The shards that were created, and not deleted.
    pub shards: BTreeMap<ShardId, ShardPlacement>,
    /// The number of shards, if the application sets one with `ShardsBuilder::shard_count` and the map has stored it.
    pub shard_count: Option<u32>,
}

/// A node in a [`Placement`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodePlacement {
    /// The zone that it names.
    pub zone: Option<String>,
    /// Whether it is [drained](crate::ShardsAdmin::drain), or being drained.
    pub is_draining: bool,
    /// Whether its data directory has left the cluster, as in a repair. It gets its copies again once it has a new one.
    pub is_lost: bool,
    /// The shards of which it has a copy that the map lacks, as after the map was recovered from an older state. It keeps
    /// and serves them.
    pub unlisted: BTreeSet<ShardId>,
}

/// A shard in a [`Placement`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardPlacement {
    /// 1, unless the shard was recovered or restored.
    pub generation: u32,
    /// Where its copies should be. The first should lead.
    pub wanted: Vec<NodeId>,
    /// The voters, as the shard's leader has last reported them. Empty until it has had a leader.
    pub voters: BTreeSet<NodeId>,
    /// The copies that are being filled, by the same report.
    pub learners: BTreeSet<NodeId>,
}

impl ShardPlacement {
    /// Whether the copies are where they should be.
    pub fn is_settled(&self) -> bool {
        self.learners.is_empty() && self.voters == self.wanted.iter().copied().collect()
    }
}
