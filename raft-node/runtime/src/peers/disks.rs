//! Notices a lost disk on a transport of the user's, by the data directory that arrives with each message.
//!
//! The built-in transport has the [`Doorkeeper`](super::admission::Doorkeeper) judge each connection. Here there are only
//! messages, so each group judges their senders by the [identities](member::identity) in its log. A founder's identity
//! gets there soon after a leader has heard of it. Until then the first data directory counts that this node has seen.

use std::collections::BTreeMap;

use raft_core::{AppendReject, Envelope, GroupId, LogIndex, Membership, Message, NodeId, Term};

use super::admission::Sender;
use super::member;
use super::origin::is_from_founder;
use crate::base::disk_id::DiskId;

/// The data directories of the members of all open groups.
#[derive(Debug)]
pub(crate) struct Disks {
    own: NodeId,
    /// The identity of this node's data directory; `None` if its storage has no incarnation.
    own_identity: Option<u64>,
    /// Whether the transport has passed on a data directory. If it never does, no identity is written into a log.
    are_passed_on: bool,
    groups: foldhash::HashMap<GroupId, BTreeMap<NodeId, MemberDisk>>,
}

/// What a group knows of the data directory of one member.
#[derive(Debug)]
struct MemberDisk {
    /// The member's identity: the one in the log, or else the first that was seen; 0 if there is neither.
    identity: u64,
    /// Whether a message has arrived with that identity.
    is_met: bool,
    /// Whether the member's information can hold an identity. In a format of the user's it is neither read nor changed.
    has_own_format: bool,
    /// The last other identity that was reported for the member's id.
    reported: u64,
}

impl Disks {
    /// For the node `own`, whose storage is on this `disk`.
    pub(crate) fn new(own: NodeId, disk: Option<DiskId>) -> Self {
        Disks {
            own,
            own_identity: disk.map(DiskId::identity),
            are_passed_on: false,
            groups: foldhash::HashMap::default(),
        }
    }

    /// The identity of this node's data directory, if the group's log has another one for this node's id.
    pub(crate) fn own_if_not_meant(&self, group: GroupId) -> Option<u64> {
        let meant = self.groups.get(&group)?.get(&self.own)?.identity;
        self.own_identity.filter(|own| meant != 0 && meant != *own)
    }

    /// Takes in the newest membership of an open group.
    pub(crate) fn follow(&mut self, group: GroupId, membership: &Membership) {
        let mut before = self.groups.remove(&group).unwrap_or_default();
        let disk = |id| {
            let has_own_format = member::is_in_own_format(&membership.info(id));
            let identity = if has_own_format { member::identity(membership, id) } else { membership.identity(id) };
            let known = before.remove(&id).filter(|known| identity == 0 || identity == known.identity);
            let new = MemberDisk { identity, is_met: false, has_own_format, reported: 0 };
            (id, MemberDisk { has_own_format, ..known.unwrap_or(new) })
        };
        self.groups.insert(group, membership.members().into_iter().map(disk).collect());
    }

    /// Forgets a group that is not open any more.
    pub(crate) fn leave(&mut self, group: GroupId) {
        self.groups.remove(&group);
    }

    /// Notes the sender of a message. Returns whether the group has met a member for the first time.
    pub(crate) fn meet(&mut self, group: GroupId, (id, disk): Sender) -> bool {
        if disk == DiskId::UNKNOWN {
            return false;
        }
        self.are_passed_on = true;
        let Some(member) = self.disk(group, id) else { return false };
        if member.identity == 0 {
            member.identity = disk.identity();
        }
        member.identity == disk.identity() && !std::mem::replace(&mut member.is_met, true)
    }

    /// A message for a `peer` that only brings this node's data directory there; `None` once the log has that.
    ///
    /// Followers send each other nothing. Without a greeting, one that is cut off in the first moments of its group would
    /// take any node with this id for this one. The message is a reply without a term or an epoch, which a core ignores.
    pub(crate) fn greeting(&self, group: GroupId, peer: NodeId) -> Option<Envelope> {
        let own = self.groups.get(&group)?.get(&self.own)?;
        if peer == self.own || own.identity != 0 || self.own_identity.is_none() {
            return None;
        }
        let zero = LogIndex::ZERO;
        let nothing = AppendReject { epoch: 0, seq: 0, last_index: zero, commit_index: zero, runs: Vec::new() };
        Some(Envelope { from: self.own, to: peer, term: Term(0), body: Message::AppendReject(nothing) })
    }

    /// The identity that may be written into the log for this node, or for a member that the group has met.
    pub(crate) fn met(&self, group: GroupId, id: NodeId) -> Option<u64> {
        let disk = self.groups.get(&group)?.get(&id).filter(|disk| disk.has_own_format)?;
        if id == self.own {
            return self.own_identity.filter(|_| self.are_passed_on);
        }
        disk.is_met.then_some(disk.identity)
    }

    /// Whether a message from a node with this data directory is to be processed.
    ///
    /// A node with a member's id and another data directory counts for no majority. It may still lead, or ask for votes:
    /// it may have replaced the member while this node was away. But such a node has joined, and has entries.
    pub(crate) fn counts(&mut self, group: GroupId, message: &Envelope, disk: DiskId) -> bool {
        if disk == DiskId::UNKNOWN {
            return true;
        }
        let identity = disk.identity();
        let Some(member) = self.disk(group, message.from).filter(|member| ![0, identity].contains(&member.identity))
        else {
            return true;
        };
        let counts = match &message.body {
            Message::PreVote(request) | Message::RequestVote(request) => request.last_log.index > LogIndex::ZERO,
            other => !other.counts_for_a_majority() && !is_from_founder(other),
        };
        if !counts && std::mem::replace(&mut member.reported, identity) != identity {
            tracing::error!(group = %group.name(), peer = %message.from,
                "the peer is known here with another data directory, and is \
                ignored; if its disk is lost, remove it from the group, and let it join with an empty storage");
        }
        counts
    }

    fn disk(&mut self, group: GroupId, id: NodeId) -> Option<&mut MemberDisk> {
        self.groups.get_mut(&group)?.get_mut(&id)
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Heartbeat, LogId, VoteReply, VoteRequest};

    use super::*;
    use crate::peers::origin::Origin;

    const GROUP: GroupId = GroupId::FIRST;
    const OWN: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);

    fn from_peer(body: Message) -> Envelope {
        Envelope { from: PEER, to: OWN, term: Term(7), body }
    }

    fn vote() -> Envelope {
        from_peer(Message::RequestVoteReply(VoteReply { election: Term(7), granted: true }))
    }

    #[test]
    fn a_founder_is_the_first_that_was_seen_until_it_is_removed() {
        let (mut disks, both) = (Disks::new(OWN, Some(DiskId(11))), Membership::of_voters([OWN, PEER]));
        disks.follow(GROUP, &both);
        assert!(!disks.meet(GROUP, (PEER, DiskId(0))));
        assert_eq!([OWN, PEER].map(|id| disks.met(GROUP, id)), [None, None], "the transport may pass nothing on");
        assert_eq!([21, 21, 23].map(|disk| disks.meet(GROUP, (PEER, DiskId(disk)))), [true, false, false]);
        disks.follow(GROUP, &both);
        assert_eq!([OWN, PEER].map(|id| disks.met(GROUP, id)), [Some(11), Some(21)]);
        assert_eq!([21, 23, 0].map(|disk| disks.counts(GROUP, &vote(), DiskId(disk))), [true, false, true]);
        disks.follow(GROUP, &Membership::of_voters([OWN]));
        disks.follow(GROUP, &both);
        assert!(disks.meet(GROUP, (PEER, DiskId(23))) && disks.counts(GROUP, &vote(), DiskId(23)));
    }

    #[test]
    fn information_in_a_format_of_the_users_is_not_taken_for_an_identity() {
        let info = bytes::Bytes::from_static(&[0, 0, 7, 0, 0, 0, 0, 5]);
        let mut disks = Disks::new(OWN, Some(DiskId(11)));
        disks.follow(GROUP, &Membership::of_voters([OWN, PEER]).with_info(OWN, info.clone()).with_info(PEER, info));
        assert!(disks.meet(GROUP, (PEER, DiskId(21))));
        assert_eq!([21, 23].map(|disk| disks.counts(GROUP, &vote(), DiskId(disk))), [true, false]);
        assert_eq!([disks.met(GROUP, OWN), disks.met(GROUP, PEER), disks.own_if_not_meant(GROUP)], [None; 3]);
    }

    #[test]
    fn a_node_with_another_disk_may_lead_only_if_it_can_be_the_members_successor() {
        let (mut disks, membership) =
            (Disks::new(OWN, None), Membership::of_voters([OWN, PEER]).with_identity(PEER, 21));
        disks.follow(GROUP, &membership);
        let asks = |index| {
            let last_log = LogId::new(Term(1), LogIndex(index));
            from_peer(Message::RequestVote(VoteRequest { last_log, transfer: false }))
        };
        let leads = |pinned: &[NodeId]| {
            let heartbeat = Heartbeat { epoch: 1, commit: LogIndex::ZERO, round: None, needed_after: LogIndex::ZERO };
            let mut messages = [from_peer(Message::Heartbeat(heartbeat))];
            Origin::new(PEER, GROUP, pinned.to_vec(), &membership, false).mark(&mut messages);
            messages[0].clone()
        };
        let messages = [vote(), asks(0), asks(5), leads(&[OWN, PEER]), leads(&[])];
        assert!(messages.iter().all(|message| disks.counts(GROUP, message, DiskId(21))));
        assert_eq!(
            messages.map(|message| disks.counts(GROUP, &message, DiskId(23))),
            [false, false, true, false, true]
        );
    }
}
