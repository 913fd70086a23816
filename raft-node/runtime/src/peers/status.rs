//! What the other nodes make of this one: which of them refuse it, and whether it may take part in a group of which its
//! disk has nothing.
//!
//! A founder with an empty disk is either new, like its cluster, or has lost its disk, and with it its votes and
//! acknowledgements. Only the other founders can tell. So it neither stands for election nor votes before it has asked
//! them, and never if one of them knows it with another data directory. Otherwise two founders that have both lost
//! their disks could elect each other, without the nodes that still have the log.
//!
//! A founder that does not answer may be the one that has the log. So a node without any data waits for all founders,
//! unless the operator has [asked for a new cluster](crate::startup::Marker::NewCluster). A lone founder has nobody to ask, and
//! listens for members that it may have had.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::{Instant, LogIndex, NodeId, Raft as Core, Term};
use raft_net::CloseCode;
use raft_net::founding::Foundings;
use tokio::sync::watch;

/// Why a peer refuses this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refusal {
    /// What is wrong with this node.
    pub code: CloseCode,
    /// The peer's explanation, for people: a few hundred printable ASCII characters at most.
    pub reason: String,
}

/// Which nodes refuse this one, and why. See [`Raft::standing`](crate::Raft::standing).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Standing {
    /// The peers that refuse this node. A peer stays here until it lets this node in.
    pub refusals: BTreeMap<NodeId, Refusal>,
    /// The first peer since the start that knew this node with another data directory, if there was one.
    ///
    /// This node then takes no part in groups that it should have founded and of which its disk has nothing:
    ///
    /// - in groups that are open at that moment, until the node is started again;
    /// - in groups that are opened later, if one of the peers that said so has not let it in by then.
    ///
    /// Remove the node from these groups, move its data directory aside, and start it to join them.
    pub barred: Option<(NodeId, Refusal)>,
    /// For a founder with an empty disk: a peer at whose address a cluster runs that does not admit this node. For a lone
    /// founder: a node whose cluster has a member at this node's address.
    ///
    /// This node then begins no cluster. That lasts until it is started again, or gets another answer from that peer.
    pub kept_out_by: Option<NodeId>,
    /// For a founder without any data: the other founders that have not answered yet. This node begins no cluster
    /// without their answers.
    pub awaited: BTreeSet<NodeId>,
    /// Whether this node is a lone founder without any data that still listens for members of a former cluster.
    pub is_listening: bool,
    /// Whether groups wait for the [home group](crate::NodeBuilder::home_group) to give this node its founding id.
    pub awaits_home: bool,
}

/// Whether this node takes part in a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Participation {
    /// It takes part.
    Free,
    /// It waits for the other founders to let it in. Meanwhile the core is told nothing: no message, no request, no time.
    ///
    /// From `until` on it does without those that have not answered, unless it `needs_all`. `until` is `None` once
    /// that time has passed.
    Asks { others: Vec<NodeId>, until: Option<Instant>, needs_all: bool },
    /// It is the only founder, and listens `until` then. Meanwhile the core is told nothing.
    Listens { until: Instant },
    /// It is the only founder, and has been called: see [`Standing::kept_out_by`].
    Sought,
    /// It takes no part: its disk was lost, and with it its votes and acknowledgements.
    Barred,
    /// It takes no part for now: see [`Standing::kept_out_by`].
    KeptOut,
    /// It takes no part until the home group has bound the node. Before that, the peers may be of any cluster.
    AwaitsHome,
}

impl Participation {
    pub(crate) fn is_free(&self) -> bool {
        matches!(self, Participation::Free)
    }

    /// Whether the outputs of the core must wait. A lone voter stands for election as soon as its core is made.
    pub(crate) fn holds_outputs(&self) -> bool {
        matches!(self, Participation::Listens { .. } | Participation::Sought | Participation::AwaitsHome)
    }

    /// When the group needs a turn of the loop at the latest. `own` is the deadline of its driver.
    pub(crate) fn deadline(&self, own: impl FnOnce() -> Instant) -> Instant {
        match self {
            Participation::Free => own(),
            Participation::Asks { until, .. } => until.unwrap_or(Instant::NEVER),
            Participation::Listens { until } => *until,
            Participation::Sought | Participation::Barred | Participation::KeptOut | Participation::AwaitsHome => {
                Instant::NEVER
            }
        }
    }
}

/// How a node waits that had no entry on its disk at its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// The time in which a node that runs, and can reach this one, has done so.
    pub(crate) patience: Duration,
    /// Whether this node may begin a group without the founders that do not answer: the operator has asked for a new
    /// cluster, or the node has got entries in another group.
    pub(crate) may_begin: bool,
}

/// Which peers have let this node in, and which have refused it.
#[derive(Debug)]
pub(crate) struct Reception {
    published: watch::Sender<Standing>,
    /// Peers that have let this node in since its start, and have not refused it afterwards.
    accepted: BTreeSet<NodeId>,
    /// Peers that know this node with another data directory, and have not let it in since they said so.
    estranged: BTreeSet<NodeId>,
    /// `None` if there is no need to wait: see [`new`](Self::new).
    wait: Option<Wait>,
    /// Tells a lone founder who has called. `None` if no former member can call.
    callers: Option<Foundings>,
    /// When the wait for each founder began.
    asked: BTreeMap<NodeId, Instant>,
}

impl Reception {
    /// `wait` is `None` if there was an entry on the disk at the start, or if the user has provided storage and
    /// transport, and is responsible for this.
    pub(crate) fn new(wait: Option<Wait>) -> Self {
        let published = watch::Sender::new(Standing::default());
        let (accepted, estranged) = (BTreeSet::new(), BTreeSet::new());
        Reception { published, accepted, estranged, wait, callers: None, asked: BTreeMap::new() }
    }

    /// Makes a lone founder listen for the calls that this transport notes.
    pub(crate) fn listen_to(&mut self, callers: Foundings) {
        self.callers = Some(callers);
    }

    /// The node has an entry now, so groups that are opened later do not wait for a founder that is down.
    pub(crate) fn has_data(&mut self) {
        if let Some(wait) = &mut self.wait {
            wait.may_begin = true;
        }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Standing> {
        self.published.subscribe()
    }

    pub(crate) fn accepted(&mut self, peer: NodeId) {
        self.accepted.insert(peer);
        self.estranged.remove(&peer);
        self.published.send_if_modified(|standing| {
            let was_awaited = standing.awaited.remove(&peer);
            standing.refusals.remove(&peer).is_some() || was_awaited
        });
    }

    /// The peers that have let this node in.
    pub(crate) fn accepted_by(&self) -> impl Iterator<Item = NodeId> {
        self.accepted.iter().copied()
    }

    /// Sets [`Standing::awaits_home`].
    pub(crate) fn await_home(&mut self, awaits: bool) {
        self.published.send_if_modified(|standing| std::mem::replace(&mut standing.awaits_home, awaits) != awaits);
    }

    /// Sets [`Standing::kept_out_by`]. Returns whether that has changed.
    pub(crate) fn keep_out(&mut self, by: Option<NodeId>) -> bool {
        self.published.send_if_modified(|standing| std::mem::replace(&mut standing.kept_out_by, by) != by)
    }

    /// Notes that a peer refuses this node. Returns whether that bars it from groups of which its disk has nothing.
    pub(crate) fn refused(&mut self, peer: NodeId, code: CloseCode, reason: String) -> bool {
        self.accepted.remove(&peer);
        // Other codes do not bar it: a peer that has not opened the group yet says that this node is no member.
        let is_another = code == CloseCode::WrongIncarnation;
        let refusal = Refusal { code, reason };
        if is_another {
            self.estranged.insert(peer);
        }
        self.published.send_modify(|standing| {
            if is_another && standing.barred.is_none() {
                standing.barred = Some((peer, refusal.clone()));
            }
            standing.refusals.insert(peer, refusal);
        });
        is_another
    }

    /// Whether this node takes part in a group that is being opened.
    pub(crate) fn participation(&mut self, now: Instant, core: &Core) -> Participation {
        if is_lone_empty_founder(core) {
            return self.of_lone_founder(now);
        }
        if !is_empty_founder(core) {
            return Participation::Free;
        }
        if depends_on_others(core) && !self.estranged.is_empty() {
            return Participation::Barred;
        }
        if self.published.borrow().kept_out_by.is_some() {
            return Participation::KeptOut;
        }
        let Some(Wait { patience, may_begin }) = self.wait else { return Participation::Free };
        let others = others(core);
        let missing = self.missing(&others);
        let until = missing.iter().map(|id| *self.asked.entry(*id).or_insert(now) + patience).max();
        if until.is_none() {
            return Participation::Free;
        }
        if !may_begin {
            self.published.send_modify(|standing| standing.awaited.extend(missing));
        }
        Participation::Asks { others, until, needs_all: !may_begin }
    }

    fn of_lone_founder(&mut self, now: Instant) -> Participation {
        let Some(wait) = self.wait.filter(|wait| !wait.may_begin && self.callers.is_some()) else {
            return Participation::Free;
        };
        self.published.send_modify(|standing| standing.is_listening = true);
        Participation::Listens { until: now + wait.patience }
    }

    /// Those of the founders that have not let this node in.
    fn missing(&self, others: &[NodeId]) -> Vec<NodeId> {
        others.iter().copied().filter(|id| !self.accepted.contains(id)).collect()
    }

    /// Notes that `peer` has sent a message in a group for which this node still waits.
    ///
    /// The peer takes part, so the group runs, or may begin. If that peer lets this node in, this node is only late.
    pub(crate) fn hears(&mut self, peer: NodeId, participation: &mut Participation) {
        if let Participation::Asks { others, needs_all: needs_all @ true, .. } = participation
            && self.accepted.contains(&peer)
        {
            *needs_all = false;
            self.published.send_modify(|standing| standing.awaited.retain(|id| !others.contains(id)));
        }
    }

    /// Moves a group on that waits.
    pub(crate) fn advance(&mut self, now: Instant, participation: &mut Participation) -> Option<Advance> {
        match participation {
            Participation::Asks { others, until, needs_all } => {
                let missing = self.missing(others);
                let is_due = until.take_if(|until| now >= *until).is_some();
                if missing.is_empty() || until.is_none() && !*needs_all {
                    *participation = Participation::Free;
                    return Some(Advance::HasAsked);
                }
                is_due.then_some(Advance::WaitsFor(missing))
            }
            Participation::Listens { until } if now >= *until => {
                let caller = self.callers.as_ref().and_then(Foundings::sought_by);
                let caller = caller.or(self.estranged.first().copied());
                self.published.send_modify(|standing| {
                    standing.is_listening = false;
                    standing.kept_out_by = caller;
                });
                *participation = if caller.is_some() { Participation::Sought } else { Participation::Free };
                caller.map(Advance::SoughtBy)
            }
            _ => None,
        }
    }
}

/// What has just become of a group that waits.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Advance {
    /// It takes part now, so its election timeout begins.
    HasAsked,
    /// These founders have had time to answer, and it goes on waiting for them.
    WaitsFor(Vec<NodeId>),
    /// It is a lone founder, and begins no cluster, because this node has looked for a member here.
    SoughtBy(NodeId),
}

/// Whether only the other founders can tell if this node has lost its disk.
///
/// That is so if nothing was ever written in a group that this node has founded together with others. (A node that
/// joins a group knows of no members at first.)
pub(crate) fn depends_on_others(core: &Core) -> bool {
    core.current_term() == Term(0) && is_empty_founder(core)
}

/// Whether this node has founded a group together with others, and has no entry of it. Without pre-votes it may have a
/// term all the same, from standing for election alone.
pub(crate) fn is_empty_founder(core: &Core) -> bool {
    core.last_index() == LogIndex::ZERO && !others(core).is_empty()
}

/// Whether this node has founded a group alone, and has no entry of it.
fn is_lone_empty_founder(core: &Core) -> bool {
    core.last_index() == LogIndex::ZERO && core.membership().1.members() == [core.config().id]
}

/// The other members.
fn others(core: &Core) -> Vec<NodeId> {
    let own = core.config().id;
    core.membership().1.members().into_iter().filter(|id| *id != own).collect()
}

#[cfg(test)]
mod tests {
    use raft_core::{Config, HardState, Membership, Recovered};

    use super::*;

    /// The operator has asked for a new cluster.
    const ASKED: Wait = Wait { patience: Duration::from_secs(5), may_begin: true };
    const UNASKED: Wait = Wait { may_begin: false, ..ASKED };

    fn at(millis: u64) -> Instant {
        Instant::from_millis(millis)
    }

    fn core(ids: &[u64], term: u64) -> Core {
        let mut recovered = Recovered::fresh(Membership::of_voters(ids.iter().map(|id| NodeId(*id))));
        recovered.hard_state = HardState { current_term: Term(term), voted_for: None };
        Core::new(Config::new(NodeId(1), 0), recovered, at(0)).unwrap()
    }

    fn refuse(reception: &mut Reception, peer: u64, code: CloseCode) -> bool {
        reception.refused(NodeId(peer), code, "because".into())
    }

    fn awaited(reception: &Reception) -> Vec<u64> {
        reception.watch().borrow().awaited.iter().map(|id| id.0).collect()
    }

    #[test]
    fn a_founder_that_was_asked_to_begin_waits_for_the_others_only_for_a_while() {
        let mut reception = Reception::new(Some(ASKED));
        let mut participation = reception.participation(at(100), &core(&[1, 2, 3], 0));
        assert_eq!(participation.deadline(|| at(1)), at(5100), "its own time does not run");
        reception.accepted(NodeId(2));
        assert_eq!(reception.advance(at(200), &mut participation), None, "node 3 has not been heard");
        reception.accepted(NodeId(3));
        assert_eq!(reception.advance(at(200), &mut participation), Some(Advance::HasAsked));
        assert_eq!(participation.deadline(|| at(900)), at(900));
        assert_eq!(reception.advance(at(200), &mut participation), None, "once is enough");
        // The next group need not ask those who have answered, nor wait for the others as long again.
        assert!(reception.participation(at(300), &core(&[1, 2, 3], 0)).is_free());
        let mut next = reception.participation(at(300), &core(&[1, 2, 4], 0));
        assert_eq!(next.deadline(|| at(1)), at(5300));
        assert_eq!(reception.participation(at(400), &core(&[1, 4], 0)).deadline(|| at(1)), at(5300));
        assert_eq!(reception.advance(at(5300), &mut next), Some(Advance::HasAsked), "node 4 was given its time");
    }

    #[test]
    fn any_other_founder_waits_for_all_and_names_those_that_are_missing() {
        let mut reception = Reception::new(Some(UNASKED));
        let mut participation = reception.participation(at(0), &core(&[1, 2, 3], 0));
        reception.accepted(NodeId(2));
        assert_eq!(reception.advance(at(5000), &mut participation), Some(Advance::WaitsFor(vec![NodeId(3)])));
        assert_eq!(reception.advance(at(999_000), &mut participation), None, "it says that once");
        assert_eq!(participation.deadline(|| at(1)), Instant::NEVER);
        assert_eq!(awaited(&reception), [3]);
        reception.accepted(NodeId(3));
        assert_eq!(reception.advance(at(999_000), &mut participation), Some(Advance::HasAsked));
        assert_eq!(awaited(&reception), [] as [u64; 0]);
    }

    #[test]
    fn a_founder_is_only_late_if_a_peer_that_takes_part_lets_it_in() {
        let mut reception = Reception::new(Some(UNASKED));
        let mut participation = reception.participation(at(0), &core(&[1, 2, 3], 0));
        reception.hears(NodeId(2), &mut participation);
        assert_eq!(awaited(&reception), [2, 3], "node 2 may yet refuse it");
        reception.accepted(NodeId(2));
        reception.hears(NodeId(2), &mut participation);
        assert_eq!(reception.advance(at(4999), &mut participation), None, "node 3 may know better");
        assert_eq!(reception.advance(at(5000), &mut participation), Some(Advance::HasAsked));
        assert_eq!(awaited(&reception), [] as [u64; 0]);
    }

    #[test]
    fn a_new_group_on_a_node_with_data_does_not_wait_for_a_founder_that_is_down() {
        let mut reception = Reception::new(Some(UNASKED));
        reception.has_data();
        let mut participation = reception.participation(at(0), &core(&[1, 2, 3], 0));
        assert_eq!(reception.advance(at(5000), &mut participation), Some(Advance::HasAsked));
    }

    #[test]
    fn a_lone_founder_listens_unless_it_was_asked_to_begin() {
        let listening = |wait| {
            let mut reception = Reception::new(Some(wait));
            reception.listen_to(Foundings::default());
            reception
        };
        assert!(listening(ASKED).participation(at(0), &core(&[1], 0)).is_free());
        let mut reception = listening(UNASKED);
        let mut participation = reception.participation(at(0), &core(&[1], 0));
        reception.advance(at(4999), &mut participation);
        assert!(!participation.is_free() && reception.watch().borrow().is_listening);
        reception.advance(at(5000), &mut participation);
        assert!(participation.is_free() && !reception.watch().borrow().is_listening);
    }

    #[test]
    fn a_term_without_entries_does_not_spare_a_founder_from_asking() {
        let (mut reception, candidate) = (Reception::new(Some(UNASKED)), core(&[1, 2, 3], 1));
        assert!(matches!(reception.participation(at(0), &candidate), Participation::Asks { .. }));
        assert!(reception.keep_out(Some(NodeId(3))));
        assert_eq!(reception.participation(at(0), &candidate), Participation::KeptOut);
    }

    #[test]
    fn who_remembers_something_or_cannot_be_called_or_joins_need_not_ask() {
        let mut reception = Reception::new(Some(UNASKED));
        for core in [core(&[1], 0), core(&[], 0)] {
            assert!(reception.participation(at(0), &core).is_free());
        }
        assert!(
            Reception::new(None).participation(at(0), &core(&[1, 2, 3], 0)).is_free(),
            "there was something on the disk"
        );
    }

    #[test]
    fn who_is_known_as_another_is_barred_until_it_is_started_again() {
        let code = CloseCode::WrongIncarnation;
        // Also where something else was on the disk.
        let mut reception = Reception::new(None);
        let standing = reception.watch();
        assert!(refuse(&mut reception, 3, code) && refuse(&mut reception, 2, code));
        assert_eq!(reception.participation(at(0), &core(&[1, 2, 3], 0)), Participation::Barred);
        assert!(reception.participation(at(0), &core(&[1], 0)).is_free(), "nobody else is concerned");
        reception.accepted(NodeId(3));
        assert_eq!(
            reception.participation(at(0), &core(&[1, 2, 3], 0)),
            Participation::Barred,
            "node 2 has not changed its mind"
        );
        refuse(&mut reception, 3, code);
        assert_eq!(standing.borrow().refusals.keys().copied().collect::<Vec<_>>(), [NodeId(2), NodeId(3)]);
        for peer in [2, 3] {
            reception.accepted(NodeId(peer));
        }
        assert!(standing.borrow().refusals.is_empty());
        assert_eq!(
            standing.borrow().barred.as_ref().map(|(peer, _)| *peer),
            Some(NodeId(3)),
            "those that it met are not freed"
        );
        assert!(reception.participation(at(0), &core(&[1, 2, 3], 0)).is_free(), "it was added again");
        assert_eq!(Participation::Barred.deadline(|| at(1)), Instant::NEVER);
        assert!(reception.participation(at(0), &core(&[1, 2, 3], 1)).is_free(), "there it remembers something");
        let mut reception = Reception::new(None);
        assert!(!refuse(&mut reception, 3, CloseCode::WrongNode));
        assert!(
            reception.participation(at(0), &core(&[1, 2, 3], 0)).is_free(),
            "the other may not have opened the group"
        );
    }
}
