//! Where copies go, and which of them should lead. Each choice is a function of the map and of the nodes that are down.
//! No I/O.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use raft_core::NodeId;
use raft_node_api::ShardId;

use crate::map::{Command, MAX_COPIES, Map, MapError, NodeEntry, ShardEntry};

/// Most shards that drains and balances keep moving at a time, in the whole cluster.
pub(crate) const MAX_MOVES: usize = 4;

/// How many of the `others` are in the zone of `node`. A node without a zone shares none.
fn neighbours(map: &Map, node: NodeId, others: &[NodeId]) -> usize {
    let zone = |id: NodeId| map.nodes.get(&id)?.zone.as_deref();
    zone(node).map_or(0, |own| others.iter().filter(|other| zone(**other) == Some(own)).count())
}

/// The best node for a copy beside the `others`: one that is not `down`, in the zone with the fewest of the others, and then
/// with the fewest copies.
fn best_target(map: &Map, shard: ShardId, others: &[NodeId], down: &BTreeSet<NodeId>) -> Option<NodeId> {
    let mut targets: Vec<NodeId> = map.targets().filter(|id| !others.contains(id)).collect();
    // Among equal nodes each shard takes another, so that no two nodes have all their shards in common.
    let first = (shard.0 as usize).checked_rem(targets.len())?;
    targets.rotate_left(first);
    targets.into_iter().min_by_key(|id| (down.contains(id), neighbours(map, *id, others), map.shards.load(*id).copies))
}

/// The nodes for the `copies` of a new shard, among them the `given` ones. Nodes that are `down` are chosen only if
/// the others are too few. The first should lead.
pub(crate) fn choose(
    map: &Map,
    shard: ShardId,
    copies: usize,
    given: &[NodeId],
    down: &BTreeSet<NodeId>,
) -> Result<Vec<NodeId>, MapError> {
    if !(1..=MAX_COPIES).contains(&copies) {
        return Err(MapError::Copies);
    }
    let mut nodes = given.to_vec();
    while nodes.len() < copies {
        let too_few = MapError::TooFewNodes { shard, copies, nodes: nodes.len() };
        nodes.push(best_target(map, shard, &nodes, down).ok_or(too_few)?);
    }
    nodes.sort_by_key(|id| (down.contains(id), map.shards.load(*id).leads));
    Ok(nodes)
}

/// A zone without which the `voters` of the home group have no majority, although there are enough zones to spare any one.
/// A node without a zone counts as a zone of its own.
pub(crate) fn critical_zone<'a>(map: &'a Map, voters: &[NodeId]) -> Option<&'a str> {
    let zones: Vec<&str> = voters.iter().filter_map(|id| map.nodes.get(id)?.zone.as_deref()).collect();
    let distinct: BTreeSet<&str> = zones.iter().copied().collect();
    if distinct.len() + (voters.len() - zones.len()) < 3 {
        return None;
    }
    distinct.into_iter().find(|zone| 2 * zones.iter().filter(|other| *other == zone).count() >= voters.len())
}

/// Whether the shard's voters are yet to become the wanted nodes. To wait for a lost node is no move.
pub(crate) fn is_moving(map: &Map, entry: &ShardEntry) -> bool {
    let voters = entry.voters();
    let mut missing = entry.wanted.iter().filter(|id| !voters.contains(id)).peekable();
    match missing.peek() {
        Some(_) => missing.any(|id| map.disk(*id).is_some()),
        None => voters.len() > entry.wanted.len(),
    }
}

/// The next change for the drains, for a balance, or for the spread of the leaders. `None` until the map changes.
pub(crate) fn next_command(map: &Map, down: &BTreeSet<NodeId>) -> Option<Command> {
    // This is asked after each change of the map. Unless there is work, it must not read all entries.
    let has_to_drain = map.shards.loads().any(|(node, _)| map.is_draining(node));
    if !has_to_drain && map.balances_asked <= map.balances_done {
        return spread_leaders(map);
    }
    let moving = map.shards.values().filter(|entry| is_moving(map, entry)).count();
    let has_room = moving < MAX_MOVES;
    if let Some(command) = drain(map, has_room, down) {
        return Some(command);
    }
    if map.balances_asked > map.balances_done && has_room {
        if let Some(command) = balance(map) {
            return Some(command);
        }
        if moving == 0 {
            return Some(spread_leaders(map).unwrap_or(Command::Balanced { asked: map.balances_asked }));
        }
    }
    spread_leaders(map)
}

fn without(nodes: &[NodeId], node: NodeId) -> Vec<NodeId> {
    nodes.iter().copied().filter(|id| *id != node).collect()
}

fn drain(map: &Map, has_room: bool, down: &BTreeSet<NodeId>) -> Option<Command> {
    map.shards.iter().find_map(|(shard, entry)| {
        let mut leaving = entry.wanted.iter().copied().filter(|id| map.is_draining(*id));
        // A move to a draining node gets another target at once. That node may be dead, and the move would never end.
        let from = leaving.find(|id| if is_moving(map, entry) { !entry.voters().contains(id) } else { has_room })?;
        let to = best_target(map, *shard, &without(&entry.wanted, from), down)?;
        Some(Command::Move { shard: *shard, from, to })
    })
}

/// The move that does most to part the copies of a shard by zones, or else to even out the nodes.
fn balance(map: &Map) -> Option<Command> {
    let resting = map.shards.iter().filter(|(_, entry)| !is_moving(map, entry));
    let copies = resting.flat_map(|(shard, entry)| entry.wanted.iter().map(move |from| (*shard, entry, *from)));
    let moves = copies.filter(|(_, _, from)| map.disk(*from).is_some()).filter_map(|(shard, entry, from)| {
        let others = without(&entry.wanted, from);
        let to = best_target(map, shard, &others, &BTreeSet::new())?;
        let parted = neighbours(map, from, &others).checked_sub(neighbours(map, to, &others))?;
        let difference = map.shards.load(from).copies.saturating_sub(map.shards.load(to).copies);
        (parted > 0 || difference > 1).then_some(((parted, difference), Command::Move { shard, from, to }))
    });
    moves.max_by_key(|(gain, _)| *gain).map(|(_, command)| command)
}

/// Gives a shard to another of its nodes, if that one should lead at least two shards fewer.
fn spread_leaders(map: &Map) -> Option<Command> {
    let is_able = |node: &NodeId| map.nodes.get(node).is_some_and(NodeEntry::takes_copies);
    let most = map.shards.loads().map(|(_, load)| load.leads).max()?;
    if !map.shards.loads().any(|(node, load)| is_able(&node) && load.leads < load.copies && load.leads + 1 < most) {
        return None;
    }
    let changes = map.shards.iter().filter_map(|(shard, entry)| {
        let able = entry.wanted.iter().filter(|id| is_able(id));
        let node = *able.min_by_key(|id| map.shards.load(**id).leads)?;
        let difference = map.shards.load(*entry.wanted.first()?).leads.saturating_sub(map.shards.load(node).leads);
        (difference > 1 && !is_moving(map, entry)).then_some((difference, Command::Prefer { shard: *shard, node }))
    });
    changes.max_by_key(|(difference, _)| *difference).map(|(_, command)| command)
}
