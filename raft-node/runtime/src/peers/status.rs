//! What the other nodes make of this one: which of them refuse it, and whether it may take part in a group of which its
//! disk has nothing.
//!
//! A founder with an empty disk is either new, like its cluster, or has lost its disk, and with it its votes and
//! acknowledgements. Only the other founders can tell. So it neither stands for election nor votes before it has asked
//! them, and never if one of them knows it with another data directory. Otherwise two founders that have both lost
//! their disks could elect each other, without the nodes that still have the log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::{Instant, LogIndex, NodeId, Raft as Core, Term};
use raft_net::CloseCode;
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
    /// For a founder with an empty disk: a peer at whose address a cluster runs that does not admit this node.
    ///
    /// This node then begins no cluster. That lasts until it is started again, or gets another answer from there.
    pub kept_out_by: Option<NodeId>,
}

/// Whether this node takes part in a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Participation {
    /// It takes part.
    Free,
    /// It waits for the other founders to let it in, but no longer than `until`. Meanwhile the core is told nothing: no
    /// message, no request, no time.
    Asks { others: Vec<NodeId>, until: Instant },
    /// It takes no part: its disk was lost, and with it its votes and acknowledgements.
    Barred,
    /// It takes no part for now: see [`Standing::kept_out_by`].
    KeptOut,
}

impl Participation {
    pub(crate) fn is_free(&self) -> bool {
        matches!(self, Participation::Free)
    }

    /// When the group needs a turn of the loop at the latest. `own` is the deadline of its driver.
    pub(crate) fn deadline(&self, own: impl FnOnce() -> Instant) -> Instant {
        match self {
            Participation::Free => own(),
            Participation::Asks { until, .. } => *until,
            Participation::Barred | Participation::KeptOut => Instant::NEVER,
        }
    }
}

/// Which peers have let this node in, and which have refused it.
#[derive(Debug)]
pub(crate) struct Reception {
    published: watch::Sender<Standing>,
    /// Peers that have let this node in since its start, and have not refused it afterwards.
    accepted: BTreeSet<NodeId>,
    /// Peers that know this node with another data directory, and have not let it in since they said so.
    estranged: BTreeSet<NodeId>,
    /// How long to wait for each of the other founders. `None` if there is no need to: see [`new`](Self::new).
    patience: Option<Duration>,
    /// When the wait for each founder began.
    asked: BTreeMap<NodeId, Instant>,
}

impl Reception {
    /// `patience`: how long to wait for each of the other founders before this node takes part in a group of which its
    /// disk has nothing.
    ///
    /// `None` if there was an entry on the disk at the start, or if the user has provided storage and transport, and
    /// is responsible for this.
    pub(crate) fn new(patience: Option<Duration>) -> Self {
        let published = watch::Sender::new(Standing::default());
        let (accepted, estranged) = (BTreeSet::new(), BTreeSet::new());
        Reception { published, accepted, estranged, patience, asked: BTreeMap::new() }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Standing> {
        self.published.subscribe()
    }

    pub(crate) fn accepted(&mut self, peer: NodeId) {
        self.accepted.insert(peer);
        self.estranged.remove(&peer);
        self.published.send_if_modified(|standing| standing.refusals.remove(&peer).is_some());
    }

    /// The peers that have let this node in.
    pub(crate) fn accepted_by(&self) -> impl Iterator<Item = NodeId> {
        self.accepted.iter().copied()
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
        if !is_empty_founder(core) {
            return Participation::Free;
        }
        if depends_on_others(core) && !self.estranged.is_empty() {
            return Participation::Barred;
        }
        if self.published.borrow().kept_out_by.is_some() {
            return Participation::KeptOut;
        }
        let (others, Some(patience)) = (others(core), self.patience) else { return Participation::Free };
        let until = others.iter().filter(|id| !self.accepted.contains(id));
        let until = until.map(|id| *self.asked.entry(*id).or_insert(now) + patience).max();
        until.map_or(Participation::Free, |until| Participation::Asks { others, until })
    }

    /// Lets a group take part if it has waited long enough, or all other founders have let this node in. Returns
    /// whether that has just happened: then its election timeout begins.
    pub(crate) fn frees(&self, now: Instant, participation: &mut Participation) -> bool {
        let Participation::Asks { others, until } = participation else { return false };
        let is_over = now >= *until || others.iter().all(|id| self.accepted.contains(id));
        if is_over {
            *participation = Participation::Free;
        }
        is_over
    }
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

/// The other members.
fn others(core: &Core) -> Vec<NodeId> {
    let own = core.config().id;
    core.membership().1.members().into_iter().filter(|id| *id != own).collect()
}

#[cfg(test)]
mod tests {
    use raft_core::{Config, HardState, Membership, Recovered};

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(5);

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

    #[test]
    fn who_remembers_nothing_asks_everybody_or_waits_for_a_while() {
        let mut reception = Reception::new(Some(PATIENCE));
        let mut participation = reception.participation(at(100), &core(&[1, 2, 3], 0));
        assert_eq!(participation, Participation::Asks { others: vec![NodeId(2), NodeId(3)], until: at(5100) });
        assert_eq!(participation.deadline(|| at(1)), at(5100), "its own time does not run");
        let mut patient = participation.clone();
        reception.accepted(NodeId(2));
        assert!(!reception.frees(at(200), &mut participation) && !participation.is_free(), "node 3 has not been heard");
        reception.accepted(NodeId(3));
        assert!(reception.frees(at(200), &mut participation) && participation.is_free());
        assert_eq!(participation.deadline(|| at(900)), at(900));
        assert!(!reception.frees(at(200), &mut participation), "once is enough");
        // The next group need not ask those who have answered, nor wait for the others as long again.
        assert!(reception.participation(at(300), &core(&[1, 2, 3], 0)).is_free());
        let mut next = reception.participation(at(300), &core(&[1, 2, 4], 0));
        assert_eq!(next.deadline(|| at(1)), at(5300));
        assert_eq!(reception.participation(at(400), &core(&[1, 4], 0)).deadline(|| at(1)), at(5300));
        assert!(reception.frees(at(5300), &mut next), "node 4 was given its time");
        assert!(Reception::new(Some(PATIENCE)).frees(at(5100), &mut patient));
    }

    #[test]
    fn a_term_without_entries_does_not_spare_a_founder_from_asking() {
        let (mut reception, candidate) = (Reception::new(Some(PATIENCE)), core(&[1, 2, 3], 1));
        assert!(matches!(reception.participation(at(0), &candidate), Participation::Asks { .. }));
        assert!(reception.keep_out(Some(NodeId(3))));
        assert_eq!(reception.participation(at(0), &candidate), Participation::KeptOut);
    }

    #[test]
    fn who_remembers_something_or_is_alone_or_joins_need_not_ask() {
        let mut reception = Reception::new(Some(PATIENCE));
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
