//! How messages name several nodes.

use raft_core::NodeId;

/// `node 2 against node 1, 3`.
pub fn against(groups: &[Vec<NodeId>]) -> String {
    groups.iter().map(|nodes| format!("node {}", list(nodes))).collect::<Vec<_>>().join(" against ")
}

/// `1, 3`.
pub fn list<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
