//! Changes of the membership: joint consensus, learners, and leaving (paper, section 6; thesis, chapter 4).
//!
//! A server uses the newest membership in its log, committed or not. A change of the voters takes two entries: while the first, the joint
//! configuration, is the newest, every decision needs a majority of the old voters and one of the new; once it is committed, the leader, whoever
//! that is by then, appends the new configuration alone. So there is no moment at which the old and the new voters could decide without each other.

use std::time::Duration;

use crate::raft::Raft;
use crate::state::{Behind, Committed, Followers, Leader, Progress, RoleState, SHORT_ROUND_TIMEOUTS};
use crate::types::{
    ChangeError, Entries, EntryKind, Event, Instant, LogId, LogIndex, Membership, MembershipChange, NodeId,
    StepDownReason, Term, WakeReason,
};

impl Raft {
    /// Begins a change of the membership, if this server leads. Returns the first entry of the change.
    ///
    /// The change is complete when [`Status::membership`](crate::Status::membership) is not joint and its entry is
    /// committed. The leader sees to that by itself, and so does the next one if this one fails.
    ///
    /// # Errors
    /// On any error nothing was appended.
    pub fn change_membership(&mut self, now: Instant, change: &MembershipChange) -> Result<LogId, ChangeError> {
        self.now = self.now.max(now);
        self.has_output = true;
        self.wake_with_leader(WakeReason::Request);
        let RoleState::Leader(leader) = &self.role else {
            return Err(ChangeError::NotLeader { hint: self.leader() });
        };
        let term = self.hard_state.current_term;
        // Whether a change of an earlier term is committed is known once an entry of this term is. (Ongaro, 2015: the bug in the single-server algorithm.)
        if self.log.term_at(self.log.commit) != Some(term) {
            return Err(ChangeError::TooEarly);
        }
        if let Some(to) = self.transferring_to() {
            return Err(ChangeError::Transferring { to });
        }
        let current = self.memberships.current();
        // A leader that has lost its vote is about to hand over. Another change would put that off, and might give its
        // id to a server with an empty disk, for which it would count its own.
        if current.is_joint() || self.memberships.index() > self.log.commit || !self.is_voter() {
            return Err(ChangeError::InProgress { index: self.memberships.index() });
        }
        let next = current.changed(change)?;
        let (members, limit) = (next.size(), self.config.max_members);
        if members > limit && members > current.size() {
            return Err(ChangeError::TooMany { members, limit });
        }
        if next.is_joint() {
            if change.forced {
                self.check_way_back(leader, &next)?;
            } else {
                self.check_new_voters(leader, &next)?;
            }
        }
        let (size, limit) = (next.encode().len(), self.config.max_entry_bytes.min(Membership::MAX_BYTES));
        if size > limit {
            return Err(ChangeError::TooLarge { size, limit });
        }
        if self.log.last_index() >= LogIndex::MAX {
            return Err(ChangeError::NoIndexLeft);
        }
        self.append_membership(next);
        Ok(self.log.last_id())
    }

    /// Checks that new voters have caught up, and that a majority of the future voters is reachable:
    /// otherwise the cluster could come to a halt.
    fn check_new_voters(&self, leader: &Leader, next: &Membership) -> Result<(), ChangeError> {
        let own = self.config.id;
        // A removed server that is only tracked to learn of its removal may have been another server.
        let member = |id: &NodeId| leader.progress.get(*id).filter(|progress| progress.leaves_at.is_none());
        let timeout = self.config.election_timeout;
        let heard = |id: &NodeId| *id == own || member(id).is_some_and(|p| p.contact.is_there(timeout, self.now));
        for id in next.voters().iter().filter(|id| **id != own && !next.outgoing().contains(id)) {
            let progress = member(id).filter(|_| heard(id)).ok_or(ChangeError::Silent(*id))?;
            self.check_caught_up(*id, progress)?;
        }
        let (voters, heard) = (next.voters().len(), next.voters().iter().filter(|id| heard(id)).count());
        if heard > voters / 2 { Ok(()) } else { Err(ChangeError::QuorumAtRisk { heard, voters }) }
    }

    /// Checks that commits would not have to wait long for the follower `id`, if they needed it.
    fn check_caught_up(&self, id: NodeId, progress: &Progress) -> Result<(), ChangeError> {
        let matched = progress.match_index;
        // Measured from the commit index: under load, the newest entries are never acknowledged yet.
        let lag = self.log.commit - matched;
        let limit = self.config.max_promotion_lag;
        if lag > limit {
            return Err(ChangeError::NotCaughtUp { id, lag, limit });
        }
        if matched < self.log.start().index {
            return Err(ChangeError::NeedsSnapshot(id));
        }
        let one_append = self.config.max_append_bytes as u64;
        let verdict = progress.rounds.check(matched, self.committed(), self.short_round(), one_append);
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        verdict.map_err(|behind| match behind {
            Behind::LongRound => ChangeError::CatchingUp(id),
            Behind::Bytes { bytes, limit } => ChangeError::LacksBytes { id, bytes: size(bytes), limit: size(limit) },
        })
    }

    /// As the leader, after a follower has reported its match index: ends its round of catch-up, if that is complete.
    #[inline]
    pub(super) fn note_catch_up(&mut self, follower: NodeId) {
        if !self.own_term_committed() {
            return;
        }
        let committed = self.committed();
        let short = self.short_round();
        if let Some(progress) = self.progress_mut(follower) {
            progress.rounds.acked(progress.match_index, committed, short);
        }
    }

    fn committed(&self) -> Committed {
        Committed { index: self.log.commit, bytes: self.log.committed_bytes(), at: self.now }
    }

    fn short_round(&self) -> Duration {
        self.config.election_timeout.saturating_mul(SHORT_ROUND_TIMEOUTS)
    }

    /// Checks that even a forced change can be completed.
    ///
    /// If the new majority needs servers that have never been heard, and do not exist, a joint configuration could be
    /// neither completed nor taken back. Servers that vote already have existed, and may come back.
    fn check_way_back(&self, leader: &Leader, next: &Membership) -> Result<(), ChangeError> {
        let answered = |id: &NodeId| leader.progress.get(*id).is_some_and(Progress::has_ever_answered);
        let known = |id: &&NodeId| **id == self.config.id || next.outgoing().contains(id) || answered(id);
        let (voters, known) = (next.voters().len(), next.voters().iter().filter(known).count());
        if known > voters / 2 { Ok(()) } else { Err(ChangeError::NoWayBack { known, voters }) }
    }

    /// As the leader: appends a membership to the log, which is in force from now on.
    fn append_membership(&mut self, membership: Membership) {
        let Some(segment) = self.pack_next(EntryKind::Membership, &[membership.encode()]) else { return };
        let index = segment.first_index();
        self.log.append(segment);
        self.memberships.push(index, membership);
        // The quorum has changed: it may have been reached already.
        self.has_output = true;
        self.tell_membership();
        self.track_members();
    }

    /// As the leader: begins to track new members, and marks those that were removed, which are dropped later.
    ///
    /// A member that comes back gets a new epoch: its earlier replies do not count.
    fn track_members(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let membership = self.memberships.current();
        for (peer, progress) in leader.progress.iter_mut() {
            if !membership.contains(peer) && progress.leaves_at.is_none() {
                progress.leaves_at = Some(Instant(u64::MAX));
            }
        }
        let (own, outgoing) = (self.config.id, membership.outgoing());
        for peer in membership.members().into_iter().filter(|peer| *peer != own) {
            let known = leader.progress.get_mut(peer).filter(|progress| progress.leaves_at.is_none());
            if let Some(progress) = known {
                if !outgoing.is_empty() && !outgoing.contains(&peer) {
                    // A new voter's silence counts only from now on.
                    progress.contact.last = self.now;
                }
            } else {
                let epoch = self.serials.next_epoch();
                let (last, patience) = (self.log.last_index(), self.config.heartbeat_interval);
                leader.progress.insert(peer, Progress::new(epoch, last, self.now, patience));
            }
        }
    }

    /// As the leader, once the newest membership is committed: leaves a joint configuration, or drops removed servers.
    pub(super) fn advance_membership(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if self.memberships.index() > self.log.commit {
            return;
        }
        if self.memberships.voters().is_joint() {
            // Also when another leader began it: else a cluster would stay joint for ever if the first leader fails.
            let next = self.memberships.current().left();
            return self.append_membership(next);
        }
        if leader.progress.values().any(|progress| progress.leaves_at.is_some()) {
            // A removed server is tracked for an election timeout more, so that it can learn of its removal.
            let (now, last_word) = (self.now, self.now + self.config.election_timeout);
            for at in leader.progress.values_mut().filter_map(|progress| progress.leaves_at.as_mut()) {
                *at = (*at).min(last_word);
            }
            leader.progress.retain(|progress| progress.leaves_at.is_none_or(|at| now < at));
        }
    }

    /// As the leader: lets a removed server that asks for votes learn of its removal.
    ///
    /// Such a server was down when it was removed, or has forgotten it, and would ask for ever (thesis, section 4.2.3,
    /// leaves it at ignoring that). So it is tracked for one more election timeout: it gets the log, and finds its
    /// removal there. It has no vote, so no majority depends on it.
    ///
    /// It must be a member in some membership that this log still holds, and need only entries that the log still
    /// holds: an unknown server must not make a leader send anything, and non-members get no snapshots. After a
    /// compaction beyond the removal, a removed server looks like an unknown one here; the transport may know better. A
    /// server whose term is ahead is not told either: its answer would end this leadership.
    pub(super) fn tell_removed(&mut self, asker: NodeId, term: Term, last_log: LogId) {
        let settled = self.memberships.index() <= self.log.commit && !self.memberships.current().is_joint();
        let removed = self.memberships.knows(asker) && !self.memberships.current().contains(asker);
        let in_reach = last_log.index >= self.log.start().index && term <= self.hard_state.current_term;
        let (now, last, patience) = (self.now, self.log.last_index(), self.config.heartbeat_interval);
        let RoleState::Leader(leader) = &mut self.role else { return };
        if settled && removed && in_reach && !leader.progress.contains(asker) {
            let mut progress = Progress::new(self.serials.next_epoch(), last, now, patience);
            progress.leaves_at = Some(now + self.config.election_timeout);
            leader.progress.insert(asker, progress);
        }
    }

    /// Makes a leader that is no voter any more step down, once that is committed (thesis, section 4.2.2).
    ///
    /// It hands over first, as on any other occasion: it takes no more proposals, and those it has taken get an answer.
    /// Its last messages tell the followers the commit index, and its successor to stand.
    pub(super) fn leave_when_removed(&mut self) {
        let led = matches!(self.role, RoleState::Leader(_)) && self.memberships.index() <= self.log.commit;
        // While it leads, no other server has its id: `change_membership` sees to that.
        if led && !self.memberships.voters().contains(self.config.id) && self.has_successor() {
            self.with_each_progress(Raft::notify_commit);
            self.tell_next_leader();
            self.become_follower(self.hard_state.current_term, StepDownReason::Removed);
        }
    }

    /// The memberships in entries that are about to be appended; `None` if one cannot be decoded, or has no voters.
    pub(super) fn memberships_in(entries: &Entries) -> Option<Vec<(LogIndex, Membership)>> {
        let mut changes = Vec::new();
        for entry in entries.segments().iter().flat_map(|segment| segment.of_kind(EntryKind::Membership)) {
            let membership = Membership::decode(entry.payload).ok()?;
            if membership.voters().is_empty() {
                return None;
            }
            changes.push((entry.index, membership));
        }
        Some(changes)
    }

    /// As a follower: adds the memberships in entries that are being appended.
    pub(super) fn adopt_memberships(&mut self, changes: Vec<(LogIndex, Membership)>) {
        for (index, membership) in changes {
            self.memberships.push(index, membership);
            self.tell_membership();
        }
    }

    /// As a follower: drops the memberships in truncated entries, from `from` on.
    pub(super) fn drop_memberships(&mut self, from: LogIndex) {
        if self.memberships.truncate(from) {
            self.tell_membership();
        }
    }

    /// Reports that another membership is in force.
    pub(super) fn tell_membership(&mut self) {
        let (index, membership) = (self.memberships.index(), self.memberships.current().clone());
        self.out.events.push(Event::MembershipChanged { index, settled: self.membership_settled(), membership });
    }

    /// Reports the removal of this server, once the membership without it is committed.
    pub(super) fn notice_removal(&mut self) {
        let index = self.memberships.index();
        if index > self.belonging.checked && index <= self.log.commit {
            let belongs = self.memberships.current().has_member(self.config.id, self.config.identity);
            if !belongs && (self.is_leader() || self.must_stay_eligible()) {
                // A removed leader is needed until it has handed over.
                return;
            }
            if self.belonging.advance(index, belongs) {
                self.out.events.push(Event::Removed { index });
            }
        }
    }

    /// Changes the [identity](crate::Config::identity) of a follower; in other roles nothing happens.
    ///
    /// For a server that was added without its identity, and so has 0 in the membership. The caller must know that this
    /// server is meant, and not one that had its id before: by a membership of long ago it might elect itself.
    pub fn set_identity(&mut self, identity: u64) {
        if matches!(self.role, RoleState::Follower(_)) && self.config.identity != identity {
            self.config.identity = identity;
            self.belonging.is_member = self.memberships.at(self.log.commit).has_member(self.config.id, identity);
        }
    }

    /// Whether this server votes, by the newest membership in its log. While it catches up, that may be one of long ago, when another server had its id.
    pub(super) fn is_voter(&self) -> bool {
        self.memberships.current().has_voter(self.config.id, self.config.identity)
    }

    /// Whether this server may stand for election: it is a voter, or was one before the newest membership, which may
    /// not be committed.
    ///
    /// That membership may never be committed without this server. It may be the only one that can be elected, because
    /// the entry is in its log and servers without it are not up-to-date (thesis, section 4.2.2, Figure 4.6).
    ///
    /// After a restart, commits are known only up to what is applied (see [`Event::Removed`]). So a removed server may
    /// stand once more, until a leader lets it know ([`tell_removed`](Self::tell_removed)).
    pub(super) fn is_eligible(&self) -> bool {
        // A snapshot that is being restored is committed, too, although the commit index only follows afterwards.
        let commit = self.restoring.newest().map_or(self.log.commit, |last| last.index.max(self.log.commit));
        let unsettled = self.memberships.index() > commit;
        self.is_voter() || (unsettled && self.was_voter()) || self.must_stay_eligible()
    }

    /// Whether this server votes by the membership before the newest.
    fn was_voter(&self) -> bool {
        self.memberships.before().is_some_and(|before| before.has_voter(self.config.id, self.config.identity))
    }

    /// Whether this server has lost its vote, and must still be able to stand, even if that loss is committed.
    ///
    /// That is so while it knows of no committed entry of the term in which its log ends: it may have led that term
    /// without a vote, and be alone with its entries. A server with an uncommitted entry that gives the vote back needs
    /// that vote, and would be refused. Then only this server can win. The first entry that a later leader commits ends
    /// this: it has outdone both logs.
    pub(super) fn must_stay_eligible(&self) -> bool {
        let is_unconfirmed = self.log.term_at(self.log.commit) < Some(self.log.last_id().term);
        is_unconfirmed && self.restoring.is_empty() && !self.is_voter() && self.was_voter()
    }

    /// The initial [`Progress`] of all other members, for a new leader.
    pub(super) fn progress_of_all(&mut self) -> Followers {
        let (last, now, patience) = (self.log.last_index(), self.now, self.config.heartbeat_interval);
        let peers = self.memberships.current().members().into_iter().filter(|peer| *peer != self.config.id);
        peers.map(|peer| (peer, Progress::new(self.serials.next_epoch(), last, now, patience))).collect()
    }
}
