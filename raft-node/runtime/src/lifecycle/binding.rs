//! How a cluster gets its UUID, and how a node is bound to it.
//!
//! The first leader draws the UUID, and writes it into the membership. A node keeps it in its [`Record`] once it knows
//! that membership to be committed. The record also has the addresses at which the cluster has admitted its members.

use std::collections::BTreeMap;
use std::io;
use std::time::SystemTime;

use raft_core::{GroupId, LogIndex, Membership, MembershipChange, NodeId, Raft as Core};
use raft_net::founding::{FoundingId, Stated};

use super::Lifecycle;
use super::event::{Action, Environment, Notice};
use crate::base::disk_id::DiskId;
use crate::founding::record::Record;
use crate::founding::start::{Log, at_start};
use crate::peers::beginning::Beginning;
use crate::peers::member;
use crate::peers::roster::Addresses;

/// What a node that can be bound starts with.
#[derive(Debug)]
pub(crate) struct HomeStart {
    /// As it was found on the disk.
    pub(crate) record: Record,
    pub(crate) disk: DiskId,
    /// A random UUID, for the case that this node is the first leader of its cluster.
    pub(crate) unused_id: FoundingId,
    /// Whether former members could call the node.
    pub(crate) is_reachable: bool,
}

/// The cluster that a node belongs to, or its search for that.
#[derive(Debug)]
pub(super) struct Binding {
    pub(super) record: Record,
    /// Whether the last attempt to store the record has failed.
    is_unsaved: bool,
    is_initial_member: bool,
    unused_id: FoundingId,
    /// Whether the log has reached the UUID that the node is bound to. That is committed, so it stays in the log.
    has_id_in_log: bool,
    /// How the cluster began, once the node is bound.
    pub(super) beginning: Option<Beginning>,
    /// The index of the membership that `beginning` and the record's addresses are from.
    followed: Option<LogIndex>,
    /// What the committed membership at this index says. Each turn of an unbound node needs it, and decoding is slow.
    committed: (LogIndex, Evidence),
}

impl Binding {
    pub(super) fn new(start: HomeStart, core: &Core, actions: &mut Vec<Action>) -> Self {
        let HomeStart { record: stored, disk, unused_id, .. } = start;
        let membership = core.membership().1;
        let is_initial_member = core.config().identity == 0;
        let mut record = at_start(stored.clone(), Log::new(core.config().id, disk, is_initial_member, membership));
        record.admitted = Some(admitted(record.admitted, membership));
        if stored != record && stored != Record::default() {
            actions.push(Action::Store(record.clone()));
        }
        let binding = Binding {
            record,
            is_unsaved: false,
            is_initial_member,
            unused_id,
            has_id_in_log: false,
            beginning: None,
            followed: None,
            committed: Default::default(),
        };
        actions.push(Action::State(binding.stated()));
        binding
    }

    /// What the node states to other nodes.
    pub(super) fn stated(&self) -> Stated {
        match self.record.id {
            None if self.is_initial_member => Stated::Founder,
            id => id.into(),
        }
    }

    /// Takes in the state of the home group, before its writes are carried out.
    pub(super) fn follow(&mut self, core: &Core, node: &impl Environment, actions: &mut Vec<Action>) {
        if self.record.id.is_none()
            && let Some(id) = binds_to(self.evidence(core, node))
        {
            self.record.id = Some(id);
            self.followed = None;
            actions.push(Action::Log(Notice::Bound(id)));
            actions.push(Action::Store(self.record.clone()));
            actions.push(Action::State(self.stated()));
        }
        self.has_id_in_log = self.has_id_in_log || self.record.id.is_some_and(|id| !lacks_id(core, id));
        let (index, membership) = core.membership();
        if self.followed.replace(index) == Some(index) {
            return;
        }
        self.beginning = self.record.id.and_then(|id| member::beginning(membership, id));
        let addresses = Some(admitted(self.record.admitted.clone(), membership));
        if self.record.admitted != addresses {
            self.record.admitted = addresses;
            actions.push(Action::Store(self.record.clone()));
        }
    }

    fn evidence(&mut self, core: &Core, node: &impl Environment) -> Evidence {
        let (index, membership) = core.membership();
        let is_committed = core.membership_settled() == index;
        if is_committed && self.committed.0 != index {
            let names_this_node = member::identity(membership, core.config().id) == self.record.disk.identity();
            let in_log = member::founding(membership);
            self.committed = (index, Evidence { in_log, names_this_node, ..Evidence::default() });
        }
        Evidence {
            of_leader: core.leader().and_then(|leader| node.stated_by(leader)?.id()),
            is_committed,
            has_caught_up: has_caught_up(core),
            ..self.committed.1
        }
    }

    /// Whether this is an initial member that has taken its UUID from a leader, and has yet to get the entry with it.
    pub(super) fn is_ahead_of_log(&self) -> bool {
        self.is_initial_member && self.record.id.is_some() && !self.has_id_in_log
    }

    /// Whether the cluster has admitted the member `peer` at this address.
    pub(super) fn has_admitted(&self, peer: NodeId, address: &str) -> bool {
        self.record.admitted.as_ref().and_then(|admitted| admitted.get(&peer)).is_some_and(|at| at == address)
    }

    /// The member `peer` has shown that it is at this address.
    pub(super) fn admit(&mut self, peer: NodeId, address: &str, actions: &mut Vec<Action>) {
        self.record.admitted.get_or_insert_default().insert(peer, address.to_owned());
        actions.push(Action::Store(self.record.clone()));
    }

    /// The log has the UUID too, so a node whose disk is full can do without the record for a while.
    pub(super) fn store_again_if_unsaved(&self, actions: &mut Vec<Action>) {
        if self.is_unsaved {
            actions.push(Action::Store(self.record.clone()));
        }
    }
}

impl Lifecycle {
    pub(super) fn stored(&mut self, result: io::Result<()>) {
        let Some(home) = &mut self.home else { return };
        let has_failed_before = std::mem::replace(&mut home.binding.is_unsaved, result.is_err());
        if let (Err(error), false) = (result, has_failed_before) {
            self.actions.push(Action::Log(Notice::CannotStore(error)));
        }
    }

    fn binding_of(&self, group: GroupId) -> Option<&Binding> {
        self.home.as_ref().filter(|_| group == GroupId::FIRST).map(|home| &home.binding)
    }

    /// Whether this node leads the `group` with this `core`, and is to commit the cluster UUID before any command.
    pub(crate) fn holds_commands(&self, group: GroupId, core: &Core) -> bool {
        // This keeps the membership from being decoded for each command.
        let Some(binding) = self.binding_of(group).filter(|binding| binding.record.id.is_none()) else { return false };
        // Without an entry of its own term, which a command would have to bring, a leader cannot change the membership.
        let can_change = core.is_leader() && core.config().no_op_on_election;
        let (index, membership) = core.membership();
        can_change && holds_commands(binding.stated(), index, member::founding(membership))
    }

    /// Makes sure that the membership of the home group has the cluster UUID after a `change` by this node as the leader.
    /// The first leader adds the cluster's beginning. `stated_by` is [`Environment::stated_by`].
    pub(crate) fn complete(
        &self,
        (group, core): (GroupId, &Core),
        stated_by: impl Fn(NodeId) -> Option<Stated>,
        wall_clock: SystemTime,
        change: &mut MembershipChange,
    ) {
        let Some(binding) = self.binding_of(group) else { return };
        let (index, membership) = core.membership();
        let others = || membership.members().into_iter().filter(|member| *member != core.config().id);
        let of_members = others().find_map(|member| stated_by(member)?.id()).filter(|_| !is_new_cluster(index));
        let known = id_to_log(binding.stated(), of_members, member::founding(membership));
        let all_are_connected = others().all(|member| stated_by(member).is_some());
        let Some(id) = known.or(draws_id(index, all_are_connected).then_some(binding.unused_id)) else { return };
        // Initial members that were given a snapshot count as restored.
        let is_restore = index == LogIndex(1) && core.log_start().index == LogIndex(1);
        let first = is_new_cluster(index).then(|| Beginning::at(wall_clock, is_restore));
        let beginning = member::beginning(membership, id).map(|beginning| beginning.begun(wall_clock)).or(first);
        member::keep_founding(membership, change, id, beginning);
    }
}

/// Whether the node leads, or has all that its leader has committed.
pub(super) fn has_caught_up(core: &Core) -> bool {
    core.is_leader() || core.has_caught_up()
}

/// The addresses at which the members count as admitted, if these were `known` to be.
///
/// An address that the operator has given for a new or a moved member may be anybody's, such as that of a recovered copy.
/// It counts once the member has answered there, or a new member has got its vote, for which it had to catch up. The
/// addresses that a log begins with count at once.
pub(super) fn admitted(known: Option<Addresses>, membership: &Membership) -> Addresses {
    let members = member::addresses(membership, &BTreeMap::new());
    let Some(mut admitted) = known else { return members };
    admitted.retain(|id, _| members.contains_key(id));
    for (id, address) in members.into_iter().filter(|(id, _)| membership.is_voter(*id)) {
        admitted.entry(id).or_insert(address);
    }
    admitted
}

/// What a node that is not bound yet knows of its cluster's UUID.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evidence {
    /// The UUID that its leader is bound to.
    pub(super) of_leader: Option<FoundingId>,
    /// The UUID in its newest membership.
    pub(super) in_log: Option<FoundingId>,
    /// Whether that membership is committed. If not, the next leader may replace it, and draw another UUID.
    pub(super) is_committed: bool,
    /// Whether that membership names this node's disk.
    pub(super) names_this_node: bool,
    pub(super) has_caught_up: bool,
}

/// The UUID to which a node binds itself.
pub(super) fn binds_to(evidence: Evidence) -> Option<FoundingId> {
    // A node that joins replays memberships from before a recovery, which have the former UUID.
    let is_present = evidence.names_this_node || evidence.has_caught_up;
    evidence.of_leader.or(evidence.in_log.filter(|_| evidence.is_committed && is_present))
}

/// The UUID that a leader keeps in the membership. `None` if there is none yet.
///
/// A leader of an earlier version may have dropped the UUID from the membership. A member that is bound still has it.
/// But the first leader of a cluster takes no member's UUID: it would pass its own log off as that cluster's.
pub(super) fn id_to_log(own: Stated, of_members: Option<FoundingId>, in_log: Option<FoundingId>) -> Option<FoundingId> {
    own.id().or(in_log).or(of_members)
}

/// Whether a log ends before the committed UUID `id`, or has another in its place. One that an earlier version has dropped
/// is not lacking.
pub(super) fn lacks_id(core: &Core, id: FoundingId) -> bool {
    let (index, membership) = core.membership();
    member::founding(membership).map_or(is_new_cluster(index), |logged| logged != id)
}

/// Whether a leader draws a UUID, if it [finds none](id_to_log).
///
/// In a cluster from an earlier version, a member that is not connected may be bound to a UUID that has been dropped. A
/// member that still runs such a version does not count as connected, so the UUID also shows that all are upgraded.
pub(super) fn draws_id(membership_index: LogIndex, all_are_connected: bool) -> bool {
    is_new_cluster(membership_index) || all_are_connected
}

/// The initial membership has the index 0, or 1 in the snapshot that the initial members were given.
fn is_new_cluster(membership_index: LogIndex) -> bool {
    membership_index <= LogIndex(1)
}

/// Whether a leader lets commands wait until it is bound. Then every log with a command has a committed UUID, and no
/// other cluster can overwrite it.
///
/// A cluster from an earlier version is not held up: its membership may be unable to change for a while.
pub(super) fn holds_commands(own: Stated, membership_index: LogIndex, in_log: Option<FoundingId>) -> bool {
    own.id().is_none() && (is_new_cluster(membership_index) || in_log.is_some())
}

/// Whether a node refuses an unbound `peer`. An initial member that the membership does not name was removed, and has lost
/// its disk since. It must not take the connection for a sign that it may bootstrap a cluster.
pub(crate) fn refuses_peer(own: Stated, peer: Stated, is_member: bool) -> bool {
    own.id().is_some() && peer == Stated::Founder && !is_member
}
