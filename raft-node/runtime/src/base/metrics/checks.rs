//! What a node has found by comparing itself with its peers, and by reading its own files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use raft_core::{LogIndex, NodeId};

/// What the checks in the background have found so far. See [`Raft::checks`](crate::Raft::checks).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Checks {
    /// Members that are connected and have applied the same entries as this node, as far as this index.
    pub equal: BTreeMap<NodeId, LogIndex>,
    /// Members that have applied other entries, at this index or before. They stay here, also over a restart, until they
    /// are removed or replaced.
    pub differing: BTreeMap<NodeId, LogIndex>,
    /// Members that are connected but cannot be compared: those without a digest, and for a moment those that have got a
    /// snapshot.
    pub uncompared: BTreeSet<NodeId>,
    /// Complete passes of the [scrub](crate::Builder::scrub) since the start.
    pub scrub_passes: u64,
    /// Bytes that it has read since the start.
    pub scrub_bytes: u64,
    /// When its last pass ended.
    pub scrub_finished: Option<SystemTime>,
}
