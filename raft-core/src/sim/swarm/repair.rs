//! Servers that repair themselves, by the steps of `raft-node`: one whose disk is damaged or was reverted has itself
//! removed, begins anew with an empty disk and another identity, is added as a learner, and gets its vote back.
//!
//! All faults go on meanwhile, and some aim at the repair. Once they have ended, it must be completed.

use std::collections::BTreeSet;
use std::time::Duration;

use super::mix::{Fault, Mix};
use super::sometimes::DiskSituation;
use super::workload::Workload;
use super::world::{SwarmEvent, SwarmWorld};
use crate::sim::cluster::id_of;
use crate::sim::schedule::Dice;
use crate::types::{Instant, LogIndex, Membership, MembershipChange};

/// Longest time between two steps.
const STEP_EVERY: Duration = Duration::from_millis(200);

/// The repairs of one run.
#[derive(Debug)]
pub(super) struct Repairs {
    dice: Dice,
    /// Whether servers repair themselves in this run.
    pub(super) occur: bool,
    /// Servers that know that their disk was reverted, each with its identity.
    reverted: BTreeSet<(usize, u64)>,
    current: Option<Repair>,
}

#[derive(Clone, Copy, Debug)]
struct Repair {
    server: usize,
    votes: bool,
    /// Whether it has set its disk aside.
    is_joining: bool,
    /// Index of the newest committed membership that it has seen. A leader that has committed less may be deposed.
    seen: LogIndex,
}

impl Repairs {
    /// In two of three runs in which disks are lost and the membership changes.
    pub(super) fn new(seed: u64, mix: &Mix) -> Self {
        let mut dice = Dice::new(seed, 7);
        let occur = mix.changes.is_some() && mix.has(Fault::DiskLoss) && dice.chance(2, 3);
        Repairs { dice, occur, reverted: BTreeSet::new(), current: None }
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.current.is_some()
    }
}

impl<W: Workload> SwarmWorld<'_, W> {
    /// Schedules the next [`SwarmEvent::Repair`], if there may be anything to do.
    pub(super) fn repair_later(&mut self) {
        if self.repairs.occur && (self.healed.is_none() || self.repairs.is_under_way()) {
            let wait = self.repairs.dice.time(Duration::ZERO, STEP_EVERY);
            self.schedule.after(wait, SwarmEvent::Repair);
        }
    }

    /// A leader has told server `i` that it lacks entries which it has acknowledged.
    pub(super) fn hears_of_loss(&mut self, i: usize) {
        // Otherwise the leader means the predecessor of this server.
        if self.old_disks.is_reverted(i) {
            self.repairs.reverted.insert((i, self.servers[i].identity));
        }
    }

    pub(super) fn repair(&mut self) {
        self.disturb_repair();
        if self.nothing_asked()
            && let Some((leader, index, members)) = self.settled_leader()
            && let Some(repair) = self.repairs.current.or_else(|| self.begin_repair(index, &members))
            && self.servers[leader].raft().is_some_and(|raft| raft.commit_index() >= repair.seen)
        {
            self.repairs.current =
                self.step_of_repair(Repair { seen: index.max(repair.seen), ..repair }, leader, &members);
            if self.repairs.current.is_none() && self.healed.is_some() {
                // The bound for the recovery begins anew.
                self.healed = Some(self.now());
            }
        }
        self.repair_later();
    }

    /// The leader, with its membership and the index of that, unless it is changing.
    fn settled_leader(&self) -> Option<(usize, LogIndex, Membership)> {
        let leader = self.leader()?;
        let raft = self.servers[leader].raft()?;
        let (index, members) = raft.membership();
        (index <= raft.commit_index() && !members.is_joint()).then(|| (leader, index, members.clone()))
    }

    fn needs_repair(&self, i: usize) -> bool {
        self.servers[i].lost || self.repairs.reverted.contains(&(i, self.servers[i].identity))
    }

    fn begin_repair(&self, seen: LogIndex, members: &Membership) -> Option<Repair> {
        let is_member = |i: usize| members.has_member(id_of(i), self.servers[i].identity);
        let server = (0..self.servers.len()).find(|i| self.needs_repair(*i) && is_member(*i))?;
        let votes = members.voters().contains(&id_of(server));
        self.healed.is_none().then_some(Repair { server, votes, is_joining: false, seen })
    }

    /// Returns what is left of the repair.
    fn step_of_repair(&mut self, mut repair: Repair, leader: usize, members: &Membership) -> Option<Repair> {
        let (i, id) = (repair.server, id_of(repair.server));
        if repair.is_joining && self.needs_repair(i) {
            self.counts.saw_disk(DiskSituation::DamagedInRepair);
            repair.is_joining = false;
        }
        if !self.is_meant(members, i) {
            return None;
        }
        let mut change = MembershipChange::new();
        match (repair.is_joining, members.contains(id)) {
            (false, true) => change.removed.push(id),
            (false, false) => {
                self.set_aside(i);
                return Some(Repair { is_joining: true, ..repair });
            }
            (true, false) => change.learners.push(id),
            (true, true) if repair.votes && !members.voters().contains(&id) => change.voters.push(id),
            (true, true) => {
                self.note(format_args!("n{} is repaired", i + 1));
                self.counts.saw_disk(DiskSituation::Repaired);
                return None;
            }
        }
        self.introduce(&mut change);
        // As with any fault, a majority of intact disks must be left.
        members.changed(&change).ok().filter(|next| self.has_majority(next, None))?;
        self.send_change(leader, change);
        Some(repair)
    }

    fn set_aside(&mut self, i: usize) {
        let (id, identity) = (id_of(i), self.servers[i].identity);
        self.note(format_args!("n{} sets its disk aside", i + 1));
        if self.checker.membership().1.has_voter(id, identity) {
            return self.failed(format!("n{} has set its disk aside while it had a vote", i + 1));
        }
        if !self.servers[i].lost {
            self.counts.saw_disk(DiskSituation::RevertSetAside);
        }
        self.crash(i);
        let before = self.old_disks.reverted.take_if(|(server, _)| *server == i).map(|(_, disk)| disk);
        self.checker.bury(id, before.as_ref().unwrap_or(&self.servers[i].disk));
        self.renew(i);
        self.start(i);
    }

    /// Now and then, damages the new disk or another one, or crashes the server or its leader.
    fn disturb_repair(&mut self) {
        let Some(Repair { server, .. }) = self.repairs.current else { return };
        if self.healed.is_some() || !self.repairs.dice.chance(1, 8) {
            return;
        }
        let i = if self.repairs.dice.chance(1, 2) { server } else { self.leader().unwrap_or(server) };
        if self.servers[i].is_up() {
            let rots = self.repairs.dice.chance(1, 2) && self.can_spare(i);
            self.note(format_args!("n{} fails during a repair; its disk rots: {rots}", i + 1));
            self.counts.saw_disk(DiskSituation::CrashInRepair);
            self.servers[i].rotten |= rots;
            self.crash(i);
            self.start_later(i);
        }
    }

    /// Whether a repair takes too long, if all faults ended at `healed`. The server needs the whole log.
    pub(super) fn is_repair_late(&self, healed: Instant, bound: Duration) -> bool {
        let entries = self.servers.iter().map(|server| server.disk.live().last().index.0).max().unwrap_or(0);
        self.now().since(healed) > bound + self.last_nap + Duration::from_millis(20) * entries as u32
    }
}
