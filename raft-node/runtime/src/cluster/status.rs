//! Asks another node for its status.

pub mod shards;

use raft_core::{GroupId, NodeId};
use raft_node_api::protocol::{NodeStatus, Request};
use raft_node_client::Forwarder;
use raft_node_client::retry::{Failure, judge};
use tokio::time::Instant;

/// Asks `node` once for its status, in its home group.
pub async fn fetch(forwarder: &Forwarder, node: NodeId, end: Instant) -> Result<NodeStatus, Failure> {
    fetch_group(forwarder, node, GroupId::FIRST, end).await
}

/// Asks `node` once for its status in `group`.
pub async fn fetch_group(
    forwarder: &Forwarder,
    node: NodeId,
    group: GroupId,
    end: Instant,
) -> Result<NodeStatus, Failure> {
    let body = judge(node, forwarder.ask(node, &Request::Status { group }, end).await)?;
    postcard::from_bytes(&body)
        .map_err(|error| Failure::Refused(format!("the status of node {node} cannot be decoded: {error:?}")))
}
