//! Closes the copies of a node that gets no new map, if another node knows that their shards have gone on without them.
//!
//! A node that was cut off during a recovery keeps the older generation running. It may then reach other nodes again, and
//! still get no map: it has been removed, or has no link to the home group's leader.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use raft_core::{GroupId, NodeId};
use raft_node_api::ShardId;
use raft_node_api::protocol::{Request, Response};
use raft_node_replica::Replicated;
use raft_node_runtime::cluster::status::fetch;
use tokio::time::{Instant, sleep};

use super::Follower;
use crate::condition::ANSWER_WITHIN;
use crate::copies::CopyState;
use crate::host::Host;

/// Time between two looks for a node with a newer map.
const INTERVAL: Duration = Duration::from_millis(250);
/// The copies are compared with the same map again and again, with pauses that grow to this. The other node may not have
/// closed its own older copy at first.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// Copies that are asked about at a time.
const AT_A_TIME: usize = 32;

/// When the copies were last compared with another node's map.
struct Compared {
    /// The index of that map in the home group's log.
    index: u64,
    at: Instant,
    pause: Duration,
}

/// Works only while the home group has no leader.
pub(super) async fn watch<A: Replicated>(follower: Arc<Follower<A>>) {
    let host = &follower.host;
    let mut leader = host.home.raft().leader();
    let mut compared: Option<Compared> = None;
    loop {
        if leader.borrow().is_some() {
            *follower.behind_since.lock() = None;
        }
        if leader.wait_for(Option::is_none).await.is_err() {
            return;
        }
        sleep(INTERVAL).await;
        if leader.borrow().is_some() || host.confirmed_map().is_none() {
            continue;
        }
        let Some((index, node)) = newer_map(host).await else { continue };
        follower.behind_since.lock().get_or_insert_with(Instant::now);
        let pause = match compared.as_ref().filter(|last| last.index == index) {
            Some(last) if last.at.elapsed() < last.pause => continue,
            Some(last) => (2 * last.pause).min(LONGEST_PAUSE),
            None => INTERVAL,
        };
        let open = host.copies.all().into_iter().filter(|(_, state)| matches!(state, CopyState::Open(_)));
        let groups: Vec<_> = open.map(|(group, _)| group).collect();
        stream::iter(groups).for_each_concurrent(AT_A_TIME, |group| compare(&follower, node, group)).await;
        compared = Some(Compared { index, at: Instant::now(), pause });
    }
}

/// The node that has applied most of the home group's log, with that index, if this node has less.
async fn newer_map<A: Replicated>(host: &Host<A>) -> Option<(u64, NodeId)> {
    let own = host.home.raft().status().await.ok()?.applied_index.0;
    let forwarder = &host.groups.home_router().forwarder;
    let others: Vec<_> = host.map().nodes.keys().copied().filter(|id| *id != host.own.id).collect();
    let statuses = join_all(others.iter().map(|id| fetch(forwarder, *id, Instant::now() + ANSWER_WITHIN))).await;
    let indices = statuses.into_iter().flatten().map(|status| (status.applied_index, status.node));
    indices.max().filter(|(index, _)| *index > own)
}

async fn compare<A: Replicated>(follower: &Follower<A>, node: NodeId, group: GroupId) {
    let forwarder = &follower.host.groups.home_router().forwarder;
    // A status is refused for good only if the group is superseded or deleted.
    let response = forwarder.ask(node, &Request::Status { group }, Instant::now() + ANSWER_WITHIN).await;
    if let Ok(Response::Refused { later: false, .. }) = response
        && let Some((shard, _)) = ShardId::of(group)
    {
        follower.superseded.lock().insert(group);
        if let Some(keeper) = follower.keepers.lock().get(&shard) {
            keeper.wake.send_replace(());
        }
    }
}
