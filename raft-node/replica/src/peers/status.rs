//! Asks the members of a replica's cluster for their status.

use std::time::Duration;

use raft_core::{GroupId, Membership, NodeId};
use raft_node_api::protocol::NodeStatus;
use raft_node_runtime::cluster::route::{Repeat, Router};
use raft_node_runtime::cluster::status;
use tokio::time::Instant;

use crate::state::shared::Shared;

/// How long a member may take to answer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The status of a member, or why it is not known. Of this node's, only the identity and the counters are filled in.
pub(crate) async fn status_of(
    router: &Router,
    shared: &Shared,
    members: &Membership,
    member: NodeId,
) -> Result<NodeStatus, String> {
    let identity = members.identity(member);
    if member == router.raft.id() {
        return Ok(NodeStatus { node: member, identity, metrics: shared.metrics(), ..NodeStatus::default() });
    }
    let found = status_in(router, router.raft.group(), member).await?;
    if identity != 0 && found.identity != identity {
        return Err("another node answers in its place".to_owned());
    }
    Ok(found)
}

/// The status of another node in any `group`, or why it is not known.
pub(crate) async fn status_in(router: &Router, group: GroupId, node: NodeId) -> Result<NodeStatus, String> {
    let mut attempts = router.begin(Repeat::Harmless);
    attempts.end = attempts.end.min(Instant::now() + TIMEOUT);
    loop {
        match status::fetch_group(&router.forwarder, node, group, attempts.end).await {
            Ok(found) => return Ok(found),
            Err(failure) => attempts.after(failure).await.map_err(|given_up| given_up.failure.to_string())?,
        }
    }
}
