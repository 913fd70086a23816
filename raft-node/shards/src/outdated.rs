//! Finds the moves that wait because the program of the new node is too old for the shard.
//!
//! The shard's leader refuses such a node. The statuses of the copies let every other node see the same.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use raft_core::NodeId;
use raft_node_api::ShardId;
use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::cluster::members::{Known, Obstacle, judge};
use raft_node_runtime::cluster::status::fetch_group;
use raft_node_runtime::cluster::trouble::Trouble;
use tokio::time::{Instant, sleep};

use crate::host::Host;
use crate::map::{Map, ShardEntry};
use crate::placement::is_moving;

/// How long a node may take to tell its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two searches in the background.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// Most moves that one search examines. Drains and balances have fewer in progress.
const MAX_EXAMINED: usize = 16;

/// A node that should get a copy of a shard, and whose program could not apply that shard's log.
pub(crate) struct Outdated {
    shard: ShardId,
    node: NodeId,
    obstacle: Obstacle,
}

impl Outdated {
    /// `None` if, by the `map`, the shard does not wait for the node any more.
    pub(crate) fn trouble(&self, map: &Map) -> Option<(ShardId, Trouble)> {
        let entry = map.shards.get(&self.shard)?;
        let is_awaited = entry.wanted.contains(&self.node) && !entry.voters().contains(&self.node);
        is_awaited.then_some((self.shard, Trouble::OlderProgram { node: self.node }))
    }
}

/// Searches until the node stops. The result always has what the last search has found.
pub(crate) fn watch<A: Replicated>(host: Arc<Host<A>>) -> Arc<Mutex<Vec<Outdated>>> {
    let last = Arc::new(Mutex::default());
    let published = last.clone();
    host.clone().spawn(async move {
        loop {
            sleep(SEARCH_INTERVAL).await;
            let found = host.find_outdated(None).await;
            *published.lock() = found;
        }
    });
    last
}

impl<A: Replicated> Host<A> {
    /// Adds the cause to the `error` of a call that has given up waiting, if an older program holds up a move. With a
    /// `shard`, only its move counts.
    pub(crate) async fn explain_wait(&self, shard: Option<ShardId>, error: ReplicaError) -> ReplicaError {
        let ReplicaError::OutcomeUnknown(why) = &error else { return error };
        match self.find_outdated(shard).await.first() {
            Some(Outdated { shard, node, obstacle }) => ReplicaError::OutcomeUnknown(format!(
                "shard {shard} cannot move to node {node}, which {obstacle}: upgrade that node, or drain it. Meanwhile {why}"
            )),
            None => error,
        }
    }

    /// Examines the move of one `shard`, or else all moves. If nothing moves, no node is asked.
    async fn find_outdated(&self, shard: Option<ShardId>) -> Vec<Outdated> {
        let map = self.map();
        let awaited = map.shards.iter().filter(|(id, _)| shard.is_none_or(|shard| shard == **id));
        let moving = awaited.filter(|(_, entry)| is_moving(&map, entry)).take(MAX_EXAMINED);
        let asked: Vec<_> = moving.map(|(shard, entry)| self.examine_move(*shard, entry)).collect();
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn examine_move(&self, shard: ShardId, entry: &ShardEntry) -> Option<Outdated> {
        let (forwarder, end) = (&self.groups.home_router().forwarder, Instant::now() + STATUS_TIMEOUT);
        let asked = entry.holders().map(|node| fetch_group(forwarder, node, shard.group(entry.generation), end));
        let statuses: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        let newest = statuses.iter().max_by_key(|status| status.applied_index)?;
        let mut targets = statuses.iter().filter(|status| entry.wanted.contains(&status.node));
        targets.find_map(|target| match judge(target, Known::from_status(newest, target.node)) {
            Err(obstacle) if obstacle.is_in_program() => Some(Outdated { shard, node: target.node, obstacle }),
            _ => None,
        })
    }
}
