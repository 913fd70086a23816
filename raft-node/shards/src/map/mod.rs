//! The map: which nodes and shards there are, and where the copies should be. It is the state of the home group.
//!
//! The map and its commands are stored formats, with the names of their fields. The rules for
//! [upgrades](raft_node_replica::App#upgrades) hold. Commands name their nodes, so placement can change between versions.

mod command;
mod count;
pub(crate) mod entries;
mod ids;
mod restore;
#[cfg(test)]
pub(crate) mod tests;
mod trie;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use command::{Command, MapError};
pub(crate) use count::check_ids;
use raft_core::{GroupId, LogIndex, NodeId, Term};
use raft_node_api::ShardId;
use serde::{Deserialize, Serialize};

use self::entries::Entries;
use self::ids::Ids;

pub(crate) const MAX_NODES: usize = 1024;
pub(crate) const MAX_SHARDS: usize = 10_000;
/// Most ids of present and deleted shards together.
pub(crate) const MAX_IDS: usize = 1_000_000;
pub(crate) const MAX_COPIES: usize = 9;

/// The state of the home group. The cost of a clone, and of comparing it later, does not grow with the number of shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Map {
    pub(crate) nodes: BTreeMap<NodeId, NodeEntry>,
    pub(crate) shards: Entries,
    pub(crate) deleted: Ids,
    /// How often a balance was asked for. One is under way while this is ahead of `balances_done`.
    pub(crate) balances_asked: u64,
    pub(crate) balances_done: u64,
    /// The highest generation that was handed out to a recovery or a restore, of any shard.
    pub(crate) reserved_generation: u32,
    pub(crate) restore: Option<restore::Restore>,
    /// The number of shards, if the application has it stored. It never changes, and all shards have lower ids. Since version 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shard_count: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeEntry {
    /// The identity of its data directory. `None` if that has left the home group: the node is *lost*, until it
    /// registers again.
    pub(crate) disk: Option<u64>,
    pub(crate) zone: Option<String>,
    pub(crate) is_draining: bool,
    /// The copies on its disk whose shard, or whose generation, the map does not know.
    pub(crate) unlisted: BTreeSet<GroupId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardEntry {
    pub(crate) generation: u32,
    /// Where the copies should be. The first should lead.
    pub(crate) wanted: Vec<NodeId>,
    /// The first voters of this generation, with the data directories that they had.
    pub(crate) founders: BTreeMap<NodeId, u64>,
    /// The founders that a report has lacked. They can only join.
    pub(crate) departed: BTreeSet<NodeId>,
    /// Whether this generation begins from a state that was put on the disk of its only founder.
    pub(crate) is_seeded: bool,
    /// Whether a seeded generation has yet to reach all wanted nodes. So long it serves nobody, since too few disks
    /// would have a command.
    pub(crate) is_filling: bool,
    /// The newest earlier generation that may have acknowledged commands, or 0.
    pub(crate) served_before: u32,
    /// `None` until the shard has had a leader.
    pub(crate) members: Option<Reported>,
}

/// A membership that a shard has committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reported {
    /// In which the leader has reported it.
    pub(crate) term: Term,
    /// Of its entry in the shard's log.
    pub(crate) index: LogIndex,
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
}

impl Map {
    /// The shards that were created, changed or deleted since the `older` map.
    pub(crate) fn changed_since(&self, older: &Map) -> BTreeSet<ShardId> {
        &self.shards.differences(&older.shards) | &self.deleted.differences(&older.deleted)
    }

    /// The present data directory of a node that is known and not lost.
    pub(crate) fn disk(&self, node: NodeId) -> Option<u64> {
        self.nodes.get(&node)?.disk
    }

    /// The nodes that may get new copies.
    pub(crate) fn targets(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, node)| node.takes_copies()).map(|(id, _)| *id)
    }

    pub(crate) fn is_draining(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_draining)
    }

    /// A shard that has a copy on `node`, or should have one.
    pub(crate) fn shard_on(&self, node: NodeId) -> Option<ShardId> {
        self.shards.iter().find(|(_, entry)| entry.holders().any(|holder| holder == node)).map(|(id, _)| *id)
    }

    /// Whether a group is of a shard, or of a generation, that this map has not heard of.
    pub(crate) fn lacks(&self, group: GroupId) -> bool {
        ShardId::of(group).is_some_and(|(shard, generation)| {
            !self.deleted.contains(&shard) && self.shards.get(&shard).is_none_or(|entry| entry.generation < generation)
        })
    }

    /// The newest generation of a shard that the map has, or has heard of.
    pub(crate) fn generation_of(&self, shard: ShardId) -> u32 {
        let unlisted = self.nodes.values().flat_map(|node| &node.unlisted).filter_map(|group| ShardId::of(*group));
        let newest = || unlisted.filter(|(id, _)| *id == shard).map(|(_, generation)| generation).max().unwrap_or(1);
        self.shards.get(&shard).map_or_else(newest, |entry| entry.generation)
    }

    /// The nodes that have a copy of `shard` which the map lacks.
    pub(crate) fn unlisted_holders(&self, shard: ShardId) -> impl Iterator<Item = NodeId> {
        let is_copy = move |group: &GroupId| ShardId::of(*group).is_some_and(|(id, _)| id == shard);
        self.nodes.iter().filter(move |(_, node)| node.unlisted.iter().any(is_copy)).map(|(id, _)| *id)
    }
}

impl NodeEntry {
    pub(crate) fn takes_copies(&self) -> bool {
        self.disk.is_some() && !self.is_draining
    }
}

impl ShardEntry {
    /// The id of this generation's history, for cursors. The identities of its founders' directories are random, and never change.
    /// Applications store cursors, so neither may this function.
    pub(crate) fn history_id(&self, shard: ShardId) -> u64 {
        let founders: Vec<_> = self.founders.iter().map(|(node, disk)| format!("{}={disk}", node.0)).collect();
        raft_net::pki::number_of(&format!("{shard} {} {}", self.generation, founders.join(" "))).max(1)
    }

    /// The newest generation that may have acknowledged commands. At a node of 0.4.0, one that is filling may serve
    /// from two voters on.
    pub(crate) fn last_served(&self) -> u32 {
        if self.is_filling && self.voters().len() == 1 { self.served_before } else { self.generation }
    }

    /// Whether the shard has begun empty, and has never had a leader. So it has served nobody.
    pub(crate) fn is_unused(&self) -> bool {
        self.members.is_none() && !self.is_seeded
    }

    /// The voters, as far as the map knows.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.members.as_ref().map_or_else(|| self.founders.keys().copied().collect(), |members| members.voters.clone())
    }

    /// The nodes that have a copy or should have one, each once. The voters that stay come first.
    pub(crate) fn holders(&self) -> impl Iterator<Item = NodeId> + use<> {
        let voters = self.voters();
        let mut holders = self.wanted.clone();
        let members = voters.iter().chain(self.members.iter().flat_map(|members| &members.learners));
        holders.extend(members.filter(|id| !self.wanted.contains(id)));
        holders.sort_by_key(|id| !voters.contains(id));
        holders.into_iter()
    }
}

impl Reported {
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }
}
