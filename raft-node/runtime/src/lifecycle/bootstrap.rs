//! The transitions of an initial member with an empty log, which keep an empty majority from bootstrapping a cluster.
//!
//! Such a member is either new, like its cluster, or has lost its disk. Only the other initial members can tell, and one
//! that does not answer may be the one that has the log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::{GroupId, Instant, LogIndex, NodeId, Raft as Core, Term};
use raft_net::CloseCode;
use raft_net::founding::{Answer, FoundingId, Stated};

use super::binding::lacks_id;
use super::event::{Action, Environment, Gate, Notice};
use super::standing::Refusal;
use super::{Lifecycle, State};

/// How a node waits that had no entry on its disk at its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// The time in which a node that runs, and can reach this one, has done so.
    pub(crate) timeout: Duration,
    /// Whether the operator has asked for a new cluster.
    pub(crate) is_requested: bool,
}

/// What other nodes have said about this one since its start.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// The peers that have admitted this node, and have not refused it afterwards.
    accepted_by: BTreeSet<NodeId>,
    /// The peers that know this node with another disk, and have not admitted it since they said so.
    barred_by: BTreeSet<NodeId>,
    /// The last answer at the address of each peer that has not admitted this node since.
    pub(super) answers: BTreeMap<NodeId, Answer>,
    /// The last bound node that has asked who is here. Its cluster has a member at this node's address.
    pub(super) sought_by: Option<NodeId>,
    /// The UUID that each member has stated while this node was unbound, unless it has refused this node since.
    bound_members: BTreeMap<NodeId, FoundingId>,
    /// When the wait for each initial member began. All groups share it.
    awaited_since: BTreeMap<NodeId, Instant>,
}

impl Contacts {
    /// Those of `members` that have not admitted this node.
    fn missing(&self, members: &[NodeId]) -> Vec<NodeId> {
        members.iter().copied().filter(|id| !self.accepted_by.contains(id)).collect()
    }
}

impl Lifecycle {
    /// Gives a group the state with which it begins.
    pub(super) fn open(&mut self, now: Instant, group: GroupId, node: &impl Environment) {
        let Some(core) = node.core(group) else { return };
        if group != GroupId::FIRST && self.home.is_some() && !self.is_bound(node) {
            self.standing.awaits_home = true;
            return self.enter(group, State::AwaitingHome);
        }
        if let Some(&peer) = self.contacts.barred_by.first().filter(|_| depends_on_others(core)) {
            return self.bar(group, peer);
        }
        let Some(wait) = self.wait.filter(|_| core.last_index() == LogIndex::ZERO) else {
            return self.enter(group, State::Active);
        };
        // A node with data in another group has kept its disk, so it does not wait for a member that is down.
        let needs_all = !wait.is_requested && !self.has_data;
        let others = others(core);
        if others.is_empty() {
            let is_alone = core.membership().1.contains(core.config().id);
            let can_be_sought = self.home.as_ref().is_some_and(|home| home.is_reachable);
            let listens = is_alone && needs_all && can_be_sought;
            self.standing.is_listening = listens;
            return self
                .enter(group, if listens { State::Listening { until: now + wait.timeout } } else { State::Active });
        }
        let missing = self.contacts.missing(&others);
        let until =
            missing.iter().map(|id| *self.contacts.awaited_since.entry(*id).or_insert(now) + wait.timeout).max();
        if needs_all {
            self.standing.awaited.extend(missing);
        }
        let state = self.advanced(now, group, State::Asking { others, until, needs_all });
        self.enter(group, state);
    }

    pub(super) fn accepted(&mut self, now: Instant, peer: NodeId, node: &impl Environment) {
        self.contacts.accepted_by.insert(peer);
        self.contacts.barred_by.remove(&peer);
        self.contacts.answers.remove(&peer);
        self.standing.awaited.remove(&peer);
        self.standing.refusals.remove(&peer);
        self.check_kept_out(now, node);
        self.advance_all(now);
        self.check_late(node);
    }

    pub(super) fn refused(&mut self, peer: NodeId, refusal: Refusal, node: &impl Environment) {
        self.contacts.accepted_by.remove(&peer);
        self.contacts.bound_members.remove(&peer);
        self.standing.refusals.insert(peer, refusal.clone());
        self.hasten_round();
        // Other codes bar nothing: a peer that has not opened a group yet says that this node is no member.
        if refusal.code != CloseCode::WrongIncarnation {
            return;
        }
        self.contacts.barred_by.insert(peer);
        self.standing.barred.get_or_insert((peer, refusal));
        for group in node.open_groups() {
            if *self.state(group) != State::Barred && node.core(group).is_some_and(depends_on_others) {
                self.bar(group, peer);
            }
        }
    }

    fn bar(&mut self, group: GroupId, peer: NodeId) {
        self.enter(group, State::Barred);
        self.actions.push(Action::Log(Notice::BarredBy(group, peer)));
    }

    /// The `peer` takes part in the group, so the group exists, or may be bootstrapped. If that peer has admitted this
    /// node, this node is only late.
    pub(super) fn heard(&mut self, now: Instant, group: GroupId, peer: NodeId) {
        if let State::Asking { others, until, needs_all: true } = self.state(group).clone()
            && self.contacts.accepted_by.contains(&peer)
        {
            self.standing.awaited.retain(|id| !others.contains(id));
            let state = self.advanced(now, group, State::Asking { others, until, needs_all: false });
            self.enter(group, state);
        }
    }

    /// Keeps an empty home group from bootstrapping a cluster beside another one, or releases it.
    pub(super) fn check_kept_out(&mut self, now: Instant, node: &impl Environment) {
        let (Some(home), Some(core)) = (&self.home, node.core(GroupId::FIRST)) else { return };
        // A lone initial member is kept out by calls, whatever the callers answer when it asks them in turn.
        if self.state(GroupId::FIRST).gate() == Gate::Closed {
            return;
        }
        let is_bound = |peer: &NodeId| node.stated_by(*peer).is_some_and(|stated| stated.id().is_some());
        let is_admitted = home.binding.stated().id().is_some() || self.contacts.accepted_by.iter().any(is_bound);
        let by = kept_out_by(&self.contacts.answers, is_admitted).filter(|_| is_empty_initial_member(core));
        let before = std::mem::replace(&mut self.standing.kept_out_by, by);
        if before == by || *self.state(GroupId::FIRST) == State::Barred {
            return;
        }
        match by {
            Some(peer) => {
                self.enter(GroupId::FIRST, State::KeptOut);
                self.actions.push(Action::Log(Notice::KeptOutBy(peer)));
            }
            None => self.open(now, GroupId::FIRST, node),
        }
    }

    /// Keeps an initial member from leading while its log lacks a cluster UUID that it or another member is bound to.
    ///
    /// That UUID is committed, so the node can win no election by Raft's rules. It could win with the vote of a lost disk,
    /// and would then overwrite the cluster's log.
    pub(super) fn check_late(&mut self, node: &impl Environment) {
        let (Some(home), Some(core)) = (&self.home, node.core(GroupId::FIRST)) else { return };
        let mut is_late = home.binding.is_ahead_of_log();
        if home.binding.stated() == Stated::Founder {
            let stated = others(core).into_iter().filter_map(|peer| Some((peer, node.stated_by(peer)?.id()?)));
            self.contacts.bound_members.extend(stated);
            is_late = self.contacts.bound_members.values().any(|id| lacks_id(core, *id));
        }
        match (self.state(GroupId::FIRST), is_late) {
            (State::Active, true) => {
                self.enter(GroupId::FIRST, State::Late);
                self.actions.push(Action::Log(Notice::Late));
            }
            (State::Late, false) => self.enter(GroupId::FIRST, State::Active),
            _ => {}
        }
    }

    /// Ends the waits that are over.
    pub(super) fn advance_all(&mut self, now: Instant) {
        self.earliest_deadline = Instant::NEVER;
        for (group, state) in self.states.clone() {
            let state = self.advanced(now, group, state);
            self.enter(group, state);
        }
    }

    /// What becomes of a group's `state` by `now`.
    fn advanced(&mut self, now: Instant, group: GroupId, state: State) -> State {
        match state {
            State::Asking { others, mut until, needs_all } => {
                let missing = self.contacts.missing(&others);
                let has_timed_out = until.take_if(|until| now >= *until).is_some();
                if missing.is_empty() || until.is_none() && !needs_all {
                    return State::Active;
                }
                if has_timed_out {
                    self.actions.push(Action::Log(Notice::Awaits(group, missing)));
                }
                State::Asking { others, until, needs_all }
            }
            State::Listening { until } if now >= until => {
                self.standing.is_listening = false;
                self.standing.kept_out_by = self.contacts.sought_by.or(self.contacts.barred_by.first().copied());
                let Some(caller) = self.standing.kept_out_by else { return State::Active };
                self.actions.push(Action::Log(Notice::SoughtBy(caller)));
                State::Sought
            }
            unchanged => unchanged,
        }
    }
}

/// The peer that keeps an empty initial member from bootstrapping a cluster, by the last `answers` of the listed peers.
///
/// A member that `is_admitted` by a bound node bootstraps nothing: it is late for a cluster that exists.
pub(super) fn kept_out_by(answers: &BTreeMap<NodeId, Answer>, is_admitted: bool) -> Option<NodeId> {
    let refusing = answers.iter().find(|(_, answer)| answer.has_committed && !answer.admits);
    refusing.map(|(peer, _)| *peer).filter(|_| !is_admitted)
}

/// Whether only the other initial members can tell if this node has lost its disk: nothing was ever written in the group.
pub(crate) fn depends_on_others(core: &Core) -> bool {
    core.current_term() == Term(0) && is_empty_initial_member(core)
}

/// Whether this node is one of several initial members, and has no entry. A node that joins knows of no members at first.
///
/// Without pre-votes it may have a term all the same, from campaigning alone.
fn is_empty_initial_member(core: &Core) -> bool {
    core.last_index() == LogIndex::ZERO && !others(core).is_empty()
}

/// The other members.
fn others(core: &Core) -> Vec<NodeId> {
    let own = core.config().id;
    core.membership().1.members().into_iter().filter(|id| *id != own).collect()
}
