//! The remedies below the table of `raft-node status`.
//!
//! Each node names its own remedy. But an empty node knows nothing of the cluster, so the other answers correct its advice.

use raft_core::LogIndex;
use raft_node::client::protocol::NodeStatus;
use raft_node_runtime::has_data_to_recover;

use crate::cli::output;
use crate::cli::shards::Answers;

/// A line for each remedy, with the nodes that need it.
pub(super) fn lines(answers: &Answers) -> String {
    let remedies: Vec<_> = answers.values().flatten().filter_map(|own| Some((own.node, of(own, answers)?))).collect();
    output::by_node(remedies.iter().map(|(node, remedy)| (*node, remedy.as_str())))
}

fn of(own: &NodeStatus, answers: &Answers) -> Option<String> {
    if own.cause_and_remedy().1.is_empty() {
        return None;
    }
    let leader = answers.values().flatten().find(|status| status.is_leader());
    let has_survivor = answers.values().flatten().any(|status| has_data_to_recover(LogIndex(status.last_index)));
    let is_empty = own.last_index == 0;
    Some(match leader {
        Some(leader) if is_empty && !leader.members.contains_key(&own.node) => {
            format!("it is empty, and no member; add it with `raft-node member add {} ADDRESS`", own.node)
        }
        None if is_empty && has_survivor => "it is empty (disk not mounted?), and cannot join without a leader; after \
                                             quorum loss, see docs/server/disaster-recovery.md"
            .to_owned(),
        _ => own.not_ready.clone(),
    })
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;

    #[test]
    fn an_empty_node_is_told_only_what_the_other_nodes_allow() {
        let said = |role: &str, last_index| {
            let other = NodeStatus { node: NodeId(1), role: role.into(), last_index, ..NodeStatus::default() };
            let empty =
                NodeStatus { node: NodeId(2), not_ready: "it waits; bootstrap".into(), ..NodeStatus::default() };
            lines(&[(NodeId(1), Ok(other)), (NodeId(2), Ok(empty))].into())
        };
        assert_eq!(said("follower", 0), "node 2: it waits; bootstrap");
        assert!(said("leader", 9).ends_with("`raft-node member add 2 ADDRESS`"));
        assert!(said("follower", 9).ends_with("disaster-recovery.md"));
    }
}
