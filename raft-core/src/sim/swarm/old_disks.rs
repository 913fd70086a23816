//! Disks that go back to an older state, one server at a time: a log that loses its end, and a disk that is reverted as
//! a whole.
//!
//! The high-water mark reveals a lost end, and the server stays out. A reverted disk takes its mark with it, so only
//! the leader can notice it. Two kinds of revert cannot be survived, and are left out: one that loses a vote is not
//! injected, and a server whose loss is still unnoticed is kept out of elections.

use std::time::Duration;

use super::mix::{Fault, Mix};
use super::replica::Replica;
use super::server::SwarmServer;
use super::sometimes::DiskSituation;
use super::workload::Workload;
use super::world::{SwarmEvent, SwarmWorld};
use crate::raft::Raft;
use crate::sim::cluster::id_of;
use crate::sim::disk::Disk;
use crate::sim::schedule::Dice;
use crate::types::{Envelope, LogId, Message, SnapshotMeta, WriteSeq};

/// Longest time for which a mark is behind its log.
const MARK_EVERY: Duration = Duration::from_secs(1);

/// The state of these faults in one run.
#[derive(Debug)]
pub(super) struct OldDisks<W> {
    dice: Dice,
    /// Whether logs lose their ends, and whether disks are reverted.
    loses_ends: bool,
    reverts: bool,
    backup: Option<Backup<W>>,
    /// The server that was reverted, and its disk as it was before, until its log is as up-to-date again. For the
    /// checker, that disk stands for the majorities that the server was part of.
    pub(super) reverted: Option<(usize, Disk)>,
}

/// All that a server had durably at some moment.
#[derive(Debug)]
struct Backup<W> {
    server: usize,
    identity: u64,
    disk: Disk,
    flushed: Replica<W>,
    restored: Option<SnapshotMeta>,
}

impl<W> OldDisks<W> {
    /// Two seeds in eleven have these faults, as variants of [`Fault::DiskLoss`] and [`Fault::Crash`].
    pub(super) fn new(seed: u64, mix: &Mix) -> Self {
        let occur = matches!(seed % 11, 6 | 8) && !mix.has(Fault::Rollback);
        let loses_ends = occur && mix.has(Fault::DiskLoss);
        let reverts = loses_ends || occur && mix.has(Fault::Crash);
        OldDisks { dice: Dice::new(seed, 6), loses_ends, reverts, backup: None, reverted: None }
    }

    pub(super) fn is_reverted(&self, i: usize) -> bool {
        self.reverted.as_ref().is_some_and(|(server, _)| *server == i)
    }

    /// The disk that counts for server `i` in the checks of majorities.
    pub(super) fn counted<'d>(&'d self, i: usize, disk: &'d Disk) -> &'d Disk {
        self.reverted.as_ref().filter(|(server, _)| *server == i).map_or(disk, |(_, before)| before)
    }
}

impl<W: Workload> SwarmWorld<'_, W> {
    /// Schedules the next [`SwarmEvent::Mark`], if this run has these faults.
    pub(super) fn mark_later(&mut self) {
        if self.old_disks.reverts && self.healed.is_none() {
            let wait = self.old_disks.dice.time(Duration::ZERO, MARK_EVERY);
            self.schedule.after(wait, SwarmEvent::Mark);
        }
    }

    /// Now and then a server is copied, or goes back to its copy. Then all servers that are up write their marks.
    pub(super) fn mark(&mut self) {
        if self.old_disks.backup.is_none() {
            let i = self.old_disks.dice.pick(self.servers.len());
            self.old_disks.backup = Some(self.back_up(i));
        } else if let Some(backup) = self.old_disks.backup.take_if(|_| self.old_disks.dice.chance(1, 3)) {
            if self.old_disks.loses_ends && self.old_disks.dice.chance(1, 8) {
                self.lose_log_end(backup);
            } else {
                self.revert(backup);
            }
        }
        self.servers.iter_mut().filter(|server| server.is_up()).for_each(SwarmServer::write_mark);
        self.mark_later();
    }

    /// Tells the new core of server `i` what that server had applied at its last mark, and checks that the core takes
    /// those entries for committed.
    pub(super) fn recall_applied(&mut self, i: usize, raft: Raft) -> Raft {
        let SwarmServer { disk, flushed, .. } = &self.servers[i];
        let noted = disk.noted_applied;
        let is_news = noted.index > flushed.applied.index && disk.durable().id_at(noted.index) == Some(noted);
        let raft = raft.having_applied(noted);
        if is_news {
            self.counts.saw_disk(DiskSituation::AppliedRecalled);
            if raft.status().commit_index < noted.index {
                self.failed(format!("n{} has forgotten that it had applied {noted}", i + 1));
            }
        }
        raft
    }

    fn back_up(&self, i: usize) -> Backup<W> {
        let server = &self.servers[i];
        let mut disk = server.disk.clone();
        disk.crash();
        Backup {
            server: i,
            identity: server.identity,
            disk,
            flushed: server.flushed.clone(),
            restored: server.restored.clone(),
        }
    }

    /// Writes up to `seq` are about to become durable. If they hold a vote and no entries, the log may soon lose just
    /// them: an end that no index shows.
    pub(super) fn aim_at_vote(&mut self, i: usize, seq: WriteSeq) {
        if !self.old_disks.loses_ends {
            return;
        }
        let writes = || self.servers[i].disk.pending().filter(|write| write.seq <= seq);
        let votes = writes().any(|write| write.hard_state.is_some_and(|state| state.voted_for.is_some()));
        if votes && writes().all(|write| write.entries.is_empty()) && self.old_disks.dice.chance(1, 8) {
            self.old_disks.backup = Some(self.back_up(i));
            self.schedule.after(Duration::from_millis(2), SwarmEvent::LoseVote);
        }
    }

    /// See [`aim_at_vote`](Self::aim_at_vote).
    pub(super) fn lose_vote(&mut self) {
        if let Some(backup) = self.old_disks.backup.take() {
            self.servers[backup.server].write_mark();
            self.lose_log_end(backup);
        }
    }

    /// Whether the server of a backup may go back to it: no other is in that state, and a majority does without it.
    fn may_go_back(&mut self, backup: &Backup<W>) -> bool {
        let server = &self.servers[backup.server];
        let is_same = server.is_up() && server.identity == backup.identity;
        is_same && self.healed.is_none() && self.old_disks.reverted.is_none() && self.can_spare(backup.server)
    }

    /// The log loses all writes since the backup, if the mark has counted any of them.
    fn lose_log_end(&mut self, backup: Backup<W>) {
        let i = backup.server;
        if !self.may_go_back(&backup) || backup.disk.writes() >= self.servers[i].marked_writes {
            return;
        }
        self.crash(i);
        self.note(format_args!("the log of n{} loses its end, after {}", i + 1, backup.disk.durable().last()));
        let disk = &self.servers[i].disk;
        self.counts.saw_disk(DiskSituation::LogEndLost);
        if backup.disk.durable().last() == disk.durable().last() && backup.disk.last_vote() != disk.last_vote() {
            self.counts.saw_disk(DiskSituation::OnlyVoteLost);
        }
        let found = backup.disk.with_mark_of(disk);
        if found.is_below_mark() {
            // The whole log stays in place for the checker, as that of any lost disk does.
            return self.lose(i);
        }
        self.go_back(i, found, backup.flushed, backup.restored);
        self.start(i);
    }

    /// A follower restarts with all that it had at the backup, unless it has voted since or the membership changes.
    fn revert(&mut self, backup: Backup<W>) {
        let i = backup.server;
        let (settled_at, members) = self.checker.membership();
        let is_settled = members.contains(id_of(i))
            && self.checker.memberships().all(|members| !members.is_joint())
            && self.checker.memberships().count() == 1
            && backup.disk.durable().last().index >= settled_at;
        if !is_settled || self.servers[i].leads() || !self.may_go_back(&backup) {
            return;
        }
        self.crash(i);
        if backup.disk.last_vote() == self.servers[i].disk.last_vote() {
            self.note(format_args!("the disk of n{} is reverted to {}", i + 1, backup.disk.durable().last()));
            self.counts.saw_disk(DiskSituation::Reverted);
            self.checker.reverted(id_of(i), backup.flushed.applied.index);
            let before = self.go_back(i, backup.disk, backup.flushed, backup.restored);
            self.old_disks.reverted = Some((i, before));
        }
        self.start_later(i);
    }

    /// Gives a stopped server an older state. Returns its disk.
    fn go_back(&mut self, i: usize, disk: Disk, flushed: Replica<W>, restored: Option<SnapshotMeta>) -> Disk {
        let server = &mut self.servers[i];
        (server.flushed, server.restored, server.marked_writes) = (flushed, restored, 0);
        std::mem::replace(&mut server.disk, disk)
    }

    /// Ends the revert if server `i` has made up for it.
    pub(super) fn look_at_revert(&mut self, i: usize) {
        let last = self.servers[i].disk.durable().last();
        self.old_disks.reverted.take_if(|(server, before)| *server == i && before.durable().last() <= last);
    }

    /// Whether this message is a request for a vote, to or from a reverted server `i` that does not know all that it
    /// has lost. It is dropped then.
    pub(super) fn is_kept_from_election(&self, i: usize, envelope: &Envelope) -> bool {
        let Some((_, before)) = self.old_disks.reverted.as_ref().filter(|(server, _)| *server == i) else {
            return false;
        };
        if self.servers[i].disk.former_last > LogId::ZERO {
            // A server that has deleted its log itself keeps out by itself.
            return false;
        }
        let known = self.servers[i].raft().and_then(Raft::last_lost);
        matches!(envelope.body, Message::RequestVote(_)) && known < Some(before.durable().last())
    }
}
