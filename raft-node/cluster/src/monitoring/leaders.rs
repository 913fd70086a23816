//! Tells nodes that are separate clusters from those that are one. No I/O.

use std::collections::BTreeMap;

use raft_core::NodeId;
use raft_node_api::facts::Facts;
use raft_node_api::protocol::{Member, NodeStatus};
use raft_node_client::Error;

type StatusResults = BTreeMap<NodeId, Result<NodeStatus, Error>>;

/// Two nodes that cannot belong to one cluster, if there are any.
pub fn split_brain(answers: &StatusResults) -> Option<[NodeId; 2]> {
    separate_leaders(answers).or_else(|| separate_foundings(answers))
}

/// Two nodes with different founding ids. Neither need have a leader.
fn separate_foundings(answers: &StatusResults) -> Option<[NodeId; 2]> {
    let mut bound = answers.values().flatten().filter_map(|it| Some((it.node, Facts::of(it).founding_id?)));
    let (first, id) = bound.next()?;
    bound.find(|(_, other)| *other != id).map(|(other, _)| [first, other])
}

/// Two leaders that cannot belong to one cluster, although they may have no founding ids.
///
/// A leader that has been deposed and does not know yet has an older term than its successor, has members in common
/// with it, and is not followed by a majority.
fn separate_leaders(answers: &StatusResults) -> Option<[NodeId; 2]> {
    let leaders: Vec<_> = answers.values().flatten().filter(|status| status.is_leader()).collect();
    let has_majority = |leader: &NodeStatus| {
        let voters: Vec<_> = leader.members.iter().filter(|(_, member)| !member.is_learner()).collect();
        let follows = |id: &NodeId, member: &Member| {
            let is_led = |it: &NodeStatus| {
                (it.term, it.leader, it.identity) == (leader.term, Some(leader.node), member.identity)
            };
            matches!(answers.get(id), Some(Ok(status)) if is_led(status))
        };
        voters.iter().filter(|(id, member)| follows(id, member)).count() > voters.len() / 2
    };
    let are_separate = |one: &NodeStatus, other: &NodeStatus| {
        let is_shared =
            |(id, member): (&NodeId, &Member)| other.members.get(id).is_some_and(|it| it.identity == member.identity);
        one.term == other.term || !one.members.iter().any(is_shared) || has_majority(one) && has_majority(other)
    };
    let mut pairs =
        leaders.iter().enumerate().flat_map(|(at, one)| leaders[at + 1..].iter().map(move |other| (one, other)));
    pairs.find(|(one, other)| are_separate(one, other)).map(|(one, other)| [one.node, other.node])
}

#[cfg(test)]
mod tests {
    use raft_node_api::facts::names::FOUNDING_ID;

    use super::*;

    #[test]
    fn nodes_with_different_founding_ids_are_separate_clusters_also_without_leaders() {
        let of = |ids: [Option<u64>; 3]| {
            let status = |(node, id): (NodeId, Option<u64>)| {
                let metrics = id.map(|id| (FOUNDING_ID.to_owned(), id)).into_iter().collect();
                (node, Ok(NodeStatus { node, metrics, ..NodeStatus::default() }))
            };
            split_brain(&(1..).map(NodeId).zip(ids).map(status).collect())
        };
        assert_eq!(of([Some(7), None, Some(7)]), None, "a node waits to be added");
        assert_eq!(of([Some(7), Some(7), Some(8)]), Some([NodeId(1), NodeId(3)]));
    }

    #[test]
    fn separate_clusters_are_told_from_a_leader_that_does_not_know_its_successor_yet() {
        // Id, term, leader, and the voters with their identities.
        type Node<'a> = (u64, u64, u64, &'a [(u64, u64)]);
        let are_separate = |nodes: &[Node<'_>]| {
            let status = |&(id, term, leader, voters): &Node<'_>| {
                let member =
                    |identity| Member { role: "voter".into(), address: String::new(), name: String::new(), identity };
                let members: BTreeMap<_, _> =
                    voters.iter().map(|&(id, identity)| (NodeId(id), member(identity))).collect();
                let (node, role) = (NodeId(id), if id == leader { "leader" } else { "follower" }.to_owned());
                let (leader, identity) = (Some(NodeId(leader)), members[&node].identity);
                (node, Ok(NodeStatus { node, role, term, leader, identity, members, ..NodeStatus::default() }))
            };
            separate_leaders(&nodes.iter().map(status).collect()).is_some()
        };
        let all = &[(1, 0), (2, 0), (3, 0)];
        assert!(!are_separate(&[(1, 2, 1, all), (2, 2, 1, all)]), "a node is down");
        assert!(!are_separate(&[(1, 2, 1, all), (2, 3, 2, all), (3, 3, 2, all)]), "a leader of an older term");
        assert!(!are_separate(&[(1, 2, 1, all), (2, 3, 2, &all[1..]), (3, 3, 2, &all[1..])]), "that was removed");
        assert!(are_separate(&[(1, 2, 1, &[(1, 7)]), (2, 5, 2, &[(2, 8)])]), "each was restored");
        assert!(are_separate(&[(1, 9, 1, &[(1, 7)]), (2, 3, 2, all)]), "one was restored");
        assert!(are_separate(&[(1, 1, 1, &all[..1]), (2, 3, 2, all), (3, 3, 2, all)]), "one began anew, alone");
    }
}
