//! What a node does next for one shard: with its own copy, and as the shard's leader. No I/O.

#[cfg(test)]
mod tests;

use raft_core::{LogIndex, Membership, NodeId, Term};
use raft_node_api::ShardId;

use crate::map::{Map, Reported, ShardEntry};

/// This node, with the identity of its data directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Own {
    pub(crate) id: NodeId,
    pub(crate) disk: u64,
}

/// The oldest copy of a shard on this node's disk that is not set aside.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held {
    pub(crate) generation: u32,
    /// `None` until the copy has been open.
    pub(crate) log: Option<HeldLog>,
}

/// How new the log of a copy is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeldLog {
    /// No entry has a higher term.
    pub(crate) term: Term,
    /// The index of the newest membership.
    pub(crate) membership_index: LogIndex,
}

/// What becomes of this node's copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CopyStep {
    /// There is no copy, and none is to be made.
    Nothing,
    Serve,
    Found {
        generation: u32,
        founders: Vec<NodeId>,
    },
    Join {
        generation: u32,
    },
    /// This node has founded the generation alone, and its disk does not have it. An empty copy would hide that loss.
    Missing {
        generation: u32,
    },
    /// The shard has removed this copy. It is deleted, and may return.
    Vacate,
    /// The shard has a newer generation.
    SetAside,
    /// The shard is deleted, with all its generations.
    Delete,
}

/// Decides about this node's copy of `shard`. However old the `map` is, no step destroys data that the shard needs.
pub(crate) fn copy_step(map: &Map, own: Own, shard: ShardId, held: Option<Held>) -> CopyStep {
    if map.deleted.contains(&shard) {
        return CopyStep::Delete;
    }
    match (map.shards.get(&shard), held) {
        (None, None) => CopyStep::Nothing,
        (Some(entry), None) => beginning(map, own, entry),
        (Some(entry), Some(held)) if held.generation < entry.generation => CopyStep::SetAside,
        (Some(entry), Some(held)) if is_removed(entry, own.id, held) => CopyStep::Vacate,
        (_, Some(_)) => CopyStep::Serve,
    }
}

/// Only the data directory that the founding has named may found. Another one has forgotten the founder's votes.
fn beginning(map: &Map, own: Own, entry: &ShardEntry) -> CopyStep {
    let generation = entry.generation;
    let is_founder = entry.founders.get(&own.id) == Some(&own.disk) && !entry.departed.contains(&own.id);
    if is_founder && (entry.is_seeded || entry.founders.len() == 1 && entry.members.is_some()) {
        CopyStep::Missing { generation }
    } else if is_founder {
        // Also if it is no longer wanted: the others may need its vote to remove it.
        CopyStep::Found { generation, founders: entry.founders.keys().copied().collect() }
    } else if entry.wanted.contains(&own.id) && map.disk(own.id) == Some(own.disk) {
        CopyStep::Join { generation }
    } else {
        CopyStep::Nothing
    }
}

/// A report that is older than the copy's own membership may be from before the copy has joined.
///
/// A deposed leader may have a membership at a higher index that was never committed. But it has no entry of the report's
/// term or a later one, so nothing that was committed since the report counts on its copy.
fn is_removed(entry: &ShardEntry, node: NodeId, held: Held) -> bool {
    let Some((members, log)) = entry.members.as_ref().zip(held.log) else { return false };
    held.generation == entry.generation
        && !entry.wanted.contains(&node)
        && !members.contains(node)
        && (members.index >= log.membership_index || members.term > log.term)
}

/// What the leader of a shard does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LeaderStep {
    Report(Reported),
    Remove(NodeId),
    /// Makes `node` a learner, and then a voter.
    Add {
        node: NodeId,
        in_place_of: Option<NodeId>,
    },
}

/// The next step from the committed `membership`, which is at `index` and not joint, to what `entry` wants.
pub(crate) fn leader_step(
    map: &Map,
    entry: &ShardEntry,
    leader: NodeId,
    term: Term,
    index: LogIndex,
    membership: &Membership,
) -> Option<LeaderStep> {
    let (voters, learners) = (membership.voters(), membership.learners());
    // Before any other step, so that the map sees each founder leave.
    if entry.members.as_ref().is_none_or(|reported| reported.index < index) {
        let voters = voters.iter().copied().collect();
        return Some(LeaderStep::Report(Reported {
            term,
            index,
            voters,
            learners: learners.iter().copied().collect(),
        }));
    }
    let is_wanted = |id: &NodeId| entry.wanted.contains(id);
    let lost = membership.members().into_iter().find(|id| *id != leader && is_lost(map, entry, membership, *id));
    if let Some(node) = lost.or_else(|| learners.iter().copied().find(|id| !is_wanted(id))) {
        return Some(LeaderStep::Remove(node));
    }
    // The leader leaves last. No voter leaves while that would bring the shard below its number of copies.
    let surplus = voters.iter().copied().filter(|id| !is_wanted(id)).min_by_key(|id| *id == leader);
    match entry.wanted.iter().copied().find(|id| !voters.contains(id) && map.disk(*id).is_some()) {
        Some(node) => {
            Some(LeaderStep::Add { node, in_place_of: surplus.filter(|_| voters.len() >= entry.wanted.len()) })
        }
        None => surplus.filter(|_| voters.len() > entry.wanted.len()).map(LeaderStep::Remove),
    }
}

/// Whether a member's data directory is not the one that its node has now.
fn is_lost(map: &Map, entry: &ShardEntry, membership: &Membership, member: NodeId) -> bool {
    let disk = match membership.identity(member) {
        0 => entry.founders.get(&member).copied(),
        identity => Some(identity),
    };
    map.nodes.get(&member).is_some_and(|node| node.disk.is_none() || disk.is_some_and(|disk| node.disk != Some(disk)))
}
