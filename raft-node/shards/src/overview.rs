//! The map, as users see it.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::NodeId;
use raft_node_api::ShardId;

use crate::map::{Map, NodeEntry, ShardEntry};

/// Where the copies are, and where they should be. See [`Shards::placement`](crate::Shards::placement).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Placement {
    /// The nodes that have run as members of the cluster, and were not removed.
    pub nodes: BTreeMap<NodeId, NodePlacement>,
    /// The shards that were created, and not deleted.
    pub shards: BTreeMap<ShardId, ShardPlacement>,
    /// The number of shards, if the application [sets one](crate::ShardsBuilder::shard_count) and the map has stored it.
    pub shard_count: Option<u32>,
}

/// A node in a [`Placement`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodePlacement {
    /// The [zone](crate::ShardsBuilder::zone) that it names.
    pub zone: Option<String>,
    /// Whether it is [drained](crate::Shards::drain), or being drained.
    pub is_draining: bool,
    /// Whether its data directory has left the cluster, as in a repair. It gets its copies again once it has a new one.
    pub is_lost: bool,
    /// The shards of which it has a copy that the map lacks, as after the map was recovered from an older state. It keeps
    /// and serves them.
    pub unlisted: BTreeSet<ShardId>,
}

/// A shard in a [`Placement`].
#[derive(Clone, Debug, PartialEq, Eq)]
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

impl Placement {
    pub(crate) fn of(map: &Map) -> Self {
        Placement {
            nodes: map.nodes.iter().map(|(id, entry)| (*id, NodePlacement::of(entry))).collect(),
            shards: map.shards.iter().map(|(id, entry)| (*id, ShardPlacement::of(entry))).collect(),
            shard_count: map.shard_count,
        }
    }
}

impl NodePlacement {
    fn of(entry: &NodeEntry) -> Self {
        NodePlacement {
            zone: entry.zone.clone(),
            is_draining: entry.is_draining,
            is_lost: entry.disk.is_none(),
            unlisted: entry.unlisted.iter().filter_map(|group| Some(ShardId::of(*group)?.0)).collect(),
        }
    }
}

impl ShardPlacement {
    fn of(entry: &ShardEntry) -> Self {
        let members = entry.members.as_ref();
        ShardPlacement {
            generation: entry.generation,
            wanted: entry.wanted.clone(),
            voters: members.map_or_default(|members| members.voters.clone()),
            learners: members.map_or_default(|members| members.learners.clone()),
        }
    }
}
