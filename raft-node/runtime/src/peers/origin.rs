//! Keeps apart groups that have the same id, but were founded by different voters. Works on any transport.
//!
//! The logs of such groups begin with the same terms and indices, so Raft takes one for a prefix of the other. A leader
//! therefore *marks* its appends and heartbeats with a checksum of its group's founders. A node with other founders does
//! not let its core see them, and answers with a refusal.
//!
//! The mark travels in the upper half of the [epoch](raft_core::AppendEntries::epoch). Every transport carries that
//! field.
//!
//! A founder has the founders from its storage. For nodes that join, the leader writes them into the membership, with
//! the first change that it makes anyway.

use std::collections::BTreeSet;

use raft_core::{
    AppendReject, ChangeError, Envelope, GroupId, LogIndex, Membership, MembershipChange, Message, NodeId,
    SnapshotReceived,
};

use super::member;

/// The bits of an epoch that the core uses. It needs one epoch for each follower in each term that it leads.
const COUNTER: u64 = 0xFFFF_FFFF;
/// The bits with the checksum of the founders; 0 if the leader does not know them.
const CHECKSUM: u64 = 0x7FFF_FFFF << 32;
/// The bit that says that the leader is one of the founders.
const FROM_FOUNDER: u64 = 1 << 63;
/// The epoch of an [`AppendReject`] that refuses a leader of another group. No follower has it.
const REFUSAL: u64 = u64::MAX;

/// What becomes of a message that has arrived.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MessageVerdict {
    /// The core gets it.
    Take,
    /// It is from a leader of another group, which gets this answer.
    Refuse(Envelope),
    /// It is such an answer, and has been noted.
    Refused,
}

/// The founders of one open group, and the nodes that have turned out to have others.
#[derive(Debug)]
pub(crate) struct Origin {
    own: NodeId,
    group: GroupId,
    /// The founders with which this node has opened the group; none if it has joined.
    pinned: Vec<NodeId>,
    /// The founders by the newest membership; none if it does not have them.
    logged: Vec<NodeId>,
    members: Vec<NodeId>,
    /// The [`CHECKSUM`] bits for [`founders`](Self::founders).
    checksum: u64,
    /// The [`FROM_FOUNDER`] bit of this node's marks.
    from_founder: u64,
    /// Whether the node has a [founding id](crate::founding), by which its transport keeps clusters apart. Such a node
    /// reads the marks of others, and makes none.
    has_founding_id: bool,
    /// The nodes whose last message has shown that they belong to another group.
    apart: BTreeSet<NodeId>,
}

impl Origin {
    /// For the node `own`, whose storage has the `pinned` founders of the `group`, and whose newest `membership` this is.
    pub(crate) fn new(
        own: NodeId,
        group: GroupId,
        pinned: Vec<NodeId>,
        membership: &Membership,
        has_founding_id: bool,
    ) -> Self {
        let mut origin = Origin {
            own,
            group,
            from_founder: if pinned.contains(&own) { FROM_FOUNDER } else { 0 },
            pinned,
            logged: Vec::new(),
            members: Vec::new(),
            checksum: 0,
            has_founding_id,
            apart: BTreeSet::new(),
        };
        origin.follow(membership);
        origin
    }

    /// Takes in the group's newest membership.
    pub(crate) fn follow(&mut self, membership: &Membership) {
        self.logged = member::origin(membership);
        self.members = membership.members();
        self.checksum = checksum_of(self.founders());
        self.apart.retain(|id| membership.contains(*id));
    }

    /// The log knows better than the storage: a node that was opened as a founder, with an empty log, may have been
    /// added to a group that ran already.
    fn founders(&self) -> &[NodeId] {
        if self.logged.is_empty() { &self.pinned } else { &self.logged }
    }

    /// Marks the appends and heartbeats among `messages` that are about to be sent.
    pub(crate) fn mark(&self, messages: &mut [Envelope]) {
        if self.has_founding_id {
            return;
        }
        for message in messages {
            match &mut message.body {
                Message::AppendEntries(append) => append.epoch |= self.checksum | self.from_founder,
                Message::Heartbeat(heartbeat) => heartbeat.epoch |= self.checksum | self.from_founder,
                _ => {}
            }
        }
    }

    /// Judges a message that has arrived, and removes the mark that a reply echoes.
    pub(crate) fn judge(&mut self, message: &mut Envelope) -> MessageVerdict {
        let from = message.from;
        if let Some(epoch) = leaders_epoch(&message.body) {
            if !self.is_apart(from, epoch & CHECKSUM) {
                return MessageVerdict::Take;
            }
            self.note_apart(from);
            return MessageVerdict::Refuse(refusal_of(message));
        }
        let epoch = match &mut message.body {
            Message::AppendAck(ack) => &mut ack.epoch,
            Message::AppendReject(reject) => &mut reject.epoch,
            Message::HeartbeatReply(reply) => &mut reply.epoch,
            _ => return MessageVerdict::Take,
        };
        if *epoch == REFUSAL {
            self.note_apart(from);
            return MessageVerdict::Refused;
        }
        *epoch &= COUNTER;
        self.apart.remove(&from);
        MessageVerdict::Take
    }

    /// Whether the core may be told of a snapshot that has arrived.
    pub(crate) fn takes(&self, snapshot: &SnapshotReceived) -> bool {
        !self.is_apart(snapshot.from, checksum_of(&member::origin(&snapshot.meta.membership)))
    }

    /// Whether a `leader` with this `checksum` of its founders leads another group.
    fn is_apart(&self, leader: NodeId, checksum: u64) -> bool {
        // Also if it names no founders: nobody else can be elected in a group whose only member is this node.
        if !self.has_founding_id && self.pinned == [self.own] && self.members == [self.own] {
            return true;
        }
        let differs = checksum != 0 && self.checksum != 0 && checksum != self.checksum;
        // As long as only the storage has the founders, the log may be that of a member's group all the same.
        differs && (!self.logged.is_empty() || !self.members.contains(&leader))
    }

    fn note_apart(&mut self, peer: NodeId) {
        if self.apart.insert(peer) {
            tracing::error!(group = %self.group.name(), %peer, founders = ?self.founders(),
                "split brain: this node and the peer have bootstrapped separate groups under one id; remove the one that \
                was added, and start it to join");
        }
    }

    /// As the leader: checks that a `change` neither adds a node of another group, nor gives a vote to one.
    pub(crate) fn check(&self, change: &MembershipChange) -> Result<(), ChangeError> {
        let is_member = |id: &NodeId| self.members.contains(id);
        let has_refused = change.voters.iter().find(|id| is_member(id) && self.apart.contains(id));
        // A node has the identity 0 if it was opened as a founder. A founder of this group may come back after a removal.
        let knows_founders = !self.has_founding_id && !self.founders().is_empty();
        let other_founder = change
            .identities
            .iter()
            .find(|(id, identity)| knows_founders && *identity == 0 && !is_member(id) && !self.founders().contains(id));
        match has_refused.or(other_founder.map(|(id, _)| id)) {
            Some(id) => Err(ChangeError::FoundedApart(*id)),
            None => Ok(()),
        }
    }

    /// As the leader: makes sure that the `membership` has the founders after a `change`. A change that is going to be
    /// refused stays as it is.
    pub(crate) fn complete(&self, membership: &Membership, change: &mut MembershipChange) {
        if !self.has_founding_id && !self.founders().is_empty() && membership.changed(change).is_ok() {
            member::keep_origin(membership, change, self.founders());
        }
    }
}

/// Whether a message is from a leader that says that it is one of its group's founders.
pub(crate) fn is_from_founder(message: &Message) -> bool {
    leaders_epoch(message).is_some_and(|epoch| epoch & FROM_FOUNDER != 0)
}

fn leaders_epoch(message: &Message) -> Option<u64> {
    match message {
        Message::AppendEntries(append) => Some(append.epoch),
        Message::Heartbeat(heartbeat) => Some(heartbeat.epoch),
        _ => None,
    }
}

/// The [`CHECKSUM`] bits for these founders, which are in order. They are 0 only if there are none.
fn checksum_of(founders: &[NodeId]) -> u64 {
    if founders.is_empty() {
        return 0;
    }
    let crc = founders.iter().fold(0, |crc, id| crc32c::crc32c_append(crc, &id.0.to_be_bytes()));
    u64::from((crc >> 1).max(1)) << 32
}

/// The answer has the term of the `request`, so that it cannot depose its receiver.
fn refusal_of(request: &Envelope) -> Envelope {
    let zero = LogIndex::ZERO;
    let reject = AppendReject { epoch: REFUSAL, seq: 0, last_index: zero, commit_index: zero, runs: Vec::new() };
    Envelope { from: request.to, to: request.from, term: request.term, body: Message::AppendReject(reject) }
}

#[cfg(test)]
mod tests {
    use raft_core::{AppendAck, Heartbeat, LogId, SnapshotId, SnapshotMeta, Term};
    use raft_node_api::MemberInfo;

    use super::*;

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// A membership of these voters that has the `logged` founders.
    fn membership(voters: &[u64], logged: &[u64]) -> Membership {
        let (membership, mut change) = (Membership::of_voters(ids(voters)), MembershipChange::new());
        member::keep_origin(&membership, &mut change, &ids(logged));
        membership.changed(&change).unwrap_or(membership)
    }

    fn node(own: u64, pinned: &[u64], members: &[u64], logged: &[u64]) -> Origin {
        Origin::new(NodeId(own), GroupId::FIRST, ids(pinned), &membership(members, logged), false)
    }

    /// A heartbeat of node 1 to node 4, without a mark.
    fn unmarked() -> Envelope {
        let heartbeat = Heartbeat { epoch: 7, commit: LogIndex::ZERO, round: None, needed_after: LogIndex::ZERO };
        Envelope { from: NodeId(1), to: NodeId(4), term: Term(2), body: Message::Heartbeat(heartbeat) }
    }

    fn heartbeat_of(leader: &Origin) -> Envelope {
        let mut messages = [unmarked()];
        leader.mark(&mut messages);
        messages[0].clone()
    }

    fn ack(epoch: u64) -> Envelope {
        let body = Message::AppendAck(AppendAck { epoch, match_index: LogIndex(1) });
        Envelope { from: NodeId(4), to: NodeId(1), term: Term(2), body }
    }

    #[test]
    fn a_node_follows_a_leader_unless_it_knows_that_their_founders_differ() {
        let leader = node(1, &[1, 2, 3], &[1, 2, 3, 4], &[1, 2, 3]);
        // Whether node 4 follows that leader, and one that makes no marks.
        for (case, mut follower, expected) in [
            ("it waits to join", node(4, &[], &[], &[]), [true, true]),
            ("it has joined, and was away since", node(4, &[], &[2, 3, 4], &[1, 2, 3]), [true, true]),
            ("it has joined another group", node(4, &[], &[4, 5], &[5]), [false, true]),
            ("it has founded alone", node(4, &[4], &[4], &[]), [false, false]),
            ("it has founded with a stranger", node(4, &[4, 5], &[4, 5], &[]), [false, true]),
            ("it has run with a founder's id", node(4, &[1, 4, 5], &[1, 4, 5], &[1, 4, 5]), [false, true]),
            ("it only lists itself as a founder", node(4, &[1, 2, 3, 4], &[1, 2, 3, 4], &[]), [true, true]),
            ("and has got the log since", node(4, &[1, 2, 3, 4], &[2, 3, 4], &[1, 2, 3]), [true, true]),
        ] {
            let follows =
                [heartbeat_of(&leader), unmarked()].map(|mut it| follower.judge(&mut it) == MessageVerdict::Take);
            assert_eq!(follows, expected, "{case}");
        }
    }

    #[test]
    fn the_mark_is_fixed_and_the_core_gets_its_own_epoch_back() {
        let mut leader = node(1, &[1, 2, 3], &[1, 2, 3], &[]);
        let heartbeat = heartbeat_of(&leader);
        let marked = leaders_epoch(&heartbeat.body).unwrap();
        assert_eq!(marked, 0x92EF_0C92_0000_0007);
        let mut reply = ack(marked);
        assert_eq!((leader.judge(&mut reply), reply), (MessageVerdict::Take, ack(7)));
        let joined = heartbeat_of(&node(1, &[], &[1, 2], &[2]));
        assert_eq!([heartbeat, joined].map(|message| is_from_founder(&message.body)), [true, false]);
        let bound = Origin::new(NodeId(1), GroupId::FIRST, ids(&[1]), &membership(&[1, 4], &[]), true);
        assert_eq!(heartbeat_of(&bound), unmarked());
    }

    #[test]
    fn a_learner_that_refuses_gets_no_vote_until_it_answers_as_a_member() {
        let mut leader = node(1, &[1], &[1, 4], &[1]);
        let promotion = MembershipChange::new().voter(NodeId(4)).forced();
        let MessageVerdict::Refuse(mut refusal) = node(4, &[4], &[4], &[]).judge(&mut heartbeat_of(&leader)) else {
            panic!("node 4 has a group of its own");
        };
        assert_eq!(leader.judge(&mut refusal), MessageVerdict::Refused);
        assert_eq!(leader.check(&promotion), Err(ChangeError::FoundedApart(NodeId(4))));
        assert_eq!(leader.check(&MembershipChange::new().remove(NodeId(4))), Ok(()));
        leader.judge(&mut ack(7));
        assert_eq!(leader.check(&promotion), Ok(()));
    }

    #[test]
    fn only_a_founder_of_this_group_is_added_with_a_founders_identity() {
        let leader = node(5, &[], &[1, 5], &[1, 2]);
        let add =
            |id, identity| leader.check(&MembershipChange::new().learner(NodeId(id)).identity(NodeId(id), identity));
        assert_eq!([add(2, 0), add(4, 9), add(4, 0)], [Ok(()), Ok(()), Err(ChangeError::FoundedApart(NodeId(4)))]);
    }

    #[test]
    fn a_snapshot_of_another_group_is_not_taken() {
        let snapshot = |founders| SnapshotReceived {
            from: NodeId(1),
            term: Term(2),
            epoch: 7,
            meta: SnapshotMeta { last: LogId::new(Term(2), LogIndex(9)), membership: membership(&[1, 4], founders) },
            id: SnapshotId(1),
        };
        let follower = node(4, &[], &[4, 5], &[5]);
        assert_eq!([&[5], &[1]].map(|founders| follower.takes(&snapshot(founders))), [true, false]);
    }

    #[test]
    fn the_founders_stay_in_the_membership_and_leave_other_information_as_it_is() {
        let (one, two, three) = (NodeId(1), NodeId(2), NodeId(3));
        // It begins like the information of a member, but is in a format of the user's.
        let own_format = &b"\x01a\x01b\x01\x00"[..];
        let address = MemberInfo::at("a:1");
        let begin =
            Membership::of_voters([one, two]).with_info(one, address.encode()).with_info(two, own_format.into());
        let leader = node(1, &[1, 2], &[1, 2], &[]);
        let changed = |membership: &Membership, mut change| {
            leader.complete(membership, &mut change);
            membership.changed(&change)
        };
        assert_eq!(changed(&begin, MembershipChange::new()), Err(ChangeError::NothingChanges));
        let grown = changed(&begin, MembershipChange::new().learner(three).identity(three, 9)).unwrap();
        assert_eq!(member::origin(&grown), [one, two]);
        assert_eq!((MemberInfo::decode(&grown.info(one)), &grown.info(two)[..]), (Some(address), own_format));
        assert_eq!((member::identity(&grown, one), member::founding(&grown)), (0, None));
        let without_one = changed(&grown, MembershipChange::new().remove(one)).unwrap();
        assert_eq!(
            member::origin(&Membership::of_voters([three]).with_info(three, without_one.info(three))),
            [one, two]
        );
    }
}
