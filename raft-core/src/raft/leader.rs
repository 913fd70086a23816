//! The leader's rules of Figure 2, in the paper's order (sections 5.3 and 5.4.2).
//!
//! 1. Once elected, send heartbeats, and repeat them: `become_leader`, `broadcast_heartbeat`.
//! 2. Append a client's command to the log: `propose`.
//! 3. Send each follower the entries from its next index on: `replicate`. On success advance its indexes, and on a
//!    refusal go back: `on_append_ack`, `on_append_reject`.
//! 4. Commit an entry of the current term that a majority has: `advance_commit`.
//!
//! Inputs only change state. Appends leave in `lead`, once for each output, so that they form batches. The leader only
//! appends to its log, and counts a copy, its own included, only when that copy is durable.

use crate::flow::Lag;
use crate::raft::{RETRY_AFTER, Raft};
use crate::state::{Leader, Progress, Reads, RoleState, Throttling};
use crate::types::{
    Anomaly, AppendAck, AppendEntries, AppendReject, Entries, EntryKind, Event, Instant, LogId, LogIndex, Message,
    NodeId, ProposeError, Proposed, Segment, WakeReason,
};

impl Raft {
    pub(super) fn become_leader(&mut self) {
        let term = self.hard_state.current_term;
        let is_transfer = matches!(&self.role, RoleState::Candidate(votes) if votes.is_transfer);
        self.role = RoleState::Leader(Leader {
            progress: self.progress_of_all(),
            // The first appends go out at once and announce the leader.
            heartbeat_at: self.config.heartbeat_after(self.now),
            reads: Reads::new(self.forwarded.take().collect()),
            throttling: Throttling::new(is_transfer),
            inherited_need: self.needed_after,
            transfer: None,
            lease_void: false,
            notify_commit_at: None,
            busy_at: self.now,
            yield_at: self.first_yield_at(),
        });
        self.election.decided();
        self.replay.end = Some(LogIndex::ZERO);
        self.lag = Lag::new(self.log.last_index());
        self.out.events.push(Event::BecameLeader { term });
        self.out.events.push(Event::LeaderChanged { term, leader: Some(self.config.id) });
        // A membership change in progress must not wait for a command.
        if (self.config.no_op_on_election || self.memberships.index() > self.log.commit)
            && let Some(no_op) = self.pack_next(EntryKind::NoOp, &[b""])
        {
            self.log.append(no_op);
        }
    }

    /// Sends a heartbeat of the present round to everyone. [`begin_round_if_due`](Self::begin_round_if_due) keeps time.
    pub(super) fn broadcast_heartbeat(&mut self) {
        self.update_throttling();
        self.needed_after = self.needed_after();
        self.forgive_silence();
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.heartbeat_at = self.config.heartbeat_after(self.now);
        leader.reads.all_asked_at = Instant::NEVER;
        self.send_heartbeats(|_, _, _| true);
    }

    /// Appends a batch of commands to the log, if this server leads (`Start` in the labs of MIT 6.5840).
    ///
    /// The batch is taken whole or not at all. It leaves with the next [`take_output`](Self::take_output), to the
    /// followers and to the disk at the same time.
    ///
    /// # Errors
    /// On any error nothing was appended.
    pub fn propose<P: AsRef<[u8]>>(&mut self, now: Instant, commands: &[P]) -> Result<Proposed, ProposeError> {
        self.now = self.now.max(now);
        if !matches!(self.role, RoleState::Leader(_)) {
            // A client is waiting: wake up, so that a dead leader is noticed.
            self.has_output |= self.sleep.is_asleep();
            self.wake_with_leader(WakeReason::Request);
            return Err(ProposeError::NotLeader { hint: self.leader() });
        }
        if let Some(to) = self.transferring_to() {
            return Err(ProposeError::Transferring { to, retry_after: RETRY_AFTER });
        }
        let bytes = self.check_sizes(commands)?;
        self.check_backlog(bytes)?;
        let first = self.log.last_index().next();
        let term = self.hard_state.current_term;
        let segment = self.pack_next(EntryKind::Command, commands).ok_or(ProposeError::BadBatch)?;
        self.has_output = true;
        let last = segment.last_index();
        self.wake(WakeReason::Request);
        self.log.append(segment);
        Ok(Proposed { term, first, last })
    }

    /// Packs this leader's next entries. `None` as for [`Segment::pack`], and if they would end beyond
    /// [`LogIndex::MAX`], where no follower and no disk would take them.
    #[inline]
    pub(super) fn pack_next<P: AsRef<[u8]>>(&self, kind: EntryKind, payloads: &[P]) -> Option<Segment> {
        let last = self.log.last_index();
        if last + payloads.len() as u64 > LogIndex::MAX {
            return None;
        }
        Segment::pack(last.next(), self.hard_state.current_term, kind, payloads)
    }

    /// What a leader does whenever output is taken: goes on with a membership change or a transfer, begins a heartbeat
    /// round if one is due, sends entries, announces commits, answers reads, and steps down if it was removed.
    pub(super) fn lead(&mut self) {
        if !matches!(self.role, RoleState::Leader(_)) {
            return;
        }
        // Each advance of a match index or of the own disk has been counted already. Only a new membership can change
        // the result without one.
        if self.memberships.index() > self.log.commit {
            self.advance_commit();
        }
        debug_assert!(self.counted().is_none(), "an entry is committed, and was not counted: {self:?}");
        self.advance_membership();
        self.begin_round_if_due();
        self.go_on_with_transfer();
        if self.lacks_something() {
            self.with_each_progress(Raft::replicate);
        }
        self.note_held_back();
        self.notify_commits();
        self.finish_reads();
        self.leave_when_removed();
    }

    /// Whether any follower lacks entries, a probe or a snapshot, and has room for more in flight.
    fn lacks_something(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let (start, last) = (self.log.start().index, self.log.last_index());
        let (appends, bytes) = (self.config.max_inflight_appends, self.config.max_inflight_bytes);
        leader.progress.values().any(|progress| {
            let lacks = progress.next_index <= last || progress.probing || progress.next_index.prev() < start;
            lacks && progress.has_room(appends, bytes)
        })
    }

    /// Sends whatever the follower lacks and the window allows. While probing, that may be an append without entries.
    pub(super) fn replicate(&mut self, peer: NodeId, progress: &mut Progress) {
        while progress.has_room(self.config.max_inflight_appends, self.config.max_inflight_bytes)
            && !self.is_held_back(peer, progress)
        {
            let first = progress.next_index;
            let last = self.last_to_send(peer);
            if first.prev() < self.log.start().index {
                // The entry before it is compacted: only a snapshot helps this follower.
                return self.offer_snapshot(peer, progress);
            }
            if first > last || progress.only_asks() || self.lacks_permit(progress) {
                if progress.probing {
                    self.send_append(peer, progress, Entries::new());
                }
                return;
            }
            self.send_or_fetch(peer, progress, last);
            if progress.next_index > last {
                // It was sent all that it may get: another turn would only find that out.
                return;
            }
        }
    }

    /// The last entry that a follower may get. One without a vote gets only committed entries, until this leader has
    /// committed one of its own.
    ///
    /// An earlier leader may have left an uncommitted entry behind that gives this follower a vote. A server with that
    /// entry needs the vote, and would be refused for a newer entry; and the follower does not campaign, since its own
    /// log gives it no vote. If this leader were lost then, nobody might be elected, although both majorities are
    /// there.
    #[inline]
    fn last_to_send(&self, peer: NodeId) -> LogIndex {
        if self.memberships.voters().contains(peer) || self.own_term_committed() {
            self.log.last_index()
        } else {
            self.log.commit
        }
    }

    #[inline]
    pub(super) fn send_append(&mut self, peer: NodeId, progress: &mut Progress, entries: Entries) {
        let prev = progress.next_index.prev();
        let Some(term) = self.log.term_at(prev) else {
            // Below the start of the log: only a snapshot helps.
            return self.offer_snapshot(peer, progress);
        };
        let last = entries.last_index().unwrap_or(prev);
        let round = if let RoleState::Leader(leader) = &self.role { leader.reads.round } else { 0 };
        self.charge_throttle(peer, progress, entries.byte_len(), last);
        let seq = progress.sent(last, entries.byte_len(), round, self.now);
        progress.told_commit = progress.told_commit.max(self.log.commit.min(last));
        let append = AppendEntries {
            epoch: progress.epoch,
            seq,
            prev_log: LogId::new(term, prev),
            leader_commit: self.log.commit,
            entries,
        };
        self.send(peer, Message::AppendEntries(append));
    }

    pub(super) fn on_append_ack(&mut self, from: NodeId, ack: AppendAck) {
        self.note_match(from, ack.epoch, ack.match_index);
    }

    /// Notes that a follower's disk has everything up to `match_index`. Returns `false` if the report is ignored,
    /// because its epoch is outdated or the index beyond the log.
    pub(super) fn note_match(&mut self, from: NodeId, epoch: u64, match_index: LogIndex) -> bool {
        let max_appends = self.config.max_inflight_appends;
        let (last, now, patience) = (self.log.last_index(), self.now, self.config.heartbeat_interval);
        let Some(progress) = self.progress_mut(from).filter(|progress| progress.epoch == epoch) else { return false };
        if match_index > last {
            self.reject(from, Anomaly::AckBeyondLog);
            return false;
        }
        progress.contact.answered(now);
        progress.acked(match_index, now, patience, max_appends);
        self.advance_commit();
        self.note_catch_up(from);
        true
    }

    pub(super) fn on_append_reject(&mut self, from: NodeId, reject: &AppendReject) {
        let (last, now) = (self.log.last_index(), self.now);
        let ascending = |w: &[LogId]| w[0].term < w[1].term && w[0].index < w[1].index;
        let sane = reject.commit_index <= last && reject.runs.windows(2).all(ascending);
        let (matched, exact) = self.log.matching(&reject.runs, reject.last_index, reject.commit_index);
        // Only an accepted append lets a follower commit what it has. If it may get no entries, a probe must do.
        let exact = exact && !(self.last_to_send(from)..last).contains(&matched);
        let Some(progress) = self.progress_mut(from).filter(|progress| progress.epoch == reject.epoch) else { return };
        progress.contact.answered(now);
        if !progress.is_current_rejection(reject.seq) {
            return;
        }
        let has_lost = progress.contradicts_ack(reject.seq, reject.last_index);
        // Every log matches at index zero.
        if !sane || has_lost && progress.match_index == LogIndex::ZERO {
            // Resending at once could go on for ever; the next heartbeat's reply makes replication resume.
            return self.reject(from, Anomaly::AckBeyondLog);
        }
        if has_lost {
            return self.forget_match(from, reject.last_index);
        }
        progress.rejected(matched.min(last), exact);
    }

    /// The commit rule: an entry of the *current* term that is durable on a majority is committed, and with it all
    /// before it. Entries of older terms are never committed by counting (paper, section 5.4.2, Figure 8).
    #[inline]
    pub(super) fn advance_commit(&mut self) {
        if self.is_leader() && self.log.commit < self.log.last_index() {
            self.count_commit();
        }
    }

    fn count_commit(&mut self) {
        if let Some(index) = self.counted() {
            self.log.commit_to(index);
        }
    }

    /// The new commit index by the commit rule, if there is one.
    fn counted(&self) -> Option<LogIndex> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let own = self.config.id;
        let durable = self.durability.durable();
        // Shortcut for most calls: with several voters, nothing is committed unless a follower has acknowledged more.
        let others = leader.progress.values().any(|progress| progress.match_index > self.log.commit);
        if !others && self.memberships.voters().incoming.len() > 1 {
            return None;
        }
        let reached = |id| {
            if id == own { durable } else { leader.progress.get(id).map_or(LogIndex::ZERO, |p| p.match_index) }
        };
        let index = self.memberships.voters().committed(reached);
        let counts = index > self.log.commit && self.log.term_at(index) == Some(self.hard_state.current_term);
        counts.then_some(index)
    }
}
