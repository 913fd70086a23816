//! Waits for the members' checksums of their states, and compares them. A log entry has asked for these.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_core::NodeId;
use raft_node_api::facts::Facts;
pub use raft_node_api::node_list::{against, list};
use raft_node_api::protocol::NodeStatus;

/// Time between two questions to a node.
const INTERVAL: Duration = Duration::from_millis(100);

/// The index and the checksum of each member, or why it has none.
pub type Checksums = BTreeMap<NodeId, Result<(u64, u64), String>>;

/// Waits until a member that has just started will compute a checksum, but no longer than `wait`. To be called before the
/// request is proposed. What else may be wrong with the member is left to [`await_checksum`].
pub async fn await_replay<F: Future<Output = Result<NodeStatus, String>>>(fetch: impl Fn() -> F, wait: Duration) {
    let begin = Instant::now();
    while fetch().await.is_ok_and(|status| Facts::of(&status).is_replaying) && begin.elapsed() < wait {
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The status of the member with this `identity` once it has the checksum with this `id`, or why it will have none.
///
/// A member that lags has the time `wait`. One that has reached the index gets the time to read its whole state.
pub async fn await_checksum<F: Future<Output = Result<NodeStatus, String>>>(
    fetch: impl Fn() -> F,
    identity: u64,
    id: u32,
    wait: Duration,
) -> Result<NodeStatus, String> {
    let (begin, mut has_begun) = (Instant::now(), false);
    loop {
        let status = fetch().await?;
        let facts = Facts::of(&status);
        let progress = facts.checksum_for(id);
        let is_at_it = progress.is_some();
        if progress.is_some_and(|progress| progress.value.is_some()) {
            return Ok(status);
        }
        let obstacles = [
            (identity != 0 && identity != status.identity, "another node answers in its place"),
            (progress.is_some_and(|progress| progress.is_unsupported), "its application gives no `checksum`"),
            (!is_at_it && has_begun, "it was restarted, cannot read its store, or another `verify` runs"),
            (facts.is_replaying, "it has not caught up since its start"),
            (!is_at_it && begin.elapsed() >= wait, "it lags, has got a snapshot instead, or another `verify` runs"),
        ];
        if let Some((_, why)) = obstacles.into_iter().find(|(is_so, _)| *is_so) {
            return Err(why.to_owned());
        }
        has_begun = is_at_it;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The index and the value of the checksum in a status from [`await_checksum`].
pub fn checksum(status: &NodeStatus) -> Result<(u64, u64), String> {
    let done = Facts::of(status).checksum.and_then(|progress| Some((progress.index.0, progress.value?)));
    done.ok_or_else(|| "it has no checksum".to_owned())
}

/// The members that have a checksum, in groups that agree. The largest comes last.
pub fn groups(checksums: &Checksums) -> Vec<Vec<NodeId>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (node, found) in checksums {
        if let Ok(found) = found {
            groups.entry(found).or_default().push(*node);
        }
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|nodes| (nodes.len(), nodes.first().copied()));
    groups
}
