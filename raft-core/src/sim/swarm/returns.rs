//! Servers that delete their logs, and return with only their term, their vote and the id of their last entry.
//!
//! Such a server keeps its identity. So old memberships still give it a vote, and messages from and for its deleted log
//! still arrive. It does that after its removal, and by mistake also as a member.

use super::mix::Mix;
use super::replica::Replica;
use super::sometimes::Situation;
use super::workload::Workload;
use super::world::SwarmWorld;
use crate::sim::cluster::id_of;
use crate::types::LogIndex;

/// Whether servers return in this run. Never in one with [old disks](super::old_disks), which would bring a deleted log back.
pub(super) fn occur(seed: u64, mix: &Mix) -> bool {
    matches!(seed % 11, 1 | 5 | 9) && mix.changes.is_some()
}

impl<W: Workload> SwarmWorld<'_, W> {
    /// A stopped server deletes its log and its state.
    pub(super) fn vacate(&mut self, i: usize) {
        let server = &mut self.servers[i];
        let last = server.disk.durable().last();
        self.counts.saw(Situation::Vacated);
        self.counts.add(Situation::VacatedAgain, u64::from(last < server.disk.former_last));
        server.disk.vacate();
        (server.flushed, server.replica, server.restored) = (Replica::default(), Replica::default(), None);
        self.checker.vacated(id_of(i));
        self.note(format_args!("n{} deletes its log, which ends with {last}", i + 1));
    }

    /// A member deletes its log, if a majority does without it. Like a reverted disk, its former one stands for the
    /// majorities that it was part of.
    pub(super) fn vacate_member(&mut self, i: usize) {
        let (settled_at, members) = self.checker.membership();
        // Without a membership in the log, the server would never learn who the voters are.
        let is_settled = settled_at > LogIndex::ZERO && !members.is_joint() && self.checker.memberships().count() == 1;
        let server = &self.servers[i];
        let is_member = server.is_up() && members.has_member(server.id, server.identity) && self.is_sound(i);
        let is_calm = self.healed.is_none() && self.old_disks.reverted.is_none() && !self.repairs.is_under_way();
        if !(is_settled && is_member && is_calm && self.nothing_asked() && self.can_spare(i)) {
            return;
        }
        self.crash(i);
        self.counts.saw(Situation::MemberVacated);
        self.old_disks.reverted = Some((i, self.servers[i].disk.clone()));
        self.vacate(i);
        self.start_later(i);
    }
}
