//! Peers and their addresses: what the loop tells the transport when the members of a group change.
//!
//! All groups share one link to each peer. So the transport's peers are the union over the groups.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use raft_core::{Envelope, GroupId, Instant, LogIndex, Membership, MembershipChange, NodeId, Raft as Core, Term};
use raft_net::Transport;
use raft_node_api::MemberInfo;
use tokio::sync::watch;

use super::admission::{Doorkeeper, Sender};
use super::disks::Disks;
use super::member;
use crate::base::disk_id::DiskId;

/// Addresses of nodes (`host:port`).
pub(crate) type Addresses = BTreeMap<NodeId, String>;

/// The members of all groups that are open on this node, and the links to them.
///
/// Invariant: a link's `groups` is the number of views that have its peer in `linked`, and never 0.
#[derive(Debug)]
pub(crate) struct Roster {
    /// Configured addresses: for members whose address is not in the log, and for all nodes while a group's log names
    /// no members.
    configured: Addresses,
    views: HashMap<GroupId, GroupPeers>,
    links: BTreeMap<NodeId, Link>,
    doorkeeper: Doorkeeper,
    /// Only with a transport of the user's, which does not ask the `doorkeeper`.
    disks: Option<Disks>,
    /// Number of groups that look for unknown peers (`GroupPeers::seeks`). Unless it is 0, the transport reports nodes that
    /// are no peers.
    seeking: usize,
    /// Whether the first group is a home group, whose addresses count before those of the others.
    has_home: bool,
    own: NodeId,
    /// What this node and the members say of themselves. It is forgotten when a member is removed: its id may come back
    /// with another node, at another address.
    told: BTreeMap<NodeId, MemberInfo>,
}

/// This node as a member of a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalMember {
    pub(crate) id: NodeId,
    /// Its identity in the group: 0 for a founder.
    pub(crate) identity: u64,
    /// `false` if only the other founders can tell whether this node has lost its disk.
    pub(crate) remembers: bool,
}

/// The peers of one group.
#[derive(Debug)]
struct GroupPeers {
    own: LocalMember,
    /// Whether this node is a member by the newest membership in its log. If not, that membership may be long outdated.
    belongs: bool,
    leader: Option<NodeId>,
    /// No leader is heard. Perhaps it was added while this node was away, and the log does not name it yet.
    is_lost: bool,
    /// Whether the group looks for unknown peers: if `belongs` is false or `is_lost` is true.
    seeks: bool,
    /// Peers that the log does not name, or not yet.
    ///
    /// While the group looks for unknown peers, these are nodes that have introduced themselves, and the configured
    /// nodes if the log named no members at first. Afterwards only the leader stays, until the log names it, and
    /// members that have no other address: a founder that was started alone may have none.
    introduced: Addresses,
    /// Addresses of the present members and of the `introduced` peers.
    current: Addresses,
    /// The present members, also those without an address: a transport of the user may reach them without one.
    members: BTreeSet<NodeId>,
    /// Peers to which the group needs a link: those in `current`, and those that were there before the last change.
    linked: BTreeSet<NodeId>,
    /// Publishes `current` to the group's handles.
    published: watch::Sender<Addresses>,
}

/// The link to one peer.
#[derive(Debug)]
struct Link {
    /// Number of groups that need the link.
    groups: usize,
    /// The address that the home group has, or else the one that a group has named last.
    address: String,
}

impl Roster {
    /// `own`: this node, and what it says of itself.
    pub(crate) fn new(configured: Addresses, own: (NodeId, MemberInfo), doorkeeper: Doorkeeper) -> Self {
        let links = BTreeMap::new();
        Roster {
            configured,
            views: HashMap::new(),
            links,
            doorkeeper,
            disks: None,
            own: own.0,
            told: [own].into(),
            seeking: 0,
            has_home: false,
        }
    }

    /// Has the home group say where its members are. Another group may have slept through a move, or be founded with an
    /// old address, and must not take the link to that node from all groups.
    pub(crate) fn prefer_home(&mut self) {
        self.has_home = true;
        self.doorkeeper.note_home_group();
    }

    /// See [`Doorkeeper::expect_founders`].
    pub(crate) fn expect_founders(&self, group: GroupId, disks: BTreeMap<NodeId, u64>) {
        self.doorkeeper.expect_founders(group, disks);
    }

    /// Has the senders of messages judged by their data directories. For a transport of the user's, before a group is
    /// opened. `disk` is that of this node's storage.
    pub(crate) fn check_disks(&mut self, disk: Option<DiskId>) {
        self.disks = Some(Disks::new(self.own, disk));
    }

    /// Identity of the data directory of this node, or of a peer that it has met.
    fn met(&self, group: GroupId, id: NodeId) -> Option<u64> {
        match &self.disks {
            Some(disks) => disks.met(group, id),
            None => self.doorkeeper.met(id),
        }
    }

    /// Notes what a peer says of itself. Returns whether the peer is a member and this is new.
    pub(crate) fn tells(&mut self, peer: NodeId, info: MemberInfo) -> bool {
        if member::printable(&info) != info {
            tracing::warn!(%peer, "the address or name that it gives itself contains a control character: ignored");
            return false;
        }
        let is_member = self.views.values().any(|view| view.members.contains(&peer));
        is_member && self.told.insert(peer, info.clone()) != Some(info)
    }

    /// Forgets what a peer has said of itself: it is silent now, and an operator has given newer information.
    pub(crate) fn forget_told(&mut self, peer: NodeId) {
        if peer != self.own {
            self.told.remove(&peer);
        }
    }

    /// New information about members, where `membership` is outdated: see [`member::corrections`].
    pub(crate) fn corrections(&self, group: GroupId, membership: &Membership) -> Vec<(NodeId, Bytes)> {
        // Only founders can vouch for founders, since they met in the beginning. A node that joined later may have met
        // one with a founder's id that has lost its disk.
        let has_joined = self.views.get(&group).is_none_or(|view| view.own.identity != 0);
        let is_founder = membership.contains(self.own) && !has_joined;
        member::corrections(membership, &self.told, |id| self.met(group, id).filter(|_| is_founder))
    }

    /// Completes the information in a change: see [`member::name_promoted`] and [`member::keep_founders`]. With a
    /// transport that passes on no data directories, there are no identities to write.
    pub(crate) fn complete(&self, group: GroupId, membership: &Membership, change: &mut MembershipChange) {
        if self.met(group, self.own).is_some() {
            member::name_promoted(membership, change, |id| self.met(group, id));
            member::keep_founders(membership, &mut change.info);
        }
    }

    /// The identity that this node's core is to have by its newest membership; `None` while that cannot be told.
    ///
    /// A node that was added without its identity has 0 there, like a founder. Unless its core takes that, it never stands
    /// for election. But a log that is still being filled may have a founder with the same id. So the node waits until a
    /// leader has [written](member::identity) which data directory is meant, or else until it has caught up.
    pub(crate) fn own_identity(&self, group: GroupId, core: &Core) -> Option<u64> {
        let LocalMember { id, identity, .. } = self.views.get(&group)?.own;
        let (membership, present) = (core.membership().1, core.config().identity);
        if !membership.contains(id) {
            // After its removal a node shows again that it has joined, and is no founder of another group.
            let is_removed = core.membership_settled() == core.membership().0;
            return Some(if is_removed { identity } else { present });
        }
        match member::identity(membership, id) {
            0 => (present == 0 || core.has_caught_up()).then_some(0),
            meant if meant == identity => Some(membership.identity(id)),
            // A founder that has lost its disk must not stand for election with what it has been sent since. The
            // built-in transport lets nothing reach it.
            _ => Some(self.disks.as_ref().and_then(|disks| disks.own_if_not_meant(group)).unwrap_or(identity)),
        }
    }

    /// Adds a group that is open now.
    pub(crate) fn enter(
        &mut self,
        group: GroupId,
        own: LocalMember,
        membership: (LogIndex, &Membership),
        published: watch::Sender<Addresses>,
        transport: &mut impl Transport,
    ) {
        let introduced = if membership.1.members().is_empty() { self.configured.clone() } else { Addresses::new() };
        let (belongs, leader, current) = (false, None, Addresses::new());
        let (members, linked) = (BTreeSet::new(), BTreeSet::new());
        let view = GroupPeers {
            own,
            belongs,
            leader,
            is_lost: false,
            seeks: false,
            introduced,
            current,
            members,
            linked,
            published,
        };
        self.views.insert(group, view);
        self.follow(group, membership, transport);
        for peer in membership.1.members() {
            self.greet(group, peer, transport);
        }
    }

    /// Updates the peers to the newest membership of a group, which is [settled](raft_core::Raft::membership_settled)
    /// up to the log index `at`.
    ///
    /// Members that are removed stay connected until the next change, so that they learn of their removal.
    pub(crate) fn follow(
        &mut self,
        group: GroupId,
        (at, membership): (LogIndex, &Membership),
        transport: &mut impl Transport,
    ) {
        let home = self.views.get(&GroupId::FIRST).filter(|_| self.has_home && group != GroupId::FIRST);
        let known_at_home: BTreeSet<NodeId> = home.iter().flat_map(|home| home.current.keys().copied()).collect();
        let Some(view) = self.views.get_mut(&group) else { return };
        if let Some(disks) = &mut self.disks {
            disks.follow(group, membership);
        }
        let members = membership.members().into_iter().collect();
        for gone in std::mem::replace(&mut view.members, members).difference(&view.members) {
            if *gone != self.own {
                self.told.remove(gone);
            }
        }
        if view.leader != Some(self.own) {
            // Forgets what a member says of its address if the log has another one now: an operator has changed it. (A
            // leader has forgotten it already, in `forget_told`.)
            let own = self.own;
            self.told.retain(|id, info| {
                let was_there = view.current.get(id) == Some(&info.address);
                let is = MemberInfo::decode(&membership.info(*id)).unwrap_or_default().address;
                *id == own || !was_there || is.is_empty() || is == info.address
            });
        }
        let LocalMember { id, identity, .. } = view.own;
        view.belongs = membership.contains(id)
            && (membership.identity(id) == identity || member::identity(membership, id) == identity);
        // Also a node that was added without its identity has joined, and may have to show that to a peer that was away.
        let membership =
            &if view.belongs { membership.clone().with_identity(id, identity) } else { membership.clone() };
        let mut present = if view.members.is_empty() {
            self.configured.clone()
        } else {
            member::addresses(membership, &self.configured)
        };
        view.introduced.retain(|id, _| {
            let is_needed =
                if view.members.contains(id) { !present.contains_key(id) } else { view.leader == Some(*id) };
            let stays = !view.belongs || is_needed;
            if !stays {
                view.current.remove(id);
            }
            stays
        });
        present.extend(view.introduced.clone());
        let former = std::mem::replace(&mut view.current, present);
        let linked = former.keys().chain(view.current.keys()).copied().collect();
        let before = std::mem::replace(&mut view.linked, linked);
        let mut changed = false;
        for id in &view.linked {
            let known = view.current.get(id).or_else(|| former.get(id)).cloned().unwrap_or_default();
            let link = self.links.entry(*id).or_insert_with(|| {
                changed = true;
                Link { groups: 0, address: known.clone() }
            });
            link.groups += usize::from(!before.contains(id));
            if view.current.contains_key(id) && !known_at_home.contains(id) && link.address != known {
                changed = true;
                link.address = known;
            }
        }
        view.published.send_replace(view.current.clone());
        let not_needed: Vec<NodeId> = before.difference(&view.linked).copied().collect();
        changed |= self.let_go(&not_needed);
        let strangers = self.doorkeeper.follow(group, (at, membership));
        self.tell(changed, &strangers, transport);
        self.seek(group, transport);
    }

    /// The newest membership, at this index, has been applied: it is settled.
    pub(crate) fn settle(&self, group: GroupId, at: LogIndex) {
        self.doorkeeper.settle(group, at);
    }

    /// The membership with which a group was opened is settled, at this index.
    ///
    /// If this node is not in it, the node was removed before it last ended, or has yet to catch up. Then that
    /// membership must not decide who is let in: see [`Doorkeeper::removed`].
    pub(crate) fn entered_settled(&self, group: GroupId, at: LogIndex) {
        if self.views.get(&group).is_some_and(|view| !view.belongs && !view.members.is_empty()) {
            self.removed(group, at);
        }
    }

    /// This node has been removed from the group, by the entry at this index.
    pub(crate) fn removed(&self, group: GroupId, at: LogIndex) {
        self.doorkeeper.removed(group, at);
    }

    /// The group has another leader in this term, or none that is known.
    pub(crate) fn led_by(
        &mut self,
        group: GroupId,
        term: Term,
        leader: Option<NodeId>,
        transport: &mut impl Transport,
    ) {
        let Some(view) = self.views.get_mut(&group) else { return };
        view.leader = leader;
        // A node that may have lost its disk must not look for unknown peers: one that has never met it before would
        // not notice the loss.
        view.own.remembers |= leader.is_some();
        view.is_lost = leader.is_none() && view.own.remembers && !term.is_after_recovery();
        let mut not_needed = Vec::new();
        if view.belongs && leader.is_some() {
            // Drops all other nodes that have introduced themselves. They may have been removed from the group, and
            // learn of it when they are refused.
            let others = view.introduced.extract_if(.., |id, _| leader != Some(*id) && !view.members.contains(id));
            not_needed.extend(others.map(|(id, _)| id));
            for id in &not_needed {
                view.current.remove(id);
                view.linked.remove(id);
            }
            view.published.send_replace(view.current.clone());
        }
        if self.let_go(&not_needed) {
            self.tell(true, &[], transport);
        }
        self.seek(group, transport);
    }

    /// Makes a node that is no peer, and wants to reach this one, a peer in all groups that look for unknown peers.
    ///
    /// It may be a member of a group that is about to add this node. It stays a peer until the log knows more. Groups
    /// to which this node belongs, and in which it hears a leader, take their peers from the log only.
    pub(crate) fn introduce(&mut self, peer: NodeId, address: &str, transport: &mut impl Transport) {
        let mut changed = false;
        for view in self.views.values_mut().filter(|view| view.seeks) {
            view.introduced.insert(peer, address.to_owned());
            view.current.insert(peer, address.to_owned());
            view.published.send_replace(view.current.clone());
            let link = self.links.entry(peer).or_insert_with(|| Link { groups: 0, address: String::new() });
            link.groups += usize::from(view.linked.insert(peer));
            address.clone_into(&mut link.address);
            changed = true;
        }
        self.tell(changed, &[], transport);
    }

    /// Notes the sender of a message. Returns whether a leader may have a new identity to write into the log.
    pub(crate) fn meet(&mut self, group: GroupId, sender: Sender, transport: &mut impl Transport) -> bool {
        let is_new = self.disks.as_mut().is_some_and(|disks| disks.meet(group, sender));
        if is_new {
            // The sender may have opened the group after this node's greeting.
            self.greet(group, sender.0, transport);
        }
        is_new
    }

    /// Shows this node's data directory to a peer, if that needs a [greeting](Disks::greeting) to learn of it.
    pub(crate) fn greet(&self, group: GroupId, peer: NodeId, transport: &mut impl Transport) {
        if let Some(greeting) = self.disks.as_ref().and_then(|disks| disks.greeting(group, peer)) {
            transport.send(group, &mut vec![greeting]);
        }
    }

    /// Whether a restart makes this node forget the data directories of founders that its log does not have yet.
    pub(crate) fn records_only_in_log(&self) -> bool {
        self.disks.is_some()
    }

    /// Whether a message counts. Votes, acknowledgements and requests for a read index do not if the sender only has a
    /// member's id, and not its disk.
    pub(crate) fn counts(&mut self, group: GroupId, message: &Envelope, disk: DiskId) -> bool {
        self.doorkeeper.counts(group, message, disk)
            && self.disks.as_mut().is_none_or(|disks| disks.counts(group, message, disk))
    }

    /// Handles a message that did not count. If the peer has not said yet that it belongs to this group, its link is
    /// renewed: it then names more of its groups.
    pub(crate) fn ignored(&self, now: Instant, group: GroupId, sender: Sender, transport: &mut impl Transport) {
        if self.doorkeeper.is_to_greet_again(now, group, sender) {
            self.tell(false, &[sender.0], transport);
        }
    }

    /// Whether a peer may lead the group, for all that is known here.
    pub(crate) fn may_ask(&self, group: GroupId, sender: Sender) -> bool {
        self.doorkeeper.may_ask(group, sender)
    }

    /// Removes a group that is not open any more.
    pub(crate) fn leave(&mut self, group: GroupId, transport: &mut impl Transport) {
        let Some(view) = self.views.remove(&group) else { return };
        let changed = self.let_go(&view.linked);
        self.doorkeeper.leave(group);
        if let Some(disks) = &mut self.disks {
            disks.leave(group);
        }
        self.tell(changed, &[], transport);
        self.count(view.seeks, false, transport);
    }

    /// Whether the group has to hear of resets of the link to this peer.
    pub(crate) fn concerns(&self, group: GroupId, peer: NodeId) -> bool {
        self.views.get(&group).is_some_and(|view| view.members.contains(&peer) || view.linked.contains(&peer))
    }

    /// Releases a group's links to these peers. Returns whether a link is gone, because no other group needs it.
    fn let_go<'a>(&mut self, peers: impl IntoIterator<Item = &'a NodeId>) -> bool {
        let mut gone = false;
        for id in peers {
            if let Some(link) = self.links.get_mut(id) {
                link.groups -= 1;
                if link.groups == 0 {
                    gone = true;
                    self.links.remove(id);
                }
            }
        }
        gone
    }

    /// Tells the transport its peers, if they have changed. Links to `strangers` are cut off, and made anew.
    fn tell(&self, changed: bool, strangers: &[NodeId], transport: &mut impl Transport) {
        let mut peers: Addresses = self.links.iter().map(|(id, link)| (*id, link.address.clone())).collect();
        if !strangers.is_empty() {
            let others = peers.iter().filter(|(id, _)| !strangers.contains(id));
            transport.set_peers(&others.map(|(id, address)| (*id, address.clone())).collect());
        }
        if changed || !strangers.is_empty() {
            // Nothing is sent to a node without an address.
            peers.retain(|_, address| !address.is_empty());
            transport.set_peers(&peers);
        }
    }

    /// Updates whether the group looks for unknown peers.
    fn seek(&mut self, group: GroupId, transport: &mut impl Transport) {
        let Some(view) = self.views.get_mut(&group) else { return };
        let seeks = !view.belongs || view.is_lost;
        let before = std::mem::replace(&mut view.seeks, seeks);
        self.count(before, seeks, transport);
    }

    /// Updates the number of groups that look for unknown peers. Tells the transport when it becomes 0, or is not 0 any
    /// more.
    fn count(&mut self, before: bool, now: bool, transport: &mut impl Transport) {
        let some = self.seeking > 0;
        self.seeking = self.seeking + usize::from(now) - usize::from(before);
        if some != (self.seeking > 0) {
            transport.take_introductions(!some);
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_net::Incarnation;
    use std::net::SocketAddr;

    use super::*;

    /// The first founder.
    const ONE: LocalMember = LocalMember { id: NodeId(1), identity: 0, remembers: true };

    #[derive(Default)]
    struct Peers {
        now: BTreeMap<u64, String>,
        calls: usize,
        takes_introductions: bool,
    }

    impl Transport for Peers {
        fn send(&mut self, _: GroupId, _: &mut Vec<Envelope>) {}

        fn set_peers(&mut self, peers: &BTreeMap<NodeId, String>) {
            self.now = peers.iter().map(|(id, address)| (id.0, address.clone())).collect();
            self.calls += 1;
        }

        fn take_introductions(&mut self, taken: bool) {
            self.takes_introductions = taken;
        }
    }

    impl Peers {
        fn ids(&self) -> Vec<u64> {
            self.now.keys().copied().collect()
        }
    }

    fn address(id: u64) -> (NodeId, String) {
        (NodeId(id), format!("host-{id}:7000"))
    }

    fn of(ids: &[u64]) -> Membership {
        let configured: Addresses = (1..=9).map(address).collect();
        member::founders(&ids.iter().map(|id| NodeId(*id)).collect::<Vec<_>>(), &configured)
    }

    fn own() -> (NodeId, MemberInfo) {
        (NodeId(1), MemberInfo::at("host-1:7000"))
    }

    fn seen() -> (watch::Sender<Addresses>, watch::Receiver<Addresses>) {
        watch::channel(Addresses::new())
    }

    #[test]
    fn who_is_removed_is_kept_in_touch_with_until_the_next_change() {
        let (published, seen) = seen();
        let mut roster = Roster::new([1, 2, 3].map(address).into(), own(), Doorkeeper::default());
        let (mut transport, group) = (Peers::default(), GroupId::FIRST);
        roster.enter(group, ONE, (LogIndex(1), &Membership::default()), published, &mut transport);
        assert_eq!(transport.ids(), [1, 2, 3], "somewhere to look first");
        roster.follow(group, (LogIndex(1), &of(&[1, 2, 3])), &mut transport);
        roster.follow(group, (LogIndex(1), &of(&[1, 2])), &mut transport);
        assert_eq!(transport.ids(), [1, 2, 3]);
        assert_eq!(*seen.borrow(), [1, 2].map(address).into());
        roster.follow(group, (LogIndex(1), &of(&[1, 2])), &mut transport);
        assert_eq!(transport.ids(), [1, 2]);
        roster.leave(group, &mut transport);
        assert!(transport.ids().is_empty() && roster.links.is_empty());
    }

    #[test]
    fn a_group_that_this_node_had_left_before_it_was_opened_keeps_nobody_out() {
        let (doorkeeper, group, at) = (Doorkeeper::default(), GroupId::FIRST, LogIndex(4));
        let mut roster = Roster::new(Addresses::new(), own(), doorkeeper.clone());
        let admits = || (doorkeeper.check().0)(NodeId(2), &Incarnation::default()).is_ok();
        roster.enter(group, ONE, (at, &of(&[2, 3]).with_identity(NodeId(2), 5)), seen().0, &mut Peers::default());
        assert!(!admits());
        roster.entered_settled(group, at);
        assert!(admits());
    }

    #[test]
    fn a_link_stays_as_long_as_any_group_needs_it() {
        let mut roster = Roster::new(Addresses::new(), own(), Doorkeeper::default());
        let mut transport = Peers::default();
        for (group, ids) in [(1, [1, 2, 3]), (2, [1, 3, 4]), (3, [1, 3, 4])] {
            roster.enter(GroupId(group), ONE, (LogIndex(1), &of(&ids)), seen().0, &mut transport);
        }
        assert_eq!((transport.ids(), transport.calls), (vec![1, 2, 3, 4], 2), "nothing changed with the third");
        // Twice, since removed members stay connected until the next change.
        for _ in 0..2 {
            roster.follow(GroupId(1), (LogIndex(1), &of(&[1, 2])), &mut transport);
            roster.follow(GroupId(2), (LogIndex(1), &of(&[1, 4])), &mut transport);
        }
        assert_eq!(transport.ids(), [1, 2, 3, 4], "the third has it");
        assert!(roster.concerns(GroupId(3), NodeId(3)) && !roster.concerns(GroupId(1), NodeId(3)));
        roster.leave(GroupId(3), &mut transport);
        assert_eq!(transport.ids(), [1, 2, 4]);
        roster.follow(GroupId(2), (LogIndex(1), &of(&[1, 4, 2])), &mut transport);
        roster.leave(GroupId(1), &mut transport);
        assert_eq!(transport.ids(), [1, 2, 4]);
    }

    #[test]
    fn the_address_that_was_heard_last_counts() {
        let mut roster = Roster::new(Addresses::new(), own(), Doorkeeper::default());
        let mut transport = Peers::default();
        for group in [1, 2] {
            roster.enter(GroupId(group), ONE, (LogIndex(1), &of(&[1, 2])), seen().0, &mut transport);
        }
        let info = MemberInfo::at("elsewhere:1").encode();
        roster.follow(GroupId(2), (LogIndex(1), &of(&[1, 2]).with_info(NodeId(2), info)), &mut transport);
        assert_eq!(transport.now[&2], "elsewhere:1");
    }

    #[test]
    fn another_group_does_not_override_the_address_that_the_home_group_has() {
        let mut roster = Roster::new(Addresses::new(), own(), Doorkeeper::default());
        roster.prefer_home();
        let mut transport = Peers::default();
        let moved = of(&[1, 2]).with_info(NodeId(2), MemberInfo::at("elsewhere:1").encode());
        roster.enter(GroupId::FIRST, ONE, (LogIndex(1), &moved), seen().0, &mut transport);
        roster.enter(GroupId(2), ONE, (LogIndex(1), &of(&[1, 2, 3])), seen().0, &mut transport);
        assert_eq!([&transport.now[&2], &transport.now[&3]], ["elsewhere:1", "host-3:7000"]);
    }

    /// The log of a node that joins begins with memberships of long ago. The present leader stays a peer until the log
    /// names it.
    #[test]
    fn who_joins_is_found_by_those_who_want_it_and_keeps_to_them_until_its_log_names_them() {
        let mut roster = Roster::new([address(4)].into(), own(), Doorkeeper::default());
        let (mut transport, group) = (Peers::default(), GroupId::FIRST);
        let (published, seen) = seen();
        let at = |id: u64| SocketAddr::from(([10, 0, 0, id as u8], 7));
        let own = LocalMember { id: NodeId(4), identity: 44, remembers: false };
        roster.enter(group, own, (LogIndex(1), &Membership::default()), published, &mut transport);
        assert!(transport.takes_introductions && transport.ids() == [4]);
        for id in [5, 6, 7] {
            roster.introduce(NodeId(id), &at(id).to_string(), &mut transport);
        }
        roster.led_by(group, Term(1), Some(NodeId(6)), &mut transport);
        assert_eq!((transport.ids(), &*transport.now[&6]), (vec![4, 5, 6, 7], "10.0.0.6:7"));
        assert_eq!(seen.borrow()[&NodeId(6)], "10.0.0.6:7", "clients are sent there");
        assert!(roster.concerns(group, NodeId(6)));
        for old in [of(&[1]), of(&[1, 2]), of(&[2]), of(&[2, 4]).with_identity(NodeId(4), 43)] {
            roster.follow(group, (LogIndex(1), &old), &mut transport);
        }
        assert!(transport.takes_introductions, "another had its id then");
        assert_eq!(transport.ids(), [2, 4, 5, 6, 7]);
        let joined = |ids: &[u64]| of(ids).with_identity(NodeId(4), 44);
        roster.follow(group, (LogIndex(1), &joined(&[2, 4, 5])), &mut transport);
        assert!(!transport.takes_introductions);
        assert_eq!((transport.ids(), &*transport.now[&5]), (vec![2, 4, 5, 6], "host-5:7000"), "6 leads, 7 is nobody");
        roster.introduce(NodeId(7), &at(7).to_string(), &mut transport);
        roster.follow(group, (LogIndex(1), &joined(&[4, 5, 6])), &mut transport);
        assert_eq!((transport.ids(), &*transport.now[&6]), (vec![2, 4, 5, 6], "host-6:7000"));
        roster.follow(group, (LogIndex(1), &joined(&[4, 5])), &mut transport);
        roster.follow(group, (LogIndex(1), &joined(&[4, 5])), &mut transport);
        assert_eq!(transport.ids(), [4, 5], "nothing is left of it");
        roster.leave(group, &mut transport);
        assert!(roster.links.is_empty());
    }

    /// Members were added while the node was away, and one of them leads.
    #[test]
    fn who_hears_no_leader_is_found_by_one_that_its_log_does_not_name() {
        let mut roster = Roster::new(Addresses::new(), own(), Doorkeeper::default());
        let (mut transport, group) = (Peers::default(), GroupId::FIRST);
        roster.enter(
            group,
            LocalMember { remembers: false, ..ONE },
            (LogIndex(1), &of(&[1, 2])),
            seen().0,
            &mut transport,
        );
        roster.led_by(group, Term(3), None, &mut transport);
        assert!(!transport.takes_introductions, "it may have lost its disk");
        roster.led_by(group, Term(3), Some(NodeId(2)), &mut transport);
        assert!(!transport.takes_introductions);
        roster.led_by(group, Term(3), None, &mut transport);
        assert!(transport.takes_introductions);
        for id in [4, 5] {
            roster.introduce(NodeId(id), "10.0.0.1:7", &mut transport);
        }
        assert_eq!(transport.ids(), [1, 2, 4, 5]);
        roster.led_by(group, Term(3), Some(NodeId(4)), &mut transport);
        assert_eq!((transport.ids(), transport.takes_introductions), (vec![1, 2, 4], false));
        roster.follow(group, (LogIndex(1), &of(&[1, 2, 3])), &mut transport);
        assert_eq!(transport.ids(), [1, 2, 3, 4], "its log has not come to that one yet");
        // After a recovery, former members may still take themselves for members.
        roster.led_by(group, Term(1_000_000_003), None, &mut transport);
        assert!(!transport.takes_introductions);
        roster.leave(group, &mut transport);
        assert!(roster.links.is_empty());
    }

    #[test]
    fn what_a_member_says_of_itself_is_forgotten_with_it() {
        let mut roster = Roster::new(Addresses::new(), own(), Doorkeeper::default());
        let mut transport = Peers::default();
        roster.enter(GroupId(1), ONE, (LogIndex(1), &of(&[1, 2, 3])), seen().0, &mut transport);
        let moved = |id: u64| (NodeId(id), MemberInfo::at("elsewhere:1"));
        assert!(roster.tells(moved(2).0, moved(2).1) && !roster.tells(moved(2).0, moved(2).1), "once");
        assert!(!roster.tells(moved(9).0, moved(9).1), "nobody");
        assert!(!roster.tells(NodeId(3), MemberInfo::at("\x1b[2J:1")), "no address");
        assert_eq!(roster.corrections(GroupId(1), &of(&[1, 2, 3])), [(NodeId(2), moved(2).1.encode())]);
        for members in [&[3][..], &[1, 2, 3]] {
            roster.follow(GroupId(1), (LogIndex(1), &of(members)), &mut transport);
        }
        assert!(roster.corrections(GroupId(1), &of(&[1, 2, 3])).is_empty(), "it is another now");
        let elsewhere = of(&[1, 2]).with_info(NodeId(1), moved(1).1.encode());
        assert_eq!(roster.corrections(GroupId(1), &elsewhere), [(NodeId(1), own().1.encode())], "itself it knows");
    }

    /// The log of a node that has replaced the only founder begins with that founder, who could elect itself.
    #[test]
    fn a_node_that_joins_takes_the_identity_0_only_when_it_has_caught_up() {
        use raft_core::{AppendEntries, Config, EntryKind, Input, Message, Recovered, Segment};
        let (mut roster, group) = (Roster::new(Addresses::new(), own(), Doorkeeper::default()), GroupId::FIRST);
        let joins = LocalMember { identity: 11, ..ONE };
        roster.enter(group, joins, (LogIndex::ZERO, &Membership::default()), seen().0, &mut Peers::default());
        let config = Config { identity: 11, ..Config::new(NodeId(1), 0) };
        let mut core = Core::new(config, Recovered::fresh(Membership::default()), Instant(0)).unwrap();
        let mut hear = |(term, index), membership: Membership, (leader_term, commit)| {
            let entries = Segment::pack(LogIndex(index), Term(term), EntryKind::Membership, &[membership.encode()]);
            let (prev_log, entries) = (core.status().last_log, entries.unwrap().into());
            let append = AppendEntries { epoch: 1, seq: index, prev_log, leader_commit: LogIndex(commit), entries };
            let body = Message::AppendEntries(append);
            core.step(
                Instant(0),
                Input::Message(Envelope { from: NodeId(2), to: NodeId(1), term: Term(leader_term), body }),
            );
            assert_eq!(core.last_index(), LogIndex(index));
            roster.own_identity(group, &core)
        };
        assert_eq!(hear((1, 1), of(&[1]), (1, 4)), None, "the leader has committed more");
        assert_eq!(hear((1, 2), of(&[1, 2]), (2, 1)), None, "a new leader does not know yet what is committed");
        let first = of(&[1, 2]);
        let corrected = member::corrections(&first, &BTreeMap::new(), |_| Some(7)).remove(0).1;
        assert_eq!(hear((2, 3), first.with_info(NodeId(1), corrected), (2, 3)), Some(11), "another directory is meant");
        assert_eq!(hear((2, 4), of(&[2]), (2, 4)), Some(11));
        assert_eq!(hear((2, 5), of(&[1, 2]), (2, 4)), Some(0));
        assert_eq!(hear((2, 6), of(&[1, 2]).with_identity(NodeId(1), 11), (2, 6)), Some(11));
    }

    /// A leader may send a snapshot to a founder before it misses the answers of that founder's lost disk.
    #[test]
    fn a_founder_is_no_voter_if_its_log_names_another_data_directory_for_it() {
        use raft_core::{Config, Recovered};
        let named = member::corrections(&of(&[1]), &BTreeMap::new(), |_| Some(7)).remove(0).1;
        let membership = of(&[1, 2]).with_info(NodeId(1), named);
        let core = Core::new(Config::new(NodeId(1), 0), Recovered::fresh(membership.clone()), Instant(0)).unwrap();
        let identities = [Some(7), Some(9), None].map(|incarnation| {
            let mut roster = Roster::new(Addresses::new(), own(), Doorkeeper::default());
            roster.check_disks(incarnation.map(DiskId));
            roster.enter(GroupId::FIRST, ONE, (LogIndex(1), &membership), seen().0, &mut Peers::default());
            roster.own_identity(GroupId::FIRST, &core)
        });
        assert_eq!(identities, [Some(0), Some(9), Some(0)]);
    }

    /// Two nodes with one id and different data directories: the link to the one that is no member is cut.
    #[test]
    fn who_turns_out_to_be_another_is_cut_off() {
        let shows = |data_dir| Incarnation { data_dir, ..Incarnation::default() };
        let doorkeeper = Doorkeeper::default();
        let check = doorkeeper.check();
        let mut roster = Roster::new(Addresses::new(), own(), doorkeeper);
        let mut transport = Peers::default();
        roster.enter(GroupId(1), ONE, (LogIndex(1), &of(&[1, 2])), seen().0, &mut transport);
        assert_eq!((check.0)(NodeId(2), &shows(5)), Ok(()));
        let calls = transport.calls;
        roster.enter(
            GroupId(2),
            ONE,
            (LogIndex(1), &of(&[1, 2]).with_identity(NodeId(2), 7)),
            seen().0,
            &mut transport,
        );
        assert_eq!((transport.calls, transport.ids()), (calls + 2, vec![1, 2]), "gone, and there again");
        assert!((check.0)(NodeId(2), &shows(5)).is_err() && (check.0)(NodeId(2), &shows(7)).is_ok());
        roster.enter(
            GroupId(3),
            ONE,
            (LogIndex(1), &of(&[1, 2]).with_identity(NodeId(2), 7)),
            seen().0,
            &mut transport,
        );
        assert_eq!(transport.calls, calls + 2);
    }
}
