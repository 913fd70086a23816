//! Requests to change the membership: what can be asked for, why it is refused, and which configuration follows.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::types::{LogIndex, Membership, NodeId};

/// A requested change of the [`Membership`]. It may add, promote, demote and remove any number of members at once.
///
/// If the voters change, that takes two entries in the log, a joint configuration and then the new one (paper, section
/// 6; thesis, section 4.3). Otherwise one entry is enough.
///
/// ```
/// use raft_core::{MembershipChange, NodeId};
/// // A dead server is replaced by one that has joined as a learner before, and the next learner joins.
/// let replaced = MembershipChange::new().remove(NodeId(3)).voter(NodeId(4));
/// let change = replaced.learner(NodeId(5)).identity(NodeId(5), 0x5eed).info(NodeId(5), "10.0.0.5:7000");
/// # assert_eq!(change.voters, [NodeId(4)]);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MembershipChange {
    /// Members that get a vote: learners, or servers that do not belong to the cluster yet.
    pub voters: Vec<NodeId>,
    /// Members that get the log but have no vote: servers that do not belong to the cluster yet, or voters.
    pub learners: Vec<NodeId>,
    /// Members to be removed.
    pub removed: Vec<NodeId>,
    /// New information about members, such as an address: see [`Membership`]. Empty bytes remove it.
    pub info: Vec<(NodeId, Bytes)>,
    /// Identities of the servers that join. They tell a server from others that have had the same id: see
    /// [`Membership`].
    ///
    /// The identity of a member never changes. A server that joins must be listed here, even if it is a founder with
    /// identity 0, or in `info`. An id alone is refused ([`ChangeError::NotIntroduced`]), because there may be no such
    /// server.
    pub identities: Vec<(NodeId, u64)>,
    /// Makes the change even if new voters lack part of the log or have not answered lately, or if no majority of the
    /// future voters has answered lately. For emergencies.
    ///
    /// A change needs a majority of the old voters and one of the new, so a bad one could not be undone. Therefore two
    /// things are refused even if forced:
    ///
    /// - to add a server that was not introduced ([`ChangeError::NotIntroduced`]);
    /// - to add voters that have never answered this leader, if there is no majority without them
    ///   ([`ChangeError::NoWayBack`]).
    ///
    /// Whether a server that votes already, or has answered once, will ever be back cannot be known. If a forced change
    /// makes the majority depend on such a server, the cluster stands still until that server is back.
    pub forced: bool,
}

impl MembershipChange {
    /// An empty change.
    pub fn new() -> Self {
        MembershipChange::default()
    }

    /// Adds a voter, which must be introduced ([`identity`](Self::identity), [`info`](Self::info)), or promotes a learner.
    #[must_use]
    pub fn voter(mut self, id: NodeId) -> Self {
        self.voters.push(id);
        self
    }

    /// Adds a learner, which must be introduced ([`identity`](Self::identity), [`info`](Self::info)), or takes the vote from a voter.
    #[must_use]
    pub fn learner(mut self, id: NodeId) -> Self {
        self.learners.push(id);
        self
    }

    /// Removes a member.
    #[must_use]
    pub fn remove(mut self, id: NodeId) -> Self {
        self.removed.push(id);
        self
    }

    /// Replaces the information about a member.
    #[must_use]
    pub fn info(mut self, id: NodeId, info: impl Into<Bytes>) -> Self {
        self.info.push((id, info.into()));
        self
    }

    /// Sets the identity of a server that joins.
    #[must_use]
    pub fn identity(mut self, id: NodeId, identity: u64) -> Self {
        self.identities.push((id, identity));
        self
    }

    /// See [`MembershipChange::forced`].
    #[must_use]
    pub fn forced(mut self) -> Self {
        self.forced = true;
        self
    }
}

/// Why a change of the membership was refused. Nothing was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// This server is not the leader. Go to `hint`, or try the others.
    #[error("not the leader")]
    NotLeader {
        /// The leader of the current term, if it is known.
        hint: Option<NodeId>,
    },
    /// This leader has not committed an entry of its term yet, so it does not know whether an earlier change is under way (Ongaro, 2015). Try
    /// again after a while.
    #[error("the leader is too new to change the membership; retry later")]
    TooEarly,
    /// Another change is under way: its entry is not committed, or the cluster is joint, or it has taken the vote from
    /// the leader, which has yet to hand over. Wait until it is complete.
    #[error("another change of the membership is under way, at index {index}")]
    InProgress {
        /// Index of that change's newest entry.
        index: LogIndex,
    },
    /// Leadership is being handed over. Wait for the next leader, or until that has failed.
    #[error("leadership is being transferred to node {to}; retry later")]
    Transferring {
        /// The node that is to lead next.
        to: NodeId,
    },
    /// A new voter has not answered within an election timeout, or since its link was reset. So the cluster might have
    /// to wait for it. Bring it in as a learner first, or force the change.
    #[error("node {0} cannot vote yet: it has not answered recently")]
    Silent(NodeId),
    /// A new voter lacks too much of the log, so the cluster might have to wait for it. Let it catch up as a learner,
    /// or force the change.
    #[error("node {id} cannot vote yet: it is {lag} entries behind, and {limit} are allowed")]
    NotCaughtUp {
        /// The new voter.
        id: NodeId,
        /// How many committed entries it lacks, as far as the leader knows.
        lag: u64,
        /// How many it may lack: [`Config::max_promotion_lag`](crate::Config::max_promotion_lag).
        limit: u64,
    },
    /// A new voter needs entries that are no longer in the leader's log, so the cluster might have to wait until it has
    /// a snapshot. Let it catch up as a learner, or force the change.
    #[error("node {0} cannot vote yet: it needs a snapshot first")]
    NeedsSnapshot(NodeId),
    /// A new voter lacks committed entries, and has not finished a short round of catch-up lately, so the cluster might
    /// have to wait for it. Let it catch up as a learner, or force the change.
    ///
    /// A round brings it all that was committed when the round began, and is short if it takes less than three election
    /// timeouts.
    #[error("node {0} cannot vote yet: it is still catching up with the log")]
    CatchingUp(NodeId),
    /// A new voter lacks few entries, but large ones, so the cluster might have to wait for it. Let it catch up as a
    /// learner, or force the change.
    #[error("node {id} cannot vote yet: it is up to {bytes} bytes behind, and {limit} are allowed")]
    LacksBytes {
        /// The new voter.
        id: NodeId,
        /// The committed bytes beyond its last [round of catch-up](Self::CatchingUp).
        bytes: usize,
        /// How many it may lack: twice the bytes of that round, and [one append](crate::Config::max_append_bytes).
        limit: usize,
    },
    /// No majority of the voters after the change has been heard within an election timeout. Bring them back, or force
    /// the change.
    #[error("no quorum: only {heard} of the {voters} remaining voters have answered recently")]
    QuorumAtRisk {
        /// How many of these voters have been heard, the leader included.
        heard: usize,
        /// How many voters there would be.
        voters: usize,
    },
    /// Refused even if forced: there would be no majority without new voters that have never answered this leader.
    ///
    /// If those servers do not exist, the cluster could never commit anything again, not even their removal. Bring them
    /// in as learners first.
    #[error(
        "no quorum: only {known} of the {voters} future voters are known to exist; add the others as learners first"
    )]
    NoWayBack {
        /// How many of the voters have a vote already or have answered this leader, the leader included.
        known: usize,
        /// How many voters there would be.
        voters: usize,
    },
    /// A new member is named by its id alone. Add it with its [identity](MembershipChange::identity) or
    /// [information](MembershipChange::info), as a learner; then it can be given its vote.
    #[error("node {0} is not a member: add it first")]
    NotIntroduced(NodeId),
    /// The log has reached [`LogIndex::MAX`]. Only a snapshot from a broken peer takes it that far.
    #[error("the log has no index left")]
    NoIndexLeft,
    /// No voter would be left.
    #[error("no voter would be left")]
    NoVoters,
    /// A node that is to be removed is not a member, or an identity or information is given for a node that would not
    /// be one.
    #[error("node {0} is not a member")]
    Unknown(NodeId),
    /// The node is a member with another identity. If the member has lost its disk, remove it first, then add it again.
    #[error("node {0} is a member with another identity; remove it first")]
    OtherIdentity(NodeId),
    /// The node has founded a group with the same id, or has joined one that other nodes founded. The two logs have
    /// nothing in common, even where terms and indices agree. The core cannot tell: the node that runs it does.
    #[error(
        "node {0} was not started to join this group: it has bootstrapped a separate one with the same id, and takes \
         no entries from here"
    )]
    FoundedApart(NodeId),
    /// A node is named more than once, has more than one identity or information in the change, or has no valid id.
    #[error("node {0} is named twice, or is none")]
    Contradiction(NodeId),
    /// There would be too many members.
    #[error("{members} members are more than the limit of {limit}")]
    TooMany {
        /// How many members there would be.
        members: usize,
        /// How many there may be: [`Config::max_members`](crate::Config::max_members).
        limit: usize,
    },
    /// The membership is too large for an entry or for a [snapshot](crate::Membership::MAX_BYTES), because of the
    /// information about its members.
    #[error("a membership of {size} bytes is over the limit of {limit}")]
    TooLarge {
        /// Its size, in bytes.
        size: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The membership is already as requested.
    #[error("the membership is like that already")]
    NothingChanges,
}

impl Membership {
    /// The configuration that follows from a change. It is joint if the voters change.
    ///
    /// # Errors
    /// The change contradicts itself or this membership. What depends on the leader's settings, or on what it knows of
    /// its followers, is checked by [`Raft::change_membership`](crate::Raft::change_membership).
    pub fn changed(&self, change: &MembershipChange) -> Result<Membership, ChangeError> {
        let mut named: Vec<NodeId> =
            [&change.voters, &change.learners, &change.removed].into_iter().flatten().copied().collect();
        named.sort_unstable();
        let twice = first_repeated(named.iter().copied())
            .or_else(|| first_repeated(change.identities.iter().map(|(id, _)| *id)))
            .or_else(|| first_repeated(change.info.iter().map(|(id, _)| *id)));
        if let Some(id) = twice.or_else(|| named.first().copied().filter(|id| id.0 == 0)) {
            return Err(ChangeError::Contradiction(id));
        }
        if let Some(id) = change.removed.iter().find(|id| !self.contains(**id)) {
            return Err(ChangeError::Unknown(*id));
        }
        let described = || change.info.iter().map(|(id, _)| *id).chain(change.identities.iter().map(|(id, _)| *id));
        let introduced: BTreeSet<NodeId> = described().collect();
        let mut stay_or_join = change.voters.iter().chain(&change.learners);
        if let Some(id) = stay_or_join.find(|id| !self.contains(**id) && !introduced.contains(id)) {
            return Err(ChangeError::NotIntroduced(*id));
        }
        // Members that the change does not name keep their part.
        let stay = |ids: &[NodeId], more: &[NodeId]| {
            let kept = ids.iter().filter(|id| named.binary_search(id).is_err());
            kept.chain(more).copied().collect::<Vec<_>>()
        };
        let voters = stay(self.voters(), &change.voters);
        let learners = stay(self.learners(), &change.learners);
        if voters.is_empty() {
            return Err(ChangeError::NoVoters);
        }
        let mut next = self.with_lists(voters, learners);
        let stays = |id: &NodeId| [next.voters(), next.learners()].iter().any(|ids| ids.binary_search(id).is_ok());
        if let Some(id) = described().find(|id| !stays(id)) {
            return Err(ChangeError::Unknown(id));
        }
        let other = |id: NodeId, identity| self.contains(id) && self.identity(id) != identity;
        if let Some((id, _)) = change.identities.iter().find(|(id, identity)| other(*id, *identity)) {
            return Err(ChangeError::OtherIdentity(*id));
        }
        for (id, identity) in &change.identities {
            next = next.with_identity(*id, *identity);
        }
        for (id, info) in &change.info {
            next = next.with_info(*id, info.clone());
        }
        if next == *self { Err(ChangeError::NothingChanges) } else { Ok(next) }
    }
}

fn first_repeated(mut ids: impl Iterator<Item = NodeId>) -> Option<NodeId> {
    let mut seen = BTreeSet::new();
    ids.find(|id| !seen.insert(*id))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn n(id: u64) -> NodeId {
        NodeId(id)
    }

    fn three() -> Membership {
        Membership::of_voters([1, 2, 3].map(NodeId)).with_info(n(3), Bytes::from_static(b"three"))
    }

    fn ids(ids: &[NodeId]) -> Vec<u64> {
        ids.iter().map(|id| id.0).collect()
    }

    /// The limit on members is checked afterwards. Nothing is timed: a search for each id among all only shows as a very
    /// slow test.
    #[test]
    fn a_change_may_name_very_many_nodes() {
        let many = (10..200_010).map(n);
        let (learners, identities) = (many.clone().collect(), many.map(|id| (id, 7)).collect());
        let next = three().changed(&MembershipChange { learners, identities, ..MembershipChange::default() }).unwrap();
        assert_eq!((next.size(), next.identity(n(200_009))), (200_003, 7));
    }

    #[test]
    fn learners_and_information_come_and_go_without_a_joint_phase() {
        let with = three().changed(&MembershipChange::new().learner(n(4)).info(n(4), "four")).unwrap();
        assert!(!with.is_joint());
        assert_eq!((ids(with.voters()), ids(with.learners())), (vec![1, 2, 3], vec![4]));
        assert_eq!(with.info(n(4)), "four");
        let without = with.changed(&MembershipChange::new().remove(n(4))).unwrap();
        assert_eq!(without, three(), "what was known of it is gone, too");
        let renamed = three().changed(&MembershipChange::new().info(n(3), "")).unwrap();
        assert_eq!(renamed, Membership::of_voters([1, 2, 3].map(NodeId)));
    }

    #[test]
    fn an_identity_or_information_introduces_a_server() {
        let change = MembershipChange::new;
        let founder = three().changed(&change().learner(n(4)).identity(n(4), 0)).unwrap();
        assert_eq!((ids(founder.learners()), founder.identity(n(4))), (vec![4], 0));
        assert_eq!(ids(three().changed(&change().voter(n(4)).info(n(4), "four")).unwrap().voters()), [1, 2, 3, 4]);
        assert_eq!(ids(founder.changed(&change().voter(n(4))).unwrap().voters()), [1, 2, 3, 4], "once is enough");
    }

    #[test]
    fn a_change_of_voters_is_joint_until_it_is_left() {
        let change = MembershipChange::new().remove(n(3)).voter(n(4)).learner(n(2)).info(n(4), "four");
        let joint = three().changed(&change).unwrap();
        assert!(joint.is_joint());
        assert_eq!((ids(joint.voters()), ids(joint.outgoing())), (vec![1, 4], vec![1, 2, 3]));
        assert!(joint.contains(n(2)) && joint.contains(n(3)) && joint.info(n(3)) == "three");
        let left = joint.left();
        assert_eq!((ids(left.voters()), ids(left.outgoing()), ids(left.learners())), (vec![1, 4], vec![], vec![2]));
        assert!(!left.contains(n(3)) && left.info(n(3)).is_empty() && left.info(n(4)) == "four");
        assert_eq!(Membership::decode(&joint.encode()), Ok(joint));
        assert_eq!(Membership::decode(&left.encode()), Ok(left));
    }

    #[test]
    fn a_member_keeps_its_identity_until_it_leaves() {
        let change = MembershipChange::new;
        let four = three().changed(&change().learner(n(4)).identity(n(4), 44)).unwrap();
        assert_eq!((four.identity(n(4)), four.identity(n(3))), (44, 0));
        assert!(four.has_member(n(4), 44) && !four.has_member(n(4), 0) && !four.has_voter(n(4), 44));
        assert_eq!(four.changed(&change().identity(n(4), 45)), Err(ChangeError::OtherIdentity(n(4))));
        assert_eq!(four.changed(&change().voter(n(4)).identity(n(4), 44)).unwrap().identity(n(4)), 44);
        assert_eq!(four.changed(&change().identity(n(5), 1)), Err(ChangeError::Unknown(n(5))));
        let gone = four.changed(&change().remove(n(4))).unwrap();
        assert_eq!(gone.changed(&change().learner(n(4)).identity(n(4), 45)).unwrap().identity(n(4)), 45);
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        let new = MembershipChange::new;
        for (change, error) in [
            (new(), ChangeError::NothingChanges),
            (new().voter(n(2)), ChangeError::NothingChanges),
            (new().info(n(3), "three"), ChangeError::NothingChanges),
            (new().remove(n(4)), ChangeError::Unknown(n(4))),
            (new().info(n(4), "x"), ChangeError::Unknown(n(4))),
            (new().remove(n(3)).info(n(3), "x"), ChangeError::Unknown(n(3))),
            (new().voter(n(4)).learner(n(4)), ChangeError::Contradiction(n(4))),
            (new().remove(n(3)).remove(n(3)), ChangeError::Contradiction(n(3))),
            (new().learner(n(0)), ChangeError::Contradiction(n(0))),
            (new().learner(n(5)).identity(n(5), 1).identity(n(5), 2), ChangeError::Contradiction(n(5))),
            (new().info(n(3), "x").info(n(3), "y"), ChangeError::Contradiction(n(3))),
            (new().voter(n(4)), ChangeError::NotIntroduced(n(4))),
            (new().voter(n(4)).forced(), ChangeError::NotIntroduced(n(4))),
            (new().learner(n(4)).voter(n(2)), ChangeError::NotIntroduced(n(4))),
            (new().learner(n(4)).learner(n(5)).identity(n(4), 0), ChangeError::NotIntroduced(n(5))),
            (new().remove(n(1)).remove(n(2)).remove(n(3)), ChangeError::NoVoters),
            (new().learner(n(1)).learner(n(2)).learner(n(3)), ChangeError::NoVoters),
        ] {
            assert_eq!(three().changed(&change), Err(error), "{change:?}");
        }
    }
}
