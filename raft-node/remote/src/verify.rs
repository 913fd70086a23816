//! What a comparison of checksums can find.

use std::collections::BTreeMap;

use raft_core::NodeId;
use raft_node_api::node_list::against;

use crate::error::ReplicaError;

/// Why a call of `verify` has not found all states equal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// The checksums differ.
    #[error("the states differ: {}", against(groups))]
    #[non_exhaustive]
    Differ {
        /// The nodes that agree with each other. The largest group comes last.
        groups: Vec<Vec<NodeId>>,
    },
    /// Some members have no checksum. The others agree.
    #[error("{}", nodes.iter().map(|(node, why)| format!("node {node} is not compared: {why}")).collect::<Vec<_>>().join("; "))]
    #[non_exhaustive]
    NotCompared {
        /// These members, each with the reason.
        nodes: BTreeMap<NodeId, String>,
    },
    /// The members could not be asked.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
}

impl VerifyError {
    /// Makes a [`Differ`](Self::Differ).
    pub fn differ(groups: Vec<Vec<NodeId>>) -> Self {
        VerifyError::Differ { groups }
    }

    /// Makes a [`NotCompared`](Self::NotCompared).
    pub fn not_compared(nodes: BTreeMap<NodeId, String>) -> Self {
        VerifyError::NotCompared { nodes }
    }
}
