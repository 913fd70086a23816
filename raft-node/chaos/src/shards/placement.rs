//! Compares the map with the copies that the nodes run, and with what is on their disks.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Result, ensure};
use raft_node::ShardId;
use tokio::time::sleep;

use super::nodes::{IDS, Nodes, PAUSE};
use super::orders::{COPIES, Holdings, Map, Order, SHARDS};
use crate::arena::RECOVERY_WITHIN;

/// Waits until the copies are where the map says, and nowhere else. Returns that map.
pub(super) async fn settle(nodes: &Nodes<'_>) -> Result<Map> {
    let begin = Instant::now();
    loop {
        let map: Map = nodes.insist(1, Order::Map).await?;
        let differences = differences(nodes, &map, IDS).await?.join("; ");
        if differences.is_empty() {
            return Ok(map);
        }
        ensure!(begin.elapsed() < RECOVERY_WITHIN, "the copies are not where the map says: {differences}");
        sleep(2 * PAUSE).await;
    }
}

/// What keeps the `members` from being as the `map` wants them. Fails if the map has lost anything of the load's shards.
pub(super) async fn differences(
    nodes: &Nodes<'_>,
    map: &Map,
    members: impl IntoIterator<Item = u64>,
) -> Result<Vec<String>> {
    for shard in 0..SHARDS {
        let is_whole = map.wanted.get(&shard).is_some_and(|nodes| nodes.len() == COPIES);
        ensure!(is_whole, "the map has lost shard {shard}, or a copy of it: {map:?}");
        ensure!(
            map.generations[&shard] == 1,
            "shard {shard} has a new generation, although it never lost its majority"
        );
    }
    let mut differences = map.moving.clone();
    for id in members {
        let own = of_node(nodes, id, map).await?;
        differences.extend(own.iter().map(|difference| format!("node {id} {difference}")));
    }
    Ok(differences)
}

/// How a node's copies and directories differ from the map.
async fn of_node(nodes: &Nodes<'_>, id: u64, map: &Map) -> Result<Vec<String>> {
    let wanted = map.wanted.iter().filter(|(_, nodes)| nodes.contains(&id));
    let wanted: BTreeSet<u32> = wanted.map(|(shard, _)| *shard).collect();
    let Ok(Holdings { all, voting }) = nodes.give(id, &Order::Holdings).await else {
        return Ok(vec!["does not answer".to_owned()]);
    };
    let copies = (&all - &wanted).into_iter().map(|shard| format!("has a copy of shard {shard}"));
    let votes = (&wanted - &voting).into_iter().map(|shard| format!("has no voting copy of shard {shard}"));
    let mut differences: Vec<String> = copies.chain(votes).collect();

    let groups = wanted.iter().map(|shard| ShardId(*shard).group(map.generations[shard]).0.to_string());
    let groups: BTreeSet<String> = groups.collect();
    let [directories, snapshots] = nodes.stored_groups(id)?;
    differences.extend((&directories - &groups).iter().map(|group| format!("has raft-groups/{group}")));
    differences.extend((&groups - &directories).iter().map(|group| format!("lacks raft-groups/{group}")));
    differences.extend((&snapshots - &groups).iter().map(|group| format!("has snapshots/group-{group}")));
    Ok(differences)
}
