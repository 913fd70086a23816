//! The status of another node, and the counters in it that steer code.

pub mod shards;

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{GroupId, NodeId};
use raft_node_api::protocol::{FOUNDING_ID, Member, NodeStatus, Request};
use raft_node_client::Forwarder;
use raft_node_client::miss::{Miss, judge};
use tokio::time::Instant;

/// Counters of a node with the key-value store: the number of its keys, once they are counted, and its size.
pub const STORE_KEYS: &str = "store.keys";
pub const STORE_BYTES: &str = "store.size_bytes";
/// A counter of a node whose store has a quota.
pub const STORE_QUOTA: &str = "store.quota_bytes";
/// The highest index at which a peer was found equal. Every node with a monitor has this counter.
pub const DIGEST_INDEX: &str = "digest.index";
/// Followed by the id of a peer with another history. The value is the index at which that was found.
pub const DIFFERS_FROM: &str = "digest.differs_from.";
/// The last request for a checksum of the state that the node has applied, the index of that, and the result.
pub const CHECKSUM_ID: &str = "checksum.id";
pub const CHECKSUM_INDEX: &str = "checksum.index";
pub const CHECKSUM_VALUE: &str = "checksum.value";
/// Stands in place of the value if the application of a `Replica` gives no checksum.
pub const CHECKSUM_MISSING: &str = "checksum.missing";
/// A `Replica` has this counter until it has caught up after its start. So long it passes over requests for a checksum.
pub const CHECKSUM_REPLAYING: &str = "checksum.replaying";
/// 1 at a node whose store keeps history, where a delete alone frees no space.
pub const HAS_HISTORY: &str = "history.on";
/// The version of the application. Only a `Replica` and `Shards` have this counter.
pub const APP_VERSION: &str = "app.version";
/// The version of the application that its state requires. In a home group: the highest that a copy on the node requires.
pub const APP_REQUIRED_VERSION: &str = "app.required_version";
/// 1 if the application uses the agreed time.
pub const APP_USES_TIME: &str = "app.uses_time";
/// 1 once the agreed time is on.
pub const APP_REQUIRES_TIME: &str = "app.requires_time";
/// The clock of a node that uses the agreed time, in nanoseconds since the Unix epoch.
pub const APP_CLOCK: &str = "app.clock_ns";
/// The agreed time that an entry would get at the same moment, once the node has heard the clocks of a majority.
pub const APP_TIME: &str = "app.time_ns";

/// Asks `node` once for its status, in its home group.
pub async fn fetch(forwarder: &Forwarder, node: NodeId, end: Instant) -> Result<NodeStatus, Miss> {
    fetch_group(forwarder, node, GroupId::FIRST, end).await
}

/// Asks `node` once for its status in `group`.
pub async fn fetch_group(
    forwarder: &Forwarder,
    node: NodeId,
    group: GroupId,
    end: Instant,
) -> Result<NodeStatus, Miss> {
    let body = judge(node, forwarder.ask(node, &Request::Status { group }, end).await)?;
    postcard::from_bytes(&body)
        .map_err(|error| Miss::Refused(format!("the status of node {node} cannot be decoded: {error:?}")))
}

/// The founding id that the node is bound to.
pub fn founding_id(status: &NodeStatus) -> Option<u64> {
    status.metrics.get(FOUNDING_ID).copied()
}

/// Whether the node tells how its entries compare with those of its peers.
fn compares_entries(status: &NodeStatus) -> bool {
    status.metrics.contains_key(DIGEST_INDEX)
}

/// The version of the application, if the node says that it is a `Replica`.
pub fn app_version(status: &NodeStatus) -> Option<u32> {
    status.metrics.get(APP_VERSION).map(|version| u32::try_from(*version).unwrap_or(0))
}

/// The version of the application that the node's state requires.
pub fn required_version(status: &NodeStatus) -> u32 {
    status.metrics.get(APP_REQUIRED_VERSION).map_or(0, |version| u32::try_from(*version).unwrap_or(u32::MAX))
}

/// Whether the node can apply entries with the agreed time.
pub fn uses_time(status: &NodeStatus) -> bool {
    status.metrics.get(APP_USES_TIME) == Some(&1)
}

/// Whether the node has applied an entry with the agreed time.
pub fn requires_time(status: &NodeStatus) -> bool {
    status.metrics.get(APP_REQUIRES_TIME) == Some(&1)
}

/// What the node's clock showed, since the Unix epoch. `None` if the node does not use the agreed time.
pub fn clock(status: &NodeStatus) -> Option<Duration> {
    status.metrics.get(APP_CLOCK).copied().map(Duration::from_nanos)
}

/// By how many seconds the agreed time is ahead of the clock of the node with these `counters`. Negative if it is behind.
pub fn agreed_time_offset(counters: &BTreeMap<String, u64>) -> Option<f64> {
    let nanos = i128::from(*counters.get(APP_TIME)?) - i128::from(*counters.get(APP_CLOCK)?);
    Some(nanos as f64 / 1e9)
}

/// Whether the node is one of the program, whose state machine is the key-value store. Beside a `Replica`, only such a node
/// has the counters of the monitor.
pub fn is_store(status: &NodeStatus) -> bool {
    compares_entries(status) && app_version(status).is_none()
}

/// Whether the node understands a request for a checksum of its state.
pub fn computes_checksums(status: &NodeStatus) -> bool {
    compares_entries(status) || app_version(status).is_some()
}

/// Whether the node has a vote by a committed membership, with the data directory that it has now.
pub fn has_vote(status: &NodeStatus) -> bool {
    let own = status.members.get(&status.node).filter(|member| member.identity == status.identity);
    own.is_some_and(Member::is_voter) && status.membership_index <= status.commit_index
}

/// The peers that the node knows to have applied other entries.
pub fn differing_peers(status: &NodeStatus) -> impl Iterator<Item = NodeId> {
    status.metrics.keys().filter_map(|name| name.strip_prefix(DIFFERS_FROM)?.parse().ok().map(NodeId))
}

/// Whether the last request for a checksum that the node has applied is the one with this `id`.
pub fn has_begun_checksum(status: &NodeStatus, id: u32) -> bool {
    status.metrics.get(CHECKSUM_ID) == Some(&id.into())
}

/// The index and the value of the node's last checksum, once that is complete.
pub fn checksum(status: &NodeStatus) -> Option<(u64, u64)> {
    Some((*status.metrics.get(CHECKSUM_INDEX)?, *status.metrics.get(CHECKSUM_VALUE)?))
}
