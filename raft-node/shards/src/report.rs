//! What a node tells clients of its shards, for the commands of the program `raft-node`.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raft_core::{GroupId, NodeId};
use raft_node_api::ShardId;
use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::cluster::status::shards::{MAX_PROBLEMS, Problem, Report, ShardGroup};
use raft_node_runtime::cluster::trouble::Trouble;

use crate::host::Host;
use crate::map::Map;
use crate::troubles::Findings;

/// Has the home group answer clients from the map and the `findings`.
pub(crate) fn serve<A: Replicated>(host: &Arc<Host<A>>, findings: Arc<Mutex<Findings>>) {
    // The host owns the home group, so that must not own the host.
    let weak = Arc::downgrade(host);
    host.groups.report_with(move || {
        let host = weak.upgrade().ok_or(ReplicaError::Stopped)?;
        // The published map may lag behind the state, of which the caller knows that it is up to date.
        let groups = host.home.read_stale(groups)?;
        let troubles = &findings.lock().troubles;
        let problems = troubles.iter().take(MAX_PROBLEMS).map(|(shard, trouble)| problem(*shard, trouble)).collect();
        Ok(Report { groups, problems, omitted: troubles.len().saturating_sub(MAX_PROBLEMS) })
    });
}

fn groups(map: &Map) -> Vec<ShardGroup> {
    let listed = map.shards.iter().map(|(shard, entry)| ShardGroup {
        shard: *shard,
        generation: entry.generation,
        wanted: entry.wanted.clone(),
        voters: entry.voters().into_iter().collect(),
        holders: entry.holders().collect(),
    });
    let mut unlisted = BTreeMap::<GroupId, Vec<NodeId>>::new();
    for (node, entry) in &map.nodes {
        for group in entry.unlisted.iter().filter(|group| map.lacks(**group)) {
            unlisted.entry(*group).or_default().push(*node);
        }
    }
    let unlisted = unlisted.into_iter().filter_map(|(group, holders)| {
        let (shard, generation) = ShardId::of(group)?;
        Some(ShardGroup { shard, generation, wanted: Vec::new(), voters: holders.clone(), holders })
    });
    listed.chain(unlisted).collect()
}

fn problem(shard: ShardId, trouble: &Trouble) -> Problem {
    match trouble {
        // The reason may quote data, and every client gets the report.
        Trouble::Failed(_) => {
            Problem::of(shard, &Trouble::Failed("its log and `raft-node shards troubles` have the details".to_owned()))
        }
        other => Problem::of(shard, other),
    }
}
