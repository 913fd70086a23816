//! Where a request for a shard goes if this node cannot serve it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use raft_core::{GroupId, NodeId};
use raft_net::Reports;
use raft_node_api::ShardId;
use raft_node_api::protocol::{Request, Response};
use raft_node_client::Candidates;
use raft_node_replica::Replicated;
use raft_node_runtime::Raft;
use tokio::sync::watch;

use crate::host::{Host, Known};
use crate::map::{Map, MapError};

/// The other nodes that may have a copy.
fn holders(map: &Map, shard: ShardId, own: NodeId) -> Vec<NodeId> {
    match map.shards.get(&shard) {
        Some(entry) => entry.holders().filter(|id| *id != own).collect(),
        None => map.unlisted_holders(shard).filter(|id| *id != own).collect(),
    }
}

/// The nodes that this node asks for a shard that it cannot serve itself. There are none once the node has stopped.
///
/// The holders include this node, to which a shard may have returned. A request for one generation comes from a copy that
/// was removed, and goes only to them.
pub(crate) fn candidates(known: watch::Receiver<Known>, home: Raft) -> Candidates {
    let turn = AtomicUsize::new(0);
    Arc::new(move |group| {
        let leader = home.leader();
        let Some((shard, generation)) = ShardId::of(group).filter(|_| leader.has_changed().is_ok()) else {
            return Vec::new();
        };
        let map = known.borrow().map.clone();
        let mut nodes: Vec<_> = map.shards.get(&shard).map_or_default(|entry| entry.holders().collect());
        if generation == ShardId::ANY_GENERATION {
            // This node's map may lag. Others name a holder, and the home group's leader knows if there is no such shard.
            nodes.extend(*leader.borrow());
            let peers = home.reports().map_or_default(Reports::connected_peers);
            let turn = turn.fetch_add(1, Ordering::Relaxed).checked_rem(peers.len());
            nodes.push(turn.and_then(|turn| peers.into_iter().nth(turn)).unwrap_or(home.id()));
        }
        nodes
    })
}

/// Has the node answer the requests that name no group which is open on it.
pub(crate) fn resolve_requests<A: Replicated>(host: &Arc<Host<A>>) {
    // The node owns this closure, so the closure must not own the node.
    let weak = Arc::downgrade(host);
    let turn = AtomicUsize::new(0);
    host.groups.resolve_with(move |request| {
        let host = weak.upgrade().ok_or(Response::ShuttingDown)?;
        Resolver { host: &host, turn: &turn }.resolve(request)
    });
}

struct Resolver<'a, A> {
    host: &'a Host<A>,
    /// Callers are sent to each holder in turn, since any of them may be down.
    turn: &'a AtomicUsize,
}

impl<A: Replicated> Resolver<'_, A> {
    /// The group that serves the request here, or else the response. Only a group that is gone for good gets a final
    /// [`Response::Refused`].
    fn resolve(&self, request: &Request) -> Result<GroupId, Response> {
        let no_shard = || Response::BadRequest(format!("group {} is no shard", request.group()));
        let (shard, generation) = ShardId::of(request.group()).ok_or_else(no_shard)?;
        let is_exact = generation != ShardId::ANY_GENERATION;
        if !is_exact && let Some(copy) = self.host.serving(shard) {
            return Ok(copy.raft().group());
        }
        let map = self.host.map();
        // After a `Refused`, a `Remote` would ask every other node.
        let gone = |error: MapError| {
            let why = error.to_string();
            if is_exact { Response::Refused { later: false, why } } else { Response::BadRequest(why) }
        };
        match map.entry(shard) {
            Ok(entry) if generation < entry.generation => {
                Err(gone(MapError::Superseded { shard, generation: entry.generation }))
            }
            Err(error @ MapError::Deleted(_)) => Err(gone(error)),
            // The question is about this node.
            _ if matches!(request, Request::Status { .. }) => {
                // A recovery must not take this copy for lost.
                let is_opening = self.host.copies.is_opening(shard, generation);
                Err(if is_opening { Response::Busy { retry_after: Duration::ZERO } } else { Response::NoGroup })
            }
            Err(error) if map.unlisted_holders(shard).next().is_none() => Err(self.unknown(shard, &error)),
            _ => {
                let holders = holders(&map, shard, self.host.own.id);
                let turn = self.turn.fetch_add(1, Ordering::Relaxed).checked_rem(holders.len());
                Err(self.redirect(turn.map(|turn| holders[turn])))
            }
        }
    }

    /// This node's map may lag. Only the home group's leader says that there is no such shard.
    fn unknown(&self, shard: ShardId, error: &MapError) -> Response {
        let Host { home, known, own, .. } = self.host;
        let leader = *home.raft().leader().borrow();
        if leader != Some(own.id) {
            return self.redirect(leader);
        }
        let is_confirmed = known.borrow().is_confirmed;
        // The published map lags behind the state, and so behind what callers have been told.
        let lacks_shard = |map: &Map| !map.shards.contains_key(&shard) && !map.is_to_be_restored(shard);
        if is_confirmed && home.read_stale(lacks_shard) == Ok(true) {
            return Response::BadRequest(error.to_string());
        }
        self.redirect(None)
    }

    fn redirect(&self, node: Option<NodeId>) -> Response {
        let hint = node.and_then(|node| Some((node, self.host.address(node)?)));
        Response::NotLeader { hint }
    }
}
