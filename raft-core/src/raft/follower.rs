//! The receiver's rules for AppendEntries of Figure 2, in the paper's order (section 5.3).
//!
//! 1. Refuse an append of an older term: `refuse_stale_append`.
//! 2. Refuse it unless the log has the entry before it, with the same term: `on_append`, `refuse_append`.
//! 3. At the first entry that conflicts, drop the rest of the log: `merge`.
//! 4. Append the entries that are not in the log yet: `merge`, `extend`.
//! 5. Adopt the leader's commit index, as far as the log is known to match: `follow_commit`.
//!
//! The reply is separate: `acknowledge` sends it once the entries are durable. Entries that match are never truncated,
//! so appends may be delayed, repeated and reordered. The state is in [`Following`], and ends with its leader.

use crate::raft::Raft;
use crate::state::{Following, RoleState};
use crate::types::{
    Anomaly, AppendEntries, AppendReject, Entries, EntryRef, Event, LogIndex, Membership, Message, NO_EPOCH, NodeId,
    WakeReason,
};

impl Raft {
    /// Refuses an append of an older term. The sender learns of the newer term from the envelope.
    ///
    /// No epoch is echoed: the sender may have restarted since, lead the current term, and have used the same epoch
    /// again. Then it would take this for a reply to a current append.
    pub(super) fn refuse_stale_append(&mut self, from: NodeId, append: &AppendEntries) {
        let (epoch, seq, zero) = (NO_EPOCH, append.seq, LogIndex::ZERO);
        let nothing = AppendReject { epoch, seq, last_index: zero, commit_index: zero, runs: Vec::new() };
        self.send(from, Message::AppendReject(nothing));
    }

    pub(super) fn on_append(&mut self, from: NodeId, append: &mut AppendEntries) {
        self.note_replay(append.leader_commit);
        if !self.follow(from) || self.append_usual(from, append) {
            return;
        }
        let changes = if self.is_well_formed(append) { Raft::memberships_in(&append.entries) } else { None };
        let Some(changes) = changes else {
            return self.reject(from, Anomaly::MalformedEntries);
        };
        if self.append_conflicts(from, append) {
            return;
        }
        // Entries below the start of our log are committed, so they match; the rest is compared.
        let below_start = append.prev_log.index < self.log.start().index;
        if !below_start && !self.log.contains(append.prev_log) {
            if self.awaits_restore(append.prev_log.index) {
                // A refusal would only bring the same snapshot again.
                return self.owe_after_restore(append.epoch);
            }
            return self.refuse_append(from, append);
        }
        let last_new = append.prev_log.index + append.entries.len() as u64;
        if !self.merge(from, std::mem::take(&mut append.entries), changes) {
            return;
        }
        self.accept(append.epoch, last_new);
        self.follow_commit(from, append.leader_commit);
    }

    /// Takes `from` for the leader of the current term, follows it, and restarts the election timer. `false` if two
    /// servers claim to lead the same term.
    pub(super) fn follow(&mut self, from: NodeId) -> bool {
        match &self.role {
            RoleState::Follower(Some(following)) if following.leader == from => {}
            RoleState::Follower(None) | RoleState::PreCandidate(_) | RoleState::Candidate(_) => {
                self.begin_following(from);
            }
            RoleState::Follower(Some(_)) | RoleState::Leader(_) => {
                self.reject(from, Anomaly::TwoLeaders);
                return false;
            }
        }
        self.wake(WakeReason::Message);
        self.election.heard_leader(self.now);
        self.election.decided();
        self.reset_election_timer();
        true
    }

    #[cold]
    fn begin_following(&mut self, leader: NodeId) {
        self.role = RoleState::Follower(Some(Following::new(leader)));
        self.election.set_quick_start(false);
        self.yielded.leads(self.now);
        self.out.events.push(Event::LeaderChanged { term: self.hard_state.current_term, leader: Some(leader) });
    }

    /// Entries follow on `prev_log`, their terms do not fall, and none is newer than the leader.
    fn is_well_formed(&self, append: &AppendEntries) -> bool {
        let Some(first) = append.entries.segments().first() else { return true };
        first.first_index() == append.prev_log.index.next()
            && first.first_term() >= append.prev_log.term
            && append.entries.last_term() <= Some(self.hard_state.current_term)
            && append.entries.last_index() <= Some(LogIndex::MAX)
    }

    /// Refuses an append because this log has no entry at `prev_log`, or another one.
    fn refuse_append(&mut self, from: NodeId, append: &AppendEntries) {
        self.note_refusal(append.prev_log.index);
        let end = self.log.last_index().min(append.prev_log.index);
        let reject = AppendReject {
            epoch: append.epoch,
            seq: append.seq,
            last_index: end,
            commit_index: self.log.commit,
            runs: self.log.runs_up_to(end, self.config.max_reject_runs),
        };
        self.send(from, Message::AppendReject(reject));
    }

    /// Brings the log in line with `entries`: what already matches is kept, never truncated, so that a delayed or
    /// repeated append does no harm; the first entry that differs goes, with everything after it. `changes` are the
    /// memberships in `entries`. `false` if the entries contradict the protocol, and were rejected.
    fn merge(&mut self, from: NodeId, mut entries: Entries, mut changes: Vec<(LogIndex, Membership)>) -> bool {
        let Some(last) = entries.last_index() else { return true };
        if entries.first_index() == Some(self.log.last_index().next()) {
            // They continue the log, as they nearly always do: nothing has to be compared or truncated.
            return self.extend(entries, changes);
        }
        let known = LogIndex(last.0.min(self.log.last_index().0));
        let from_index = self.first_difference(&entries, known);
        if from_index > last {
            return true;
        }
        if from_index <= self.verified().min(self.log.last_index()) {
            // Neither a committed entry nor one that this very leader has sent before can change.
            self.reject(from, Anomaly::CommittedConflict);
            return false;
        }
        let first_term = entries.segments().iter().find_map(|segment| segment.term_at(from_index));
        if first_term < self.log.term_at(from_index.prev()) {
            // Terms would fall. `prev_log` may lie below the start of the log, where its term was not compared.
            self.reject(from, Anomaly::MalformedEntries);
            return false;
        }
        if from_index <= self.log.last_index() {
            self.log.truncate(from_index);
            self.durability.truncated(from_index);
            self.out.events.push(Event::Truncated { from: from_index });
            self.drop_memberships(from_index);
        }
        entries.skip_to(from_index);
        changes.retain(|(index, _)| *index >= from_index);
        self.extend(entries, changes)
    }

    /// The first index at which `entries` and the log differ. `known` is the last index that both of them reach.
    fn first_difference(&self, entries: &Entries, known: LogIndex) -> LogIndex {
        let begin = entries.first_index().unwrap_or_default();
        let start = self.log.start().index;
        if known < begin {
            return begin;
        }
        // If the last entry that both have is the same, then all before it are (Log Matching).
        let last_known = entries.segments().iter().find_map(|segment| segment.term_at(known));
        if known >= start && last_known == self.log.term_at(known) {
            return known.next();
        }
        let differs = |entry: &EntryRef<'_>| entry.index > start && self.log.term_at(entry.index) != Some(entry.term);
        entries.iter().find(differs).map_or(known.next(), |entry| entry.index)
    }

    /// Appends entries that follow on the end of the log, and `changes`, which are the memberships among them.
    fn extend(&mut self, entries: Entries, changes: Vec<(LogIndex, Membership)>) -> bool {
        self.adopt_memberships(changes);
        for segment in entries.into_segments() {
            self.log.append(segment);
        }
        true
    }

    /// Notes that the log equals the leader's up to `last`, and that the leader waits for an acknowledgement.
    #[inline]
    pub(super) fn accept(&mut self, epoch: u64, last: LogIndex) {
        if let Some(following) = self.role.following_mut() {
            following.accepted(epoch, last);
        }
    }

    /// Up to where the log is known to equal the leader's. Without a leader, that is the commit index.
    pub(super) fn verified(&self) -> LogIndex {
        self.role.following().map_or(self.log.commit, |following| following.verified(self.log.commit))
    }

    /// Adopts the leader's commit index as far as the log is known to match.
    pub(super) fn follow_commit(&mut self, from: NodeId, leader_commit: LogIndex) {
        if leader_commit > LogIndex::MAX {
            return self.reject(from, Anomaly::OutOfRange);
        }
        self.replay.leader_commit = leader_commit;
        let Some(following) = self.role.following() else { return };
        self.learn_commit(leader_commit.max(following.read_commit).min(following.verified(self.log.commit)));
    }

    /// Takes the entries up to `index`, which match the leader's, for committed.
    pub(super) fn learn_commit(&mut self, index: LogIndex) {
        self.log.commit_to(index.min(self.commit_limit()));
    }

    /// Acknowledges what is verified and durable, once for all appends that have come in and all writes that have
    /// completed since the last time.
    pub(super) fn acknowledge(&mut self) {
        let Some(following) = self.role.following_mut() else { return };
        if self.durability.hard_state_durable()
            && let Some(ack) = following.take_ack(self.log.commit, self.durability.durable())
        {
            let leader = following.leader;
            self.send(leader, Message::AppendAck(ack));
        }
    }

    /// Handles the usual append: one segment of the leader's own term, which continues this log and holds no
    /// membership.
    ///
    /// Then nothing has to be compared or truncated. Returns whether the append was of this kind, and so is done.
    #[inline]
    fn append_usual(&mut self, from: NodeId, append: &mut AppendEntries) -> bool {
        let Some(segment) = append.entries.only() else { return false };
        let (last, term) = (self.log.last_id(), self.hard_state.current_term);
        let follows = append.prev_log == last && segment.first_index() == last.index.next();
        if !follows
            || segment.one_term() != Some(term)
            || segment.may_have_memberships()
            || segment.last_index() > LogIndex::MAX
        {
            return false;
        }
        if let Some(segment) = append.entries.take_only() {
            self.log.append(segment);
        }
        self.accept(append.epoch, self.log.last_index());
        self.follow_commit(from, append.leader_commit);
        true
    }
}
