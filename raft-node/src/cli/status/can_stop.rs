//! `raft-node status --can-stop`: whether the cluster goes on without one node. No I/O.

use anyhow::{Context as _, Result, anyhow, ensure};
use raft_core::NodeId;
use raft_node::client::protocol::NodeStatus;
use raft_node_api::facts::Facts;
use raft_node_cluster::monitoring::text;

use crate::cli::shards::Answers;

/// A voter that lacks more entries would hold up writes until it has them. Under load it always lacks some.
const BEHIND: u64 = 10_000;

/// Fails unless node `id` is a member.
pub(super) fn check_member(id: NodeId, leader: &NodeStatus) -> Result<()> {
    ensure!(leader.members.contains_key(&id), "node {id} is not a member\n`raft-node member list` shows the members.");
    Ok(())
}

/// Returns why the cluster goes on without the member `id`, or fails with why it may not.
pub(super) fn judge(id: NodeId, leader: &NodeStatus, answers: &Answers) -> Result<String> {
    ensure!(is_settled(leader), "do not stop node {id} yet: a membership change is under way");
    let count = count_without(id, leader, answers).map_err(|why| anyhow!("do not stop node {id}: {why}"))?;
    Ok(format!("node {id} can be stopped: {count}"))
}

/// Of the nodes that believe that they lead, the one with the highest term.
pub(super) fn leader(answers: &Answers) -> Option<&NodeStatus> {
    answers.values().flatten().filter(|status| status.is_leader()).max_by_key(|status| status.term)
}

/// Whether no change of the members is under way.
pub(super) fn is_settled(leader: &NodeStatus) -> bool {
    leader.membership_index <= leader.commit_index
        && leader.members.values().all(|member| member.is_voter() || member.is_learner())
}

/// Says how many voters would serve without node `id`. Fails if those are no quorum, with a line for each that would not.
pub(super) fn count_without(id: NodeId, leader: &NodeStatus, answers: &Answers) -> Result<String> {
    let voters: Vec<_> = leader.members.iter().filter(|(_, member)| member.is_voter()).map(|(id, _)| *id).collect();
    let mut serving = 0;
    let mut reasons = Vec::new();
    for &other in voters.iter().filter(|other| **other != id) {
        match check_voter(other, leader, answers) {
            Ok(()) => serving += 1,
            Err(why) => reasons.push(format!("node {other} {why}")),
        }
    }
    let needed = voters.len() / 2 + 1;
    let count = format!("{serving} of {} voters would serve, and writes need {needed}", voters.len());
    reasons.insert(0, count.clone());
    ensure!(serving >= needed, reasons.join("\n"));
    Ok(count)
}

/// Fails unless a majority can count on this voter now.
pub(super) fn check_voter(id: NodeId, leader: &NodeStatus, answers: &Answers) -> Result<()> {
    let status = answers.get(&id).and_then(|answer| answer.as_ref().ok()).context("does not answer")?;
    // A lack of space that all share gets no worse without one node, and a higher quota takes a restart of each.
    let is_shared = [status, leader].iter().all(|node| Facts::of(node).has_shared_problem);
    ensure!(is_shared || status.not_ready.is_empty(), "is not ready: {}", status.not_ready);
    let is_the_member = leader.members.get(&id).is_some_and(|member| member.identity == status.identity);
    let follows = status.leader == Some(leader.node) && status.term == leader.term;
    ensure!(is_the_member && follows, "does not follow the leader, node {}", leader.node);
    let lag = leader.lags.get(&id).copied().unwrap_or_default();
    ensure!(lag.silent_ms == 0, "is not heard by the leader");
    ensure!(!lag.needs_snapshot && lag.entries <= BEHIND, text::lag(leader, id));
    Ok(())
}

#[cfg(test)]
mod tests {
    use raft_node::client::protocol::{Lag, Member};
    use raft_node_api::facts::names::SHARED_PROBLEM;

    use super::*;

    type Change = fn(&mut [NodeStatus]);

    /// Node 1 leads the voters 1 to 3 and the learner 4. A node whose `role` is emptied does not answer.
    fn verdict(id: u64, change: Change) -> String {
        let member = |id| {
            let role = if id == 4 { "learner" } else { "voter" }.to_owned();
            (NodeId(id), Member { role, address: String::new(), name: String::new(), identity: 0 })
        };
        let mut nodes = [1, 2, 3, 4].map(|id| NodeStatus {
            node: NodeId(id),
            role: "any".into(),
            leader: Some(NodeId(1)),
            members: (1..=4).map(member).collect(),
            ..NodeStatus::default()
        });
        change(&mut nodes);
        let answers = nodes.iter().filter(|it| !it.role.is_empty()).map(|it| (it.node, Ok(it.clone()))).collect();
        let verdict = check_member(NodeId(id), &nodes[0]).and_then(|()| judge(NodeId(id), &nodes[0], &answers));
        verdict.unwrap_or_else(|error| format!("NO {error}"))
    }

    fn lag(nodes: &mut [NodeStatus], lag: Lag) {
        nodes[0].lags.insert(NodeId(3), lag);
    }

    #[test]
    fn a_node_can_stop_only_if_a_majority_of_other_voters_serves() {
        let cases: [(Change, &str); 7] = [
            (|nodes| nodes[2].role.clear(), "does not answer"),
            (|nodes| nodes[2].not_ready = "no space".into(), "is not ready: no space"),
            (|nodes| nodes[2].leader = None, "does not follow"),
            (|nodes| nodes[2].identity = 7, "does not follow"),
            (|nodes| lag(nodes, Lag { silent_ms: 900, ..Lag::default() }), "is not heard"),
            (|nodes| lag(nodes, Lag { needs_snapshot: true, entries: 1, ..Lag::default() }), "is behind by 1 entry"),
            (|nodes| lag(nodes, Lag { entries: BEHIND + 1, ..Lag::default() }), "is behind by 10001 entries"),
        ];
        for (change, why) in cases {
            for needed in [1, 2] {
                let said = verdict(needed, change);
                assert!(said.starts_with("NO") && said.contains(&format!("node 3 {why}")), "{said}");
            }
            for spare in [3, 4] {
                assert!(verdict(spare, change).starts_with(&format!("node {spare} can be stopped")));
            }
        }
        assert_eq!(verdict(1, |_| ()), "node 1 can be stopped: 2 of 3 voters would serve, and writes need 2");
    }

    #[test]
    fn a_lack_of_space_counts_only_if_the_cluster_does_not_share_it() {
        fn fill(nodes: &mut [NodeStatus], own_problem: Option<usize>) {
            for (at, node) in nodes.iter_mut().enumerate() {
                node.not_ready = "no space".into();
                if own_problem != Some(at) {
                    node.metrics.insert(SHARED_PROBLEM.to_owned(), 1);
                }
            }
        }
        assert!(verdict(2, |nodes| fill(nodes, None)).starts_with("node 2 can be stopped"));
        assert!(verdict(2, |nodes| fill(nodes, Some(2))).contains("node 3 is not ready"));
        assert!(verdict(2, |nodes| fill(nodes, Some(0))).contains("0 of 3 voters"));
    }

    #[test]
    fn an_unknown_node_and_a_change_of_members_get_no_yes() {
        assert!(verdict(5, |_| ()).starts_with("NO node 5 is not a member"));
        assert!(verdict(2, |nodes| nodes[0].membership_index = 1).ends_with("under way"));
        let joint: Change = |nodes| nodes[0].members.get_mut(&NodeId(4)).unwrap().role = "incoming".into();
        assert!(verdict(2, joint).ends_with("under way"));
    }
}
