//! Whether a cluster may be bootstrapped, by what its nodes have answered. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::NodeId;

pub(super) type Nodes = BTreeSet<NodeId>;

/// What is known of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NodeState {
    /// It has not answered, for this reason. It may be the only node that still has the data of a cluster.
    Silent(String),
    /// It has an entry or a leader.
    HasCluster,
    /// It has no data, and would bootstrap with these initial members; with none if it can only be added.
    Waits(Nodes),
}

/// Why no node is asked to bootstrap.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    HasCluster(NodeId),
    /// These nodes must answer first.
    Silent(Nodes),
    /// No node that has answered is among its own initial members.
    NoInitialMember,
    /// The first node has the second among its initial members, or both have some, and their lists differ.
    ListsDiffer(NodeId, NodeId),
    /// The nodes that are left are no majority of the initial members.
    NoQuorum,
}

/// The nodes that are to be asked to bootstrap. The operator has vouched for those in `without`: they need not answer.
pub(super) fn plan(found: &BTreeMap<NodeId, NodeState>, without: &Nodes) -> Result<Nodes, Refusal> {
    if let Some((id, _)) = found.iter().find(|(_, found)| **found == NodeState::HasCluster) {
        return Err(Refusal::HasCluster(*id));
    }
    let mut lists = BTreeMap::new();
    let mut silent = Nodes::new();
    for (&id, found) in found.iter().filter(|(id, _)| !without.contains(id)) {
        match found {
            NodeState::Waits(list) => drop(lists.insert(id, list)),
            _ => drop(silent.insert(id)),
        }
    }
    let Some((&first, &initial)) = lists.iter().find(|(_, list)| !list.is_empty()) else {
        return Err(if silent.is_empty() { Refusal::NoInitialMember } else { Refusal::Silent(silent) });
    };
    let differs = |id: &NodeId, list: &Nodes| list != initial && (initial.contains(id) || !list.is_empty());
    if let Some((&other, _)) = lists.iter().find(|(id, list)| differs(id, list)) {
        return Err(Refusal::ListsDiffer(first, other));
    }
    let (asked, missing): (Nodes, Nodes) = initial.difference(without).partition(|id| lists.contains_key(id));
    if !missing.is_empty() {
        return Err(Refusal::Silent(missing));
    }
    if 2 * asked.len() <= initial.len() {
        return Err(Refusal::NoQuorum);
    }
    Ok(asked)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> Nodes {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_cluster_is_bootstrapped_only_if_all_initial_members_wait_and_agree() {
        let waits = |ids: &[u64]| NodeState::Waits(nodes(ids));
        let all = || waits(&[1, 2, 3]);
        let silent = || NodeState::Silent(String::new());
        let has_cluster = |id| Err(Refusal::HasCluster(NodeId(id)));
        let differs = |id| Err(Refusal::ListsDiffer(NodeId(1), NodeId(id)));
        // The nodes from 1 on, those to go without, and the outcome.
        let cases: [(&str, Vec<NodeState>, &[u64], _); 14] = [
            ("all wait", vec![all(), all(), all()], &[], Ok(nodes(&[1, 2, 3]))),
            ("a lone node", vec![waits(&[1])], &[], Ok(nodes(&[1]))),
            ("one has data", vec![all(), all(), NodeState::HasCluster], &[], has_cluster(3)),
            ("no flag passes over data", vec![all(), all(), NodeState::HasCluster], &[3], has_cluster(3)),
            ("a later member has data", vec![all(), all(), all(), NodeState::HasCluster], &[], has_cluster(4)),
            ("one is down", vec![all(), silent(), all()], &[], Err(Refusal::Silent(nodes(&[2])))),
            ("all are down", vec![silent(), silent()], &[], Err(Refusal::Silent(nodes(&[1, 2])))),
            ("without the one that is down", vec![all(), silent(), all()], &[2], Ok(nodes(&[1, 3]))),
            ("without a majority", vec![all(), silent(), silent()], &[2, 3], Err(Refusal::NoQuorum)),
            ("nodes to be added later", vec![all(), all(), all(), waits(&[]), silent()], &[], Ok(nodes(&[1, 2, 3]))),
            ("each lists only itself", vec![waits(&[1]), waits(&[2])], &[], differs(2)),
            ("one lists another", vec![all(), all(), waits(&[1, 2, 3, 4])], &[], differs(3)),
            ("one runs with --join", vec![all(), waits(&[]), all()], &[], differs(2)),
            ("all run with --join", vec![waits(&[]), waits(&[])], &[], Err(Refusal::NoInitialMember)),
        ];
        for (case, found, without, expected) in cases {
            let found = (1..).map(NodeId).zip(found).collect();
            assert_eq!(plan(&found, &nodes(without)), expected, "{case}");
        }
    }
}
