//! The next step of a repair, by the node's record and the status of the leader. No I/O.

use raft_core::NodeId;
use raft_node_api::facts::Facts;
use raft_node_api::joining::{Conflict, Goal};
use raft_node_api::protocol::{MemberChange, NodeStatus};

use super::record::{Former, RepairRecord};

/// Why a repair does not go on.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RepairObstacle {
    /// It may pass.
    Passing(String),
    /// Another node is being repaired, which may take long.
    Queued(String),
    /// It takes a person.
    Final(String),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Leave {
    /// Ask for the removal.
    Ask(Former),
    /// The removal is committed, so a majority has all that was acknowledged without this node.
    Done(Former),
}

/// Whether this is the status of a leader whose membership is committed, and no older than the one at index `seen`.
///
/// Nodes name different indexes for one membership, if some have it from a snapshot. So the commit index is compared.
pub(super) fn is_settled(status: &NodeStatus, seen: u64) -> bool {
    let is_joint = status.members.values().any(|member| !member.is_voter() && !member.is_learner());
    status.is_leader() && !is_joint && seen.max(status.membership_index) <= status.commit_index
}

/// How a node gets out of the membership of a [settled](is_settled) `leader`. It has stopped, unless it `runs`.
pub(super) fn leave(record: &RepairRecord, leader: &NodeStatus, runs: bool) -> Result<Leave, RepairObstacle> {
    let id = record.id;
    let Some(member) = leader.members.get(&id) else {
        let removed = || RepairObstacle::Final("it was removed from the cluster".to_owned());
        return record.former().cloned().map(Leave::Done).ok_or_else(removed);
    };
    if Some(member.identity) != record.identity {
        return Err(RepairObstacle::Final(format!("the cluster knows node {id} with another data directory")));
    }
    if Facts::of(leader).diverged_peers.contains(&id) {
        return Err(RepairObstacle::Final("the logs have diverged, and an operator has to choose".to_owned()));
    }
    let is_heard = |id: NodeId| id == leader.node || leader.lags.get(&id).is_some_and(|lag| lag.silent_ms == 0);
    if !runs && is_heard(id) {
        return Err(RepairObstacle::Passing(format!("the leader still hears from a node {id}")));
    }
    let voters = || leader.members.iter().filter(|(_, member)| member.is_voter()).map(|(id, _)| *id);
    if voters().filter(|voter| *voter != id && is_heard(*voter)).count() <= voters().count() / 2 {
        return Err(RepairObstacle::Passing("the other nodes that answer are no majority".to_owned()));
    }
    // A node that is damaged again before it has its vote back is still to get it.
    let votes = member.is_voter() || record.former().is_some_and(|former| former.votes);
    Ok(Leave::Ask(Former { info: member.info(), votes }))
}

/// The change that brings a rebuilt node closer to what it was; `None` if it is there.
pub(super) fn join(
    (id, identity): (NodeId, u64),
    former: &Former,
    leader: &NodeStatus,
    was_added: bool,
) -> Result<Option<MemberChange>, RepairObstacle> {
    // A member keeps its address: the node tells its own.
    let is_new = !was_added && !leader.members.contains_key(&id);
    let info = is_new.then(|| former.info.clone());
    let goal = Goal { id, identity: Some(identity), info, votes: former.votes, in_place_of: None };
    match goal.next_change(&leader.members) {
        // With the identity, no change can concern another node that has got this id.
        Ok(change) => Ok(change.map(|change| MemberChange { identities: vec![(id, identity)], ..change })),
        Err(Conflict::Votes(_)) => Ok(None),
        Err(Conflict::NoMember(_)) => Err(RepairObstacle::Final("it was removed from the cluster".to_owned())),
        Err(conflict @ Conflict::OtherIdentity(_)) => Err(RepairObstacle::Final(conflict.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use raft_node_api::MemberInfo;
    use raft_node_api::protocol::{Lag, Member};

    use super::super::record::Phase;
    use super::*;

    const OWN: NodeId = NodeId(3);

    /// Node 1, whose members have the identity 7.
    fn leader(roles: &[&str], silent: &[u64]) -> NodeStatus {
        let member =
            |role: &&str| Member { role: (*role).into(), address: "a:1".into(), name: "n".into(), identity: 7 };
        let lag = |id: u64| (NodeId(id), Lag { silent_ms: u64::from(silent.contains(&id)), ..Lag::default() });
        NodeStatus {
            node: NodeId(1),
            role: "leader".into(),
            members: (1..).map(NodeId).zip(roles.iter().map(member)).collect(),
            lags: (2..=roles.len() as u64).map(lag).collect(),
            membership_index: 5,
            commit_index: 5,
            ..NodeStatus::default()
        }
    }

    fn former(votes: bool) -> Former {
        Former { info: MemberInfo { address: "a:1".into(), name: "n".into() }, votes }
    }

    fn record(phase: Phase) -> RepairRecord {
        RepairRecord { id: OWN, identity: Some(7), phase, ..RepairRecord::default() }
    }

    #[test]
    fn only_a_committed_membership_of_a_recent_leader_counts() {
        let status = leader(&["voter"; 2], &[]);
        assert!(is_settled(&status, 5) && !is_settled(&status, 6));
        assert!(is_settled(&NodeStatus { commit_index: 6, ..status.clone() }, 6));
        assert!(!is_settled(&NodeStatus { commit_index: 4, ..status.clone() }, 0));
        assert!(!is_settled(&NodeStatus { role: "follower".into(), ..status }, 0));
        assert!(!is_settled(&leader(&["voter", "voter", "outgoing"], &[]), 0));
    }

    #[test]
    fn a_node_leaves_only_its_own_place_and_only_a_healthy_majority() {
        let (sound, three) = (record(Phase::Sound), ["voter"; 3]);
        assert_eq!(leave(&sound, &leader(&three, &[3]), false), Ok(Leave::Ask(former(true))));
        assert_eq!(leave(&sound, &leader(&three, &[]), true), Ok(Leave::Ask(former(true))));
        for (status, runs) in
            [(leader(&three, &[]), false), (leader(&three, &[2]), true), (leader(&["voter"; 4], &[3, 4]), false)]
        {
            assert!(matches!(leave(&sound, &status, runs), Err(RepairObstacle::Passing(_))), "{status:?}");
        }
        let differs = NodeStatus { metrics: [("digest.differs_from.3".into(), 9)].into(), ..leader(&three, &[3]) };
        assert!(matches!(leave(&sound, &differs, false), Err(RepairObstacle::Final(why)) if why.contains("diverged")));
        let copy = RepairRecord { identity: Some(0), ..sound };
        assert!(matches!(leave(&copy, &leader(&three, &[3]), false), Err(RepairObstacle::Final(_))));
    }

    #[test]
    fn a_node_that_a_person_has_removed_stays_out() {
        let two = leader(&["voter"; 2], &[]);
        assert!(matches!(leave(&record(Phase::Sound), &two, false), Err(RepairObstacle::Final(_))));
        assert_eq!(leave(&record(Phase::Leaving(former(true))), &two, false), Ok(Leave::Done(former(true))));
        assert!(matches!(join((OWN, 7), &former(true), &two, true), Err(RepairObstacle::Final(_))));
    }

    #[test]
    fn a_node_gets_its_role_back_and_is_a_learner_first() {
        let (two, learns) = (leader(&["voter"; 2], &[]), leader(&["voter", "voter", "learner"], &[3]));
        let step = |votes, leader| join((OWN, 7), &former(votes), leader, false).unwrap();
        assert!(step(true, &two).is_some_and(|change| change.learners == [OWN] && change.voters.is_empty()));
        assert!(step(true, &learns).is_some_and(|change| change.voters == [OWN] && !change.forced));
        assert_eq!(step(false, &learns), None);
        assert!(join((OWN, 9), &former(true), &learns, false).is_err());
        assert_eq!(leave(&record(Phase::Sound), &learns, false), Ok(Leave::Ask(former(false))));
        assert_eq!(leave(&record(Phase::Joining(Some(former(true)))), &learns, false), Ok(Leave::Ask(former(true))));
    }
}
