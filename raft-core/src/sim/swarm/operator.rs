//! The operator, which changes the membership: servers join as learners, are promoted, replaced and removed, the leader
//! too; and come back under the same id, with their disk, with only their term, vote and last log id, or as
//! another server with an empty disk.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::client::{Ask, Ticket};
use super::mix::Fault;
use super::replica::Replica;
use super::returns;
use super::server::{Item, SwarmServer};
use super::sometimes::Situation;
use super::workload::Workload;
use super::world::{SwarmEvent, SwarmWorld};
use crate::driver::RequestError;
use crate::sim::cluster::{id_of, index_of};
use crate::sim::disk::Disk;
use crate::sim::schedule::Dice;
use crate::types::{ChangeError, LogIndex, Membership, MembershipChange, NodeId, Term};

/// The client number of the operator, in tickets.
const OPERATOR: usize = usize::MAX - 1;

/// What the operator knows.
#[derive(Debug)]
pub(super) struct Operator {
    dice: Dice,
    /// The requests that are not answered yet, by number: to which server, in which of its lives.
    pending: BTreeMap<u64, (usize, u64)>,
    requests: u64,
    /// Servers that the last request removes.
    removing: Vec<NodeId>,
    /// Servers that are not members, and the term of the leader under which they left; 0 if they never were members.
    left: BTreeMap<NodeId, Term>,
}

impl Operator {
    /// `spares` are the servers that are no members at first.
    pub(super) fn new(dice: Dice, spares: impl Iterator<Item = NodeId>) -> Self {
        let left = spares.map(|id| (id, Term(0))).collect();
        Operator { dice, pending: BTreeMap::new(), requests: 0, removing: Vec::new(), left }
    }
}

impl<W: Workload> SwarmWorld<'_, W> {
    /// Asks for a change of the membership, and schedules the next one.
    pub(super) fn next_change(&mut self) {
        let Some(changes) = self.mix.changes.filter(|_| self.healed.is_none()) else { return };
        if self.nap_left().is_some() || self.repairs.is_under_way() {
            // No requests in an idle period, or during a repair.
        } else if self.nothing_asked() {
            if self.operator.dice.chance(1, 3) {
                let i = self.operator.dice.pick(self.servers.len());
                let lost = (0..self.servers.len()).find(|i| self.servers[*i].lost);
                self.replace(lost.unwrap_or(i));
                if returns::occur(self.seed, &self.mix) {
                    self.vacate_member(i);
                }
            }
            self.change_something();
        } else if self.operator.dice.chance(1, 4) {
            // As an operator would that does not know that a change is under way.
            self.change_something();
        }
        // Some follow on one another at once.
        let wait = if self.operator.dice.chance(1, 3) { Duration::from_millis(60) } else { changes.interval * 2 };
        let wait = self.operator.dice.time(Duration::ZERO, wait);
        self.schedule.after(wait, SwarmEvent::Change);
    }

    /// Whether no request waits for an answer.
    pub(super) fn nothing_asked(&mut self) -> bool {
        let servers = &self.servers;
        self.operator.pending.retain(|_, (server, life)| servers[*server].is_up() && servers[*server].life == *life);
        self.operator.pending.is_empty()
    }

    fn change_something(&mut self) {
        let anyone = self.operator.dice.chance(1, 20).then(|| self.operator.dice.pick(self.servers.len()));
        let Some(server) = anyone.or_else(|| self.leader()) else { return };
        let Some(membership) = self.servers[server].raft().map(|raft| raft.membership().1.clone()) else { return };
        let gone = self.gone(&membership).filter(|_| self.operator.dice.chance(1, 2));
        let change = match gone {
            Some(id) => MembershipChange { removed: vec![id], ..MembershipChange::new() },
            None => self.draw_change(&membership, id_of(server)),
        };
        self.operator.removing.clone_from(&change.removed);
        self.ask_for_change(server, change);
    }

    /// A member that has lost its disk.
    fn gone(&self, membership: &Membership) -> Option<NodeId> {
        let gone = |id: &NodeId| self.servers[place(*id)].lost || !self.is_meant(membership, place(*id));
        membership.members().into_iter().find(gone)
    }

    /// Whether `membership` means the server that has this id now. True if it does not contain the id.
    pub(super) fn is_meant(&self, membership: &Membership, i: usize) -> bool {
        !membership.contains(id_of(i)) || membership.identity(id_of(i)) == self.servers[i].identity
    }

    /// Whether the disk of a server is intact.
    pub(super) fn is_sound(&self, i: usize) -> bool {
        !self.servers[i].rotten && !self.servers[i].lost && !self.old_disks.is_reverted(i)
    }

    /// Whether a majority of a membership has intact disks, even without this server.
    pub(super) fn has_majority(&self, membership: &Membership, without: Option<usize>) -> bool {
        membership.all_voters().has_quorum(|id| {
            let i = place(id);
            Some(i) != without && self.is_sound(i) && self.is_meant(membership, i)
        })
    }

    /// Adds the servers again that were just removed, while the leader may still be telling them so. The first one may
    /// be replaced by a server with an empty disk before.
    pub(super) fn come_back(&mut self) {
        let back = std::mem::take(&mut self.operator.removing);
        let is_free = self.healed.is_none() && self.nothing_asked() && !self.repairs.is_under_way();
        let (Some(leader), true) = (self.leader(), is_free) else { return };
        if let (Some(id), true) = (back.first(), self.operator.dice.chance(1, 2)) {
            self.replace(place(*id));
        }
        let mut change = MembershipChange { learners: back, ..MembershipChange::new() };
        self.introduce(&mut change);
        self.ask_for_change(leader, change);
    }

    /// Asks a server for a change of the membership.
    ///
    /// The leader knows which members were heard lately, but not which disks are lost. So the operator asks for no
    /// change after which a majority would depend on a lost disk, and for none while a disk is reverted.
    fn ask_for_change(&mut self, server: usize, change: MembershipChange) {
        if self.old_disks.reverted.is_some() {
            return;
        }
        let now = self.servers[server].raft().map(|raft| raft.membership().1);
        let next = now.and_then(|now| now.changed(&change).ok());
        if self.mix.has(Fault::DiskLoss) && next.is_some_and(|next| !self.has_majority(&next, None)) {
            return;
        }
        self.send_change(server, change);
    }

    pub(super) fn send_change(&mut self, server: usize, change: MembershipChange) {
        self.note(format_args!("the operator asks n{}: {change:?}", server + 1));
        self.operator.requests += 1;
        self.operator.pending.insert(self.operator.requests, (server, self.servers[server].life));
        let ticket = Ticket { client: OPERATOR, attempt: self.operator.requests };
        self.servers[server].inbox.push_back(Item::Request(ticket, Ask::Change(change)));
        self.ask_for_pump(server);
    }

    fn draw_change(&mut self, now: &Membership, leader: NodeId) -> MembershipChange {
        let dice = &mut self.operator.dice;
        let all: Vec<NodeId> = (0..self.servers.len()).map(id_of).collect();
        let outsiders: Vec<NodeId> = all.iter().copied().filter(|id| !now.contains(*id)).collect();
        let members = now.members();
        let mut any = |ids: &[NodeId]| (!ids.is_empty()).then(|| ids[dice.pick(ids.len())]);
        let (outsider, learner, voter, member) =
            (any(&outsiders), any(now.learners()), any(now.voters()), any(&members));
        let mut change = MembershipChange::new();
        let growing = now.voters().len() < 3;
        match dice.pick(8) {
            0 => change.learners.extend(outsider),
            1 => change.voters.extend_from_slice(now.learners()),
            2 if growing => change.voters.extend(learner.or(outsider)),
            2 => change.removed.extend(if dice.chance(1, 2) { Some(leader) } else { member }),
            3 => {
                change.voters.extend(learner);
                change.removed.extend(voter);
            }
            4 => change.learners.extend(voter.filter(|_| !growing).or(outsider)),
            5 => change.removed.extend(member.filter(|_| !growing)),
            6 => change.info.extend(member.map(|id| (id, Bytes::from(format!("{}", dice.pick(3)))))),
            _ => {
                for id in all {
                    match dice.pick(4) {
                        0 => change.voters.push(id),
                        1 => change.learners.push(id),
                        2 if now.contains(id) => change.removed.push(id),
                        _ => {}
                    }
                }
            }
        }
        change.forced = dice.chance(1, 12);
        self.introduce(&mut change);
        change
    }

    /// Adds the identities of the joining servers to `change`: others may have had their ids before.
    pub(super) fn introduce(&self, change: &mut MembershipChange) {
        let joining: Vec<NodeId> = change.voters.iter().chain(&change.learners).copied().collect();
        change.identities.extend(joining.into_iter().map(|id| (id, self.servers[place(id)].identity)));
    }

    /// Puts another server, with an empty disk, in the place of one that has left for good: neither the committed
    /// membership contains its id, nor does a later one in the log of any other server. In some runs the same server
    /// [returns] instead.
    fn replace(&mut self, i: usize) {
        let (id, (index, committed)) = (id_of(i), self.checker.membership());
        let knows = |disk: &Disk| {
            let logs = [disk.live(), disk.durable()].into_iter().flat_map(super::super::disk::Image::memberships);
            logs.into_iter().any(|(at, membership)| at > index && membership.contains(id))
        };
        let others = self.servers.iter().filter(|server| server.id != id);
        let SwarmServer { disk, lost, .. } = &self.servers[i];
        let fresh = disk.live().last().max(disk.former_last).index == LogIndex::ZERO && !lost;
        if fresh || committed.is_joint() || committed.contains(id) || others.into_iter().any(|other| knows(&other.disk))
        {
            return;
        }
        self.crash(i);
        if returns::occur(self.seed, &self.mix) && self.is_sound(i) {
            self.vacate(i);
            return self.start(i);
        }
        self.note(format_args!("another server takes the place of n{}, and knows nothing", i + 1));
        self.counts.saw(Situation::Replaced);
        self.renew(i);
        self.start(i);
    }

    /// From now on another server has this id, with an empty disk.
    pub(super) fn renew(&mut self, i: usize) {
        let server = &mut self.servers[i];
        (server.disk, server.flushed, server.replica) = (Disk::empty(), Replica::default(), Replica::default());
        server.restored = None;
        server.identity += 1;
        self.replaced = true;
        server.succeeds |= server.lost;
        (server.rotten, server.lost) = (false, false);
        let identity = server.identity;
        self.checker.replaced(id_of(i), identity);
    }

    /// Now and then, simulates a mistake of the operator: empties the disk of a server, and starts it under its old id
    /// as if nothing had happened.
    pub(super) fn wipe_perhaps(&mut self, i: usize) {
        if self.operator.dice.chance(1, 2) {
            self.note(format_args!("n{} is to start again with an empty disk", i + 1));
            self.checker.bury(id_of(i), &self.servers[i].disk);
            self.renew(i);
            self.start_later(i);
        }
    }

    /// The operator gets the answer to a request.
    pub(super) fn operator_hears(&mut self, ticket: Ticket, outcome: Result<(), &RequestError>) {
        if ticket.client != OPERATOR {
            return;
        }
        self.operator.pending.remove(&ticket.attempt);
        let situation = match outcome {
            Ok(()) => {
                let newest = ticket.attempt == self.operator.requests && !self.operator.removing.is_empty();
                if newest && self.operator.dice.chance(1, 2) {
                    let wait = self.operator.dice.time(Duration::ZERO, Duration::from_millis(30));
                    self.schedule.after(wait, SwarmEvent::ComeBack);
                }
                Situation::MembersChanged
            }
            Err(RequestError::Change(ChangeError::TooEarly)) => Situation::ChangeTooEarly,
            Err(RequestError::Change(ChangeError::InProgress { .. })) => Situation::ChangeInProgress,
            Err(RequestError::Change(
                ChangeError::NotCaughtUp { .. }
                | ChangeError::NeedsSnapshot(_)
                | ChangeError::CatchingUp(_)
                | ChangeError::LacksBytes { .. },
            )) => Situation::NotCaughtUp,
            Err(RequestError::Change(ChangeError::Silent(_))) => Situation::NewVoterSilent,
            Err(RequestError::Change(ChangeError::QuorumAtRisk { .. })) => Situation::QuorumAtRisk,
            Err(RequestError::OutcomeUnknown) => Situation::ChangeUndecided,
            Err(_) => return,
        };
        self.counts.saw(situation);
    }

    /// A server uses another membership now. Updates the counters.
    pub(super) fn members_changed(&mut self, i: usize, index: LogIndex, membership: &Membership) {
        let server = &mut self.servers[i];
        let before = std::mem::replace(&mut server.members_at, index);
        let was_joint = std::mem::replace(&mut server.members_joint, membership.is_joint());
        self.counts.add(Situation::ChangeTruncated, u64::from(index < before));
        let Some(raft) = self.servers[i].raft().filter(|raft| raft.is_leader()) else { return };
        let term = raft.current_term();
        let inherited = was_joint && !membership.is_joint() && raft.term_at(before).is_some_and(|made| made < term);
        self.counts.add(Situation::JointInherited, u64::from(inherited));
        for id in (0..self.servers.len()).map(id_of) {
            if !membership.contains(id) {
                self.operator.left.entry(id).or_insert(term);
            } else if self.operator.left.remove(&id) == Some(term) {
                self.counts.saw(Situation::BackInSameTerm);
            }
            if membership.contains(id) && self.is_meant(membership, place(id)) {
                let succeeds = std::mem::take(&mut self.servers[place(id)].succeeds);
                self.counts.add(Situation::WipedBack, u64::from(succeeds));
            }
        }
    }

    /// At the end of a run, stops the servers that do not belong to the cluster.
    pub(super) fn dismiss(&mut self) {
        let nothing_asked = self.nothing_asked();
        let (index, committed) = self.checker.membership();
        if self.mix.changes.is_none() || index == LogIndex::ZERO || committed.is_joint() || !nothing_asked {
            return;
        }
        // A server stays up if its log has a newer membership, or if a newer one in any log contains it: that may still
        // be committed.
        let newer =
            |server: &SwarmServer<W>| server.disk.live().memberships().into_iter().filter(|(at, _)| *at > index);
        let needed = |id| self.servers.iter().flat_map(newer).any(|(_, membership)| membership.contains(id));
        let idle = |i: &usize| {
            let id = id_of(*i);
            let up = self.servers[*i].is_up() && !committed.contains(id);
            up && !needed(id) && newer(&self.servers[*i]).next().is_none()
        };
        let idle: Vec<usize> = (0..self.servers.len()).filter(idle).collect();
        idle.into_iter().for_each(|i| self.crash(i));
    }
}

/// Position of the server with this id.
fn place(id: NodeId) -> usize {
    index_of(id).unwrap_or_default()
}
