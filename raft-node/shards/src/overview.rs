//! Makes the [`Placement`], which is the map as users see it.

use raft_node_api::ShardId;
use raft_node_remote::{NodePlacement, Placement, ShardPlacement};

use crate::map::{Map, NodeEntry, ShardEntry};

pub(crate) fn of(map: &Map) -> Placement {
    let mut placement = Placement::default();
    placement.nodes = map.nodes.iter().map(|(id, entry)| (*id, of_node(entry))).collect();
    placement.shards = map.shards.iter().map(|(id, entry)| (*id, of_shard(entry))).collect();
    placement.shard_count = map.shard_count;
    placement
}

fn of_node(entry: &NodeEntry) -> NodePlacement {
    let mut node = NodePlacement::default();
    node.zone.clone_from(&entry.zone);
    node.is_draining = entry.is_draining;
    node.is_lost = entry.disk.is_none();
    node.unlisted = entry.unlisted.iter().filter_map(|group| Some(ShardId::of(*group)?.0)).collect();
    node
}

fn of_shard(entry: &ShardEntry) -> ShardPlacement {
    let mut shard = ShardPlacement::default();
    shard.generation = entry.generation;
    shard.wanted.clone_from(&entry.wanted);
    if let Some(members) = &entry.members {
        shard.voters.clone_from(&members.voters);
        shard.learners.clone_from(&members.learners);
    }
    shard
}
