//! The changes by which a node becomes a member, gets its vote, or takes the place of another. No I/O.
//!
//! Whoever adds members follows this one rule, and brings only the way to the leader and the waiting. A node is a learner
//! first. The leader refuses its promotion until it has caught up.

use std::collections::BTreeMap;

use raft_core::NodeId;

use crate::MemberInfo;
use crate::protocol::{Member, MemberChange};

/// The members of a cluster.
pub type Members = BTreeMap<NodeId, Member>;

/// What a node is to become.
#[derive(Clone, Debug, Default)]
pub struct Goal {
    pub id: NodeId,
    /// Tells the node from others that have had its id. Without one, the first node that answers is the member.
    pub identity: Option<u64>,
    /// The node's address and name. Without them, the node must be a member already.
    pub info: Option<MemberInfo>,
    pub votes: bool,
    /// The member that leaves for it. If that has the same id and another identity, it leaves first.
    pub in_place_of: Option<NodeId>,
}

/// Why a goal cannot be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    #[error("node {0} is no member")]
    NoMember(NodeId),
    #[error("node {0} is a member with another data directory")]
    OtherIdentity(NodeId),
    /// To add it as a learner would take its vote.
    #[error("node {0} is a voter already")]
    Votes(NodeId),
}

/// One change on the way to a goal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub change: MemberChange,
    /// The identity of the member that is removed, if a successor is to get its id.
    predecessor: Option<u64>,
}

impl Goal {
    /// The changes that lead from `members` to the goal, in their order. The promotion is among them even if it
    /// [is made](Step::is_made): `members` may not be committed.
    ///
    /// # Errors
    /// See [`Conflict`].
    pub fn steps(&self, members: &Members) -> Result<Vec<Step>, Conflict> {
        let id = self.id;
        let mut member = members.get(&id);
        let mut steps = Vec::new();
        if let Some(other) = member.take_if(|member| member.identity != self.identity.unwrap_or(0)) {
            if self.in_place_of != Some(id) {
                return Err(Conflict::OtherIdentity(id));
            }
            steps.push(Step { predecessor: Some(other.identity), ..removal(id).into() });
        }
        let has_vote = member.is_some_and(|member| !member.is_learner());
        if has_vote && !self.votes {
            return Err(Conflict::Votes(id));
        }
        let mut old = self.in_place_of.filter(|old| *old != id);
        // If the node has its vote, an earlier attempt has removed the old member.
        if let Some(gone) = old.take_if(|old| !members.contains_key(old)).filter(|_| !has_vote) {
            return Err(Conflict::NoMember(gone));
        }
        match (member, self.info.clone()) {
            (None, None) => return Err(Conflict::NoMember(id)),
            (None, Some(info)) => steps.push(addition(id, self.identity, info).into()),
            (Some(member), Some(info)) if member.info() != info => steps.push(update(id, info).into()),
            (Some(_), _) => {}
        }
        if self.votes {
            steps.push(MemberChange { removed: old.into_iter().collect(), ..promotion(id) }.into());
        }
        Ok(steps)
    }

    /// The first of the [`steps`](Self::steps) that is not made yet, by committed `members`.
    ///
    /// # Errors
    /// See [`Conflict`].
    pub fn next_change(&self, members: &Members) -> Result<Option<MemberChange>, Conflict> {
        Ok(self.steps(members)?.into_iter().find(|step| !step.is_made(members)).map(|step| step.change))
    }
}

impl Step {
    /// Whether `members` show the change. A copy whose answer was lost may have made it, or another caller.
    pub fn is_made(&self, members: &Members) -> bool {
        let MemberChange { voters, learners, removed, info, identities, .. } = &self.change;
        let is = |id: &NodeId, test: &dyn Fn(&Member) -> bool| members.get(id).is_some_and(test);
        if !identities.is_empty() {
            // A node that was added may have told its own address since, or have got its vote.
            return identities.iter().all(|(id, identity)| is(id, &|member| member.identity == *identity));
        }
        voters.iter().all(|id| is(id, &Member::is_voter))
            && learners.iter().all(|id| is(id, &Member::is_learner))
            && info.iter().all(|(id, info)| is(id, &|member| member.info() == *info))
            && !removed.iter().any(|id| is(id, &|member| self.predecessor.is_none_or(|old| member.identity == old)))
    }
}

impl From<MemberChange> for Step {
    fn from(change: MemberChange) -> Self {
        Step { change, predecessor: None }
    }
}

/// Adds a node as a learner.
pub fn addition(id: NodeId, identity: Option<u64>, info: MemberInfo) -> MemberChange {
    let identities = identity.map(|identity| (id, identity)).into_iter().collect();
    MemberChange { learners: vec![id], identities, ..update(id, info) }
}

pub fn promotion(id: NodeId) -> MemberChange {
    MemberChange { voters: vec![id], ..MemberChange::default() }
}

pub fn update(id: NodeId, info: MemberInfo) -> MemberChange {
    MemberChange { info: vec![(id, info)], ..MemberChange::default() }
}

pub fn removal(id: NodeId) -> MemberChange {
    MemberChange { removed: vec![id], ..MemberChange::default() }
}

#[cfg(test)]
mod tests {
    use super::Conflict::{NoMember, OtherIdentity, Votes};
    use super::*;

    const OLD: NodeId = NodeId(1);
    const NEW: NodeId = NodeId(4);

    /// Node 1, and node 4 with this role and identity. All are at `a:1`.
    fn with(new: Option<(&str, u64)>) -> Members {
        let member = |(role, identity): (&str, u64)| Member {
            role: role.into(),
            identity,
            address: "a:1".into(),
            name: String::new(),
        };
        [(OLD, member(("voter", 0)))].into_iter().chain(new.map(|new| (NEW, member(new)))).collect()
    }

    #[test]
    fn each_goal_has_its_steps() {
        let at = MemberInfo::at;
        let voter = || Goal { id: NEW, identity: Some(7), info: Some(at("a:1")), votes: true, in_place_of: None };
        let learner = || Goal { votes: false, ..voter() };
        let for_old = |old| Goal { in_place_of: Some(old), ..voter() };
        let (add, promote) = (|| addition(NEW, Some(7), at("a:1")), || promotion(NEW));
        let swap = MemberChange { removed: vec![OLD], ..promote() };
        let moved = Goal { info: Some(at("b:1")), ..voter() };
        for (goal, member, expected) in [
            (voter(), None, Ok(vec![add(), promote()])),
            (voter(), Some(("learner", 7)), Ok(vec![promote()])),
            (voter(), Some(("voter", 7)), Ok(vec![promote()])),
            (voter(), Some(("learner", 9)), Err(OtherIdentity(NEW))),
            (moved, Some(("learner", 7)), Ok(vec![update(NEW, at("b:1")), promote()])),
            (Goal { info: None, ..voter() }, None, Err(NoMember(NEW))),
            (Goal { identity: None, ..voter() }, Some(("learner", 0)), Ok(vec![promote()])),
            (Goal { identity: None, ..voter() }, Some(("learner", 7)), Err(OtherIdentity(NEW))),
            (learner(), None, Ok(vec![add()])),
            (learner(), Some(("learner", 7)), Ok(vec![])),
            (learner(), Some(("voter", 7)), Err(Votes(NEW))),
            (learner(), Some(("incoming", 7)), Err(Votes(NEW))),
            (for_old(OLD), None, Ok(vec![add(), swap.clone()])),
            (for_old(OLD), Some(("voter", 7)), Ok(vec![swap])),
            (for_old(OLD), Some(("voter", 9)), Err(OtherIdentity(NEW))),
            (for_old(NodeId(9)), Some(("learner", 7)), Err(NoMember(NodeId(9)))),
            (for_old(NodeId(9)), Some(("voter", 7)), Ok(vec![promote()])),
            (for_old(NEW), Some(("voter", 9)), Ok(vec![removal(NEW), add(), promote()])),
            (for_old(NEW), None, Ok(vec![add(), promote()])),
            (for_old(NEW), Some(("voter", 7)), Ok(vec![promote()])),
        ] {
            let changes = goal.steps(&with(member)).map(|steps| steps.into_iter().map(|step| step.change).collect());
            assert_eq!(changes, expected, "{goal:?} with {member:?}");
        }
    }

    #[test]
    fn a_step_stays_made_when_another_caller_has_gone_on() {
        let info = Some(MemberInfo::at("b:1"));
        let goal = Goal { id: NEW, identity: Some(7), info, votes: true, in_place_of: Some(NEW) };
        let steps = goal.steps(&with(Some(("voter", 9)))).unwrap();
        for (member, made) in [
            (Some(("learner", 9)), [false, false, false]),
            (None, [true, false, false]),
            (Some(("learner", 7)), [true, true, false]),
            (Some(("incoming", 7)), [true, true, false]),
            (Some(("voter", 7)), [true, true, true]),
        ] {
            assert_eq!(steps.iter().map(|step| step.is_made(&with(member))).collect::<Vec<_>>(), made, "{member:?}");
        }
    }
}
