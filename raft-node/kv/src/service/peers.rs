//! Exchanges [reports](Report) with the other members. They tell how much space each has.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::protocol;

use super::leader::Leader;
use super::space::{FreeSpace, Report};

const TOPIC: u8 = b'h';
const INTERVAL: Duration = Duration::from_millis(200);

/// The room on the disks of the cluster, as this node knows it.
pub trait Room: Send + Sync {
    /// Counts a command that is about to be proposed here, or returns the response that it gets instead.
    fn admit(&self, command: &[u8]) -> Result<(), protocol::Response>;
    /// Whether no majority has room for puts.
    fn is_full(&self) -> bool;
    /// Measures this node's disk, which may block.
    fn measure(&self) -> std::io::Result<FreeSpace>;
}

fn decode(report: Option<&Bytes>) -> Option<Report> {
    postcard::take_from_bytes(report?).ok().map(|(report, _)| report)
}

/// Returns when the node has stopped.
pub(super) async fn run(leader: &Leader, room: &Arc<dyn Room>) {
    let reports = leader.raft.reports().map(|reports| reports.on_topic(TOPIC));
    while let Ok(status) = leader.raft.status().await {
        let (before, measuring) = (leader.store.last_progress(), room.clone());
        // If the directory is gone, the node is about to notice.
        if let Ok(Ok(disk)) = tokio::task::spawn_blocking(move || measuring.measure()).await {
            // Numbers can always be encoded.
            let own = postcard::to_stdvec(&Report { applied: before.index, disk }).unwrap_or_default().into();
            let connected = reports.as_ref().map(|reports| reports.exchange(&own)).unwrap_or_default();
            let report_of = |id: &NodeId| decode(connected.get(id)?.as_ref());
            let voters = status.membership.voters();
            let others: Vec<_> = voters.iter().filter_map(report_of).collect();
            let present = voters.iter().filter(|id| **id == status.id || connected.contains_key(id)).count();
            let expendable = present.saturating_sub(voters.len() / 2 + 1);
            let is_short = room.is_full() || leader.store.is_short_of_space();
            leader.space.update(before, disk, &others, expendable, is_short);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
