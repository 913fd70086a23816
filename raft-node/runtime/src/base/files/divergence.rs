//! A node whose history differs from that of the others tells them so, and remembers it until a person has chosen.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use raft_core::{LogIndex, NodeId};
use raft_net::Reports;

use super::damage::{read_record, write_record};
use super::marker::Marker;

/// Topic of the reports with which a node says that it has stopped: an index, and the nodes that differ from it there.
const TOPIC: u8 = b's';
/// How often it says so, and the time between.
const ROUNDS: u32 = 20;
const INTERVAL: Duration = Duration::from_millis(100);

/// The node was found to have other committed entries than its cluster. Its directory is refused as long as
/// [`file`](Self::file) exists.
///
/// Unlike [`Damage`](crate::Damage) this must not be repaired from the other nodes without a thought: the directory may
/// hold the only copy of acknowledged writes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} records: {cause}", file.display())]
#[non_exhaustive]
pub struct Divergence {
    /// The record.
    pub file: PathBuf,
    /// What was found.
    pub cause: String,
}

impl Divergence {
    pub(crate) fn record(dir: &Path, cause: &str) {
        write_record(dir, Marker::Diverged, cause);
    }

    /// Checks that no divergence is on record in `dir`, which need not exist.
    ///
    /// # Errors
    /// The record, even if it cannot be read.
    pub fn check(dir: &Path) -> Result<(), Divergence> {
        read_record(dir, Marker::Diverged).map_or(Ok(()), |(file, cause)| Err(Divergence { file, cause }))
    }
}

/// Tells the `others` for a while that this node differs from them. Only they can say so afterwards, and the digests
/// need not have shown it to them: this node may have stopped before the two had an index in common.
pub(crate) async fn announce(reports: &Reports, others: &[NodeId], index: LogIndex) {
    let others: Vec<u64> = others.iter().map(|id| id.0).collect();
    // Numbers can always be encoded.
    let report = postcard::to_vec(&(index.0, others)).unwrap_or_default().into();
    for _ in 0..ROUNDS {
        reports.on_topic(TOPIC).exchange(&report);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The peers that [`announce`] that they differ from the node `own`, each with the index.
pub(crate) fn announced(reports: &Reports, own: NodeId) -> BTreeMap<NodeId, LogIndex> {
    let decode = |(peer, report): (NodeId, Option<Bytes>)| {
        let (index, others): (u64, Vec<u64>) = postcard::from_bytes(&report?).ok()?;
        others.contains(&own.0).then_some((peer, LogIndex(index)))
    };
    reports.on_topic(TOPIC).received().into_iter().filter_map(decode).collect()
}
