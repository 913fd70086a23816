//! Compaction of the log, and snapshots in the place of entries that are gone (paper, section 7; thesis, chapter 5).
//!
//! The core holds no snapshot: the durable state of the state machine serves as one. The core only knows where the log
//! begins, asks for a snapshot to be sent when a follower needs entries from before that, and decides when a received
//! one may be taken over.

use crate::log::Memberships;
use crate::raft::Raft;
use crate::state::Progress;
use crate::types::{
    Anomaly, Event, LogId, LogIndex, NodeId, Restore, SendSnapshot, SnapshotId, SnapshotMeta, SnapshotReceived,
    StepDownReason, Term,
};

impl Raft {
    /// Drops the log up to `up_to`. The state machine must have that state *durably*: after a crash nothing else can
    /// restore it.
    ///
    /// Entries that the state machine has not reported as applied are kept. Nothing happens if `up_to` is at or below
    /// the present start of the log, or if this server does not know the membership as of that entry, because no
    /// follower could be sent a snapshot of that state. A server that has lost its vote, and may still be needed as a
    /// candidate, keeps the entry that took it. The caller decides how many entries are worth keeping for slow
    /// followers: one that needs dropped entries gets a snapshot.
    ///
    /// The write that follows is timed from the last [`step`](Self::step) on. So after a long silence, make one with
    /// [`Input::Wake`](crate::Input::Wake) before this call. (A [`Driver`](crate::driver::Driver) does so.)
    pub fn compact(&mut self, up_to: LogIndex) {
        let mut to = up_to.min(self.log.applied);
        if self.must_stay_eligible() {
            // Only the membership before the newest shows that this server had a vote.
            to = to.min(self.memberships.index().prev());
        }
        if to <= self.log.start().index {
            return;
        }
        if let (Some(term), Some(membership)) = (self.log.term_at(to), self.membership_at(to).cloned()) {
            let last = LogId::new(term, to);
            self.has_output = true;
            self.memberships.purge(to);
            self.log.purge(last);
            self.durability.begins_after(SnapshotMeta { last, membership });
        }
    }

    /// Asks for a snapshot to be sent to a follower that needs compacted entries.
    pub(super) fn offer_snapshot(&mut self, to: NodeId, progress: &mut Progress) {
        let (term, at_least) = (self.hard_state.current_term, self.log.start().index);
        // A removed server gets no snapshot just to learn of its removal. For a follower that is down, one would be
        // written in vain: it gets one when it answers heartbeats again.
        if progress.leaves_at.is_some() || !progress.contact.heard_within(self.config.election_timeout, self.now) {
            return;
        }
        if progress.snapshot.begin(at_least, progress.match_index, self.now) {
            self.out.snapshots.push(SendSnapshot { to, term, epoch: progress.epoch, at_least });
        }
    }

    pub(super) fn snapshot_sent(&mut self, to: NodeId, epoch: u64, mut last: Option<LogId>) {
        let start = self.log.start().index;
        if last.is_some_and(|last| last.index >= start && !self.log.contains(last)) {
            self.reject(self.config.id, Anomaly::Driver);
            // The snapshot is not of this log's history: it was useless, and the follower still needs one.
            last = None;
        }
        let (now, interval) = (self.now, self.config.heartbeat_interval);
        if let Some(progress) = self.progress_mut(to).filter(|progress| progress.epoch == epoch) {
            progress.snapshot_sent(last.map(|last| last.index), now, interval);
        }
    }

    /// Handles a snapshot that has arrived from a leader. Its term counts like that of a message.
    pub(super) fn snapshot_received(&mut self, received: SnapshotReceived) {
        let SnapshotReceived { from, term, epoch, meta, id } = received;
        if from == self.config.id {
            return self.reject(from, Anomaly::Stranger);
        }
        let last = meta.last;
        if term > Term::MAX || last.term > term || last.index > LogIndex::MAX {
            return self.reject(from, Anomaly::OutOfRange);
        }
        if meta.membership.voters().is_empty() {
            return self.reject(from, Anomaly::MalformedEntries);
        }
        if term > self.hard_state.current_term {
            self.become_follower(term, StepDownReason::NewerTerm);
        }
        if term < self.hard_state.current_term || !self.follow(from) {
            return;
        }
        if self.conflicts(from, last, last.index) {
            return;
        }
        if self.is_held(last) {
            return self.accept(epoch, last.index);
        }
        self.owe_after_restore(epoch);
        if self.restoring.newest().is_none_or(|newest| newest.index < last.index) {
            self.restoring.next = Some(Restore { id, meta });
        }
    }

    /// Whether this server already has everything up to `last`, the last entry of a snapshot.
    ///
    /// Then the snapshot is useless, except that it shows that `last` is committed, which is noted.
    fn is_held(&mut self, last: LogId) -> bool {
        let held = last.index <= self.log.commit || (last.index <= self.commit_limit() && self.log.contains(last));
        if held {
            self.log.commit_to(last.index);
        }
        held
    }

    /// Drops a waiting snapshot if the log has reached its end meanwhile.
    pub(super) fn drop_useless_snapshot(&mut self) {
        if let Some(Restore { meta: SnapshotMeta { last, .. }, .. }) = self.restoring.next
            && self.is_held(last)
        {
            self.restoring.next = None;
            if self.restoring.handed_out.is_none()
                && let Some(following) = self.role.following_mut()
            {
                following.snapshot_done(false);
            }
        }
    }

    /// Hands the newest received snapshot to the state machine, unless it is still taking over another.
    pub(super) fn hand_out_restore(&mut self) -> Option<Restore> {
        if self.restoring.handed_out.is_some() {
            return None;
        }
        self.restoring.handed_out = Some(self.restoring.next.take()?);
        // The snapshot covers the entries that are being read for the state machine.
        self.applying.fetch = None;
        self.restoring.handed_out.clone()
    }

    /// Brings the log in line with a snapshot that the state machine has taken over, durably (paper, section 7).
    ///
    /// If the log holds the snapshot's last entry, the entries after that stay; otherwise all are dropped. A crash
    /// before the log's write is done is noticed at the next start. Entries and commits may have come meanwhile; the
    /// commit index never goes back.
    pub(super) fn restored(&mut self, id: SnapshotId) {
        let Some(Restore { meta, .. }) = self.restoring.handed_out.take_if(|restore| restore.id == id) else {
            return self.reject(self.config.id, Anomaly::Driver);
        };
        let last = meta.last;
        let kept = self.log.contains(last);
        if kept {
            self.log.commit_to(last.index);
            self.log.applying = last.index;
            self.log.applied_to(last.index);
            self.memberships.purge(last.index);
            self.log.purge(last);
            self.durability.begins_after(meta);
        } else {
            // Up to the commit index, the old log agrees with the snapshot.
            self.durability.restarts_after(meta.clone(), self.log.commit);
            let changed = *self.memberships.current() != meta.membership;
            self.memberships = Memberships::new(last.index, meta.membership, Vec::new());
            self.log.restart(last);
            if changed {
                self.tell_membership();
            }
            if let Some(following) = self.role.following_mut() {
                following.log_replaced(last.index);
            }
        }
        self.applying.clear();
        if let Some(following) = self.role.following_mut() {
            following.snapshot_done(self.restoring.next.is_some());
        }
        self.out.events.push(Event::Restored { last, kept });
    }

    /// The highest index that may be committed now: below a snapshot that is being taken over, unless the log holds its
    /// last entry.
    ///
    /// With an honest leader this limit never matters: that entry is committed, so a log that matches the leader's that
    /// far holds it.
    pub(super) fn commit_limit(&self) -> LogIndex {
        match self.restoring.handed_out() {
            Some(last) if !self.log.contains(last) => last.index.prev(),
            _ => LogIndex(u64::MAX),
        }
    }

    /// Whether an append after `prev` must wait for a received snapshot, which ends at or before `prev`.
    ///
    /// Such an append is dropped without a rejection: the acknowledgement of the snapshot will tell the leader where to
    /// go on.
    pub(super) fn awaits_restore(&self, prev: LogIndex) -> bool {
        self.restoring.newest().is_some_and(|last| last.index <= prev)
    }

    /// Owes the leader an acknowledgement once the snapshot is restored.
    pub(super) fn owe_after_restore(&mut self, epoch: u64) {
        if let Some(following) = self.role.following_mut() {
            following.defer_ack(epoch);
        }
    }

    /// Whether the log lacks committed entries that a received snapshot covers. Then this server cannot win an
    /// election, and must not try.
    pub(super) fn is_incomplete(&self) -> bool {
        self.restoring.newest().is_some_and(|last| !self.log.contains(last))
    }
}
