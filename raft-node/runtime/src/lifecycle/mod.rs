//! The life of a running node: whether it may bootstrap a cluster, which cluster it belongs to, and when it must stop.
//!
//! Raft assumes that a server keeps its disk, and that there is one cluster. Operators wipe, copy, restore and recover
//! disks, so neither holds by itself. [`Lifecycle`] restores both assumptions. Like the core it does no I/O: it takes an
//! [`Event`] and the time, looks at its [`Environment`], and returns [`Action`]s, which the event loop carries out.
//!
//! # States
//!
//! Each open group is in one [`State`], and the state of the home group is that of the node. At its start a group takes
//! the first row that applies. "Empty" means that this node is an initial member of the group, and has no entry of it.
//! "Patient" means that the node has no entry in any group, and the operator has not asked for a new cluster.
//!
//! | from | when | to |
//! |---|---|---|
//! | start | it is not the home group, and the node is not bound yet | `AwaitingHome` |
//! | any | it is empty, has no term and is not alone, and a peer knows the node with another disk | `Barred` |
//! | start | it is empty and alone, and the node is patient and can be called | `Listening` |
//! | start | it is empty and not alone, and the node had no entry at its start | `Asking` |
//! | start | otherwise | `Active` |
//! | `Listening` | no node of a cluster has looked for a member here in time | `Active` |
//! | `Listening` | one has | `Sought` |
//! | `Asking` | all other initial members have admitted it | `Active` |
//! | `Asking` | its time is over, and the node is not patient, or a peer that takes part has admitted it | `Active` |
//! | `Active` | it is an initial member, and it or another member is bound to a UUID that its log lacks | `Late` |
//! | `Late` | its log has that UUID | `Active` |
//! | `Asking`, `Active`, `Late` | it is empty, and a cluster that does not admit it answers at a peer's address | `KeptOut` |
//! | `KeptOut` | that peer answers differently, or admits it | as at the start |
//! | `AwaitingHome` | the node is bound, and its home group has an entry | as at the start |
//! | `Active` | its cluster was restored, and the original was serving first | `Yielding` |
//!
//! `Sought` and `Barred` last until the next start. The node stops at the end of `Yielding`, and in any state if it finds a
//! member's address taken by a node that was recovered from its cluster.
//!
//! Apart from its state, a node is *bound* to a cluster UUID ([`FoundingId`](raft_net::founding::FoundingId)), or not yet.
//! The binding is stored, so it outlasts restarts and repairs. Only a node with a home group, the built-in storage and the
//! built-in transport is ever bound. On other nodes a group is only ever `Asking`, `Barred` or `Active`, so the first
//! invariant holds there except for late members, and the others do not apply.
//!
//! # Invariants, and why they hold
//!
//! 1. **A node that has lost its disk helps no election.** It has forgotten its votes and acknowledgements. Peers that
//!    knew its former disk [refuse it](crate::peers::admission), but peers that are empty themselves cannot. So an empty
//!    initial member takes no part until *all* other initial members have admitted it. If any of them still has the log,
//!    that one refuses it, and an empty majority never forms. The operator's request for a new cluster waives only the
//!    answers that do not come. A member that is late for the bootstrap has met no disk, and would count the vote of one
//!    that was lost. So it does not lead before it has the log of the cluster that has admitted it.
//! 2. **No entry passes between clusters.** Each bootstrap, restore and recovery draws a new UUID. A leader holds commands
//!    back until the UUID is committed, and a follower stores it ahead of any later entry. So each log with a command is
//!    bound, and the transport connects no nodes that are bound differently.
//! 3. **A binding never changes while the node runs.** A node takes only a UUID that is committed, or that its leader is
//!    bound to, and so is committed too. No later leader can replace such a UUID.
//! 4. **Of two clusters that claim one member's address, one stops.** The former members ask who is at that address, and
//!    the node there decides for both sides. A recovered node has the newest data that the operator could find, so it
//!    continues. A restored node has older data, so it continues only if it was serving first.
//!
//! What the invariants cannot cover is listed under "Known gaps" in the manual. The model test runs this state machine
//! under an operator who does everything else.

// Each module imports only those above it, and the types here.
pub(crate) mod standing;

pub(crate) mod event;

mod binding;
mod seniority;

mod bootstrap;
mod split_brain;

pub mod exit;

use std::collections::BTreeMap;

use raft_core::{GroupId, Instant, LogIndex, NodeId};

use self::binding::Binding;
pub(crate) use self::binding::{HomeStart, refuses_peer};
use self::bootstrap::Contacts;
pub(crate) use self::bootstrap::{Wait, depends_on_others};
use self::event::{Action, Environment, Event, Gate};
use self::split_brain::Inquirer;
use self::standing::Standing;

/// Whether this node takes part in a group, and if not, why.
#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// It is the only initial member, and listens `until` then for members that it may have had.
    Listening { until: Instant },
    /// It is the only initial member, and a node of an existing cluster has looked for a member at its address.
    Sought,
    /// It waits for the `others` among the initial members to admit it.
    ///
    /// From `until` on it does without those that have not answered, unless it `needs_all`. `until` is `None` once that
    /// time has passed.
    Asking { others: Vec<NodeId>, until: Option<Instant>, needs_all: bool },
    /// A cluster that does not admit it runs at the address of another initial member.
    KeptOut,
    /// A peer knows it with another disk, so it has forgotten what it promised.
    Barred,
    /// The node is not bound yet, so its peers may belong to any cluster.
    AwaitingHome,
    /// It or another member is bound to a cluster UUID that its log lacks. It votes and follows, but must not lead.
    Late,
    /// It takes part.
    Active,
    /// Its cluster was restored, and the cluster of the node `to` continues. It tells its peers so `until` then.
    Yielding { to: NodeId, until: Instant },
}

impl State {
    fn gate(&self) -> Gate {
        match self {
            State::Active => Gate::Open,
            State::Late => Gate::Follower,
            State::Asking { .. } | State::KeptOut | State::Barred | State::Yielding { .. } => Gate::NoInput,
            State::Listening { .. } | State::Sought | State::AwaitingHome => Gate::Closed,
        }
    }

    fn deadline(&self) -> Instant {
        match self {
            State::Listening { until } | State::Asking { until: Some(until), .. } | State::Yielding { until, .. } => {
                *until
            }
            _ => Instant::NEVER,
        }
    }
}

/// The state machine of one node, from its start to its end. See the [module](self).
#[derive(Debug)]
pub(crate) struct Lifecycle {
    /// The open groups that are not [`State::Active`].
    states: BTreeMap<GroupId, State>,
    /// No deadline in `states` is earlier.
    earliest_deadline: Instant,
    contacts: Contacts,
    /// `None` if the node had an entry at its start, or if the user provides storage and transport.
    wait: Option<Wait>,
    /// Whether a group has had an entry since the start.
    has_data: bool,
    /// Whether such an entry is durable, so that the operator's request for a new cluster has done its work.
    has_durable_data: bool,
    /// `None` for a node that is never bound, and after the end of the home group.
    home: Option<Home>,
    /// Goes to the handles at the end of a step, if it differs from `published`.
    standing: Standing,
    published: Standing,
    /// The result of the step that is under way.
    actions: Vec<Action>,
}

/// What only a node with a cluster UUID keeps.
#[derive(Debug)]
struct Home {
    binding: Binding,
    inquirer: Inquirer,
    /// Whether former members could call this node.
    is_reachable: bool,
}

impl Lifecycle {
    pub(crate) fn new(wait: Option<Wait>) -> Self {
        Lifecycle {
            states: BTreeMap::new(),
            earliest_deadline: Instant::NEVER,
            contacts: Contacts::default(),
            wait,
            has_data: false,
            has_durable_data: false,
            home: None,
            standing: Standing::default(),
            published: Standing::default(),
            actions: Vec::new(),
        }
    }

    /// When [`Event::Time`] is due.
    pub(crate) fn deadline(&self) -> Instant {
        let next_round = self.home.as_ref().map_or(Instant::NEVER, |home| home.inquirer.next_round());
        self.earliest_deadline.min(next_round)
    }

    /// Whether the turns of this group are to be [reported](Event::Turn).
    pub(crate) fn watches(&self, group: GroupId) -> bool {
        !self.has_durable_data || group == GroupId::FIRST && self.home.is_some()
    }

    /// Takes in an event. The actions are to be carried out in their order.
    #[must_use]
    pub(crate) fn step(&mut self, now: Instant, event: Event, node: &impl Environment) -> Vec<Action> {
        match event {
            Event::HomeOpened(start) => {
                self.begin_home(now, start, node);
                self.open(now, GroupId::FIRST, node);
            }
            Event::Opened(group) => self.open(now, group, node),
            Event::Closed(group) => {
                self.states.remove(&group);
                self.home.take_if(|_| group == GroupId::FIRST);
            }
            Event::Turn(group) => self.turn(now, group, node),
            Event::Accepted(peer) => self.accepted(now, peer, node),
            Event::Refused(peer, refusal) => self.refused(peer, refusal, node),
            Event::Heard { group, peer } => self.heard(now, group, peer),
            Event::Asked(inquiry) => self.answer(now, inquiry, node),
            Event::Answered { peer, address, answer } => self.answered(now, peer, &address, answer, node),
            Event::Stored(result) => self.stored(result),
            Event::Time => {
                self.advance_all(now);
                self.run_round(now, node);
            }
        }
        if self.standing != self.published {
            self.published.clone_from(&self.standing);
            self.actions.push(Action::Publish(self.standing.clone()));
            self.hasten_round();
        }
        std::mem::take(&mut self.actions)
    }

    fn begin_home(&mut self, now: Instant, start: HomeStart, node: &impl Environment) {
        let Some(core) = node.core(GroupId::FIRST) else { return };
        let is_reachable = start.is_reachable;
        let binding = Binding::new(start, core, &mut self.actions);
        let inquirer = Inquirer::new(now, binding.stated());
        self.home = Some(Home { binding, inquirer, is_reachable });
        self.turn(now, GroupId::FIRST, node);
    }

    fn turn(&mut self, now: Instant, group: GroupId, node: &impl Environment) {
        let Some(core) = node.core(group) else { return };
        self.has_data |= core.last_index() > LogIndex::ZERO;
        if !self.has_durable_data && core.durable_index() > LogIndex::ZERO {
            self.has_durable_data = true;
            self.actions.push(Action::DeleteBootstrapRequest);
        }
        let Some(home) = self.home.as_mut().filter(|_| group == GroupId::FIRST) else { return };
        home.inquirer.follow(now, core);
        home.binding.follow(core, node, &mut self.actions);
        self.check_late(node);
        if self.standing.awaits_home && self.is_bound(node) {
            self.standing.awaits_home = false;
            for group in self.groups_in(|state| *state == State::AwaitingHome) {
                self.open(now, group, node);
            }
        }
    }

    /// Whether the node has a cluster UUID, and an entry of that cluster. The UUID alone may be left from a lost log.
    fn is_bound(&self, node: &impl Environment) -> bool {
        let has_id = self.home.as_ref().is_some_and(|home| home.binding.stated().id().is_some());
        has_id && node.core(GroupId::FIRST).is_some_and(|core| core.last_index() > LogIndex::ZERO)
    }

    fn state(&self, group: GroupId) -> &State {
        self.states.get(&group).unwrap_or(&State::Active)
    }

    fn groups_in(&self, is_wanted: impl Fn(&State) -> bool) -> Vec<GroupId> {
        self.states.iter().filter(|(_, state)| is_wanted(state)).map(|(group, _)| *group).collect()
    }

    /// The only way in which a state changes.
    fn enter(&mut self, group: GroupId, state: State) {
        let before = self.state(group);
        debug_assert!(!matches!(before, State::Barred) || state == State::Barred, "only a restart ends {before:?}");
        if before.gate() != state.gate() {
            self.actions.push(Action::SetGate(group, state.gate()));
        }
        self.earliest_deadline = self.earliest_deadline.min(state.deadline());
        if state == State::Active {
            self.states.remove(&group);
        } else {
            self.states.insert(group, state);
        }
    }
}

#[cfg(test)]
mod tests;
