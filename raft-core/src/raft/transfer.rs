//! Leadership transfer (thesis, section 3.10), on request or because another server should rather lead.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::raft::Raft;
use crate::state::{LeadershipTransfer, Progress, RoleState};
use crate::types::{Event, Instant, Message, NodeId, TimeoutNow, TransferError, WakeReason};

/// Shortest leadership, in election timeouts, before a leader hands over by itself. With [`YIELD_AGAIN_AFTER`], this
/// keeps a server that comes and goes from taking the leadership with it each time.
const YIELD_AFTER: u32 = 4;
/// Shortest time between two such attempts, in election timeouts.
const YIELD_AGAIN_AFTER: u32 = 16;

impl Raft {
    /// Hands leadership over to `to`, or to the voter that can take over soonest. Returns the id of the next leader.
    ///
    /// Without `to`, voters that a change in progress removes are not considered. Once everything in the log is
    /// committed and on the disk of the next leader, that server is told to stand at once. Until the transfer ends,
    /// proposals are refused ([`ProposeError::Transferring`](crate::ProposeError::Transferring)).
    ///
    /// The transfer has succeeded when [`Event::SteppedDown`] comes. After an election timeout, or when the next leader
    /// is lost, it has failed ([`Event::TransferFailed`]), and this server goes on leading. Asking for the same
    /// transfer again changes nothing.
    ///
    /// # Errors
    /// When this server does not lead, or no other can take over. Nothing has changed then.
    pub fn transfer_leadership(&mut self, now: Instant, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        self.now = self.now.max(now);
        self.has_output = true;
        self.wake_with_leader(WakeReason::Request);
        let RoleState::Leader(leader) = &self.role else {
            return Err(TransferError::NotLeader { hint: self.leader() });
        };
        if let Some(transfer) = leader.transfer {
            let same = to.is_none_or(|to| to == transfer.to);
            return if same { Ok(transfer.to) } else { Err(TransferError::InProgress { to: transfer.to }) };
        }
        let is_voter = |id: NodeId| self.memberships.current().is_voter(id);
        let to = match to {
            Some(to) if to == self.config.id => return Err(TransferError::Leads { to }),
            Some(to) => {
                let progress =
                    leader.progress.get(to).filter(|_| is_voter(to)).ok_or(TransferError::NotVoter { to })?;
                if !self.heard_lately(progress) {
                    return Err(TransferError::Unreachable { to });
                }
                if progress.needs_snapshot() {
                    return Err(TransferError::NeedsSnapshot { to });
                }
                to
            }
            None => self.best_successor().ok_or(TransferError::NoCandidate)?,
        };
        self.begin_transfer(to);
        Ok(to)
    }

    /// The voter that can take over soonest, of those that were heard lately and need no snapshot. Preferred is one
    /// that has nearly all of the log, and a state machine that keeps up.
    fn best_successor(&self) -> Option<NodeId> {
        self.best_successor_of(|_, _| true)
    }

    fn best_successor_of(&self, is_good: impl Fn(NodeId, &Progress) -> bool) -> Option<NodeId> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let is_able = |progress: &Progress| self.heard_lately(progress) && !progress.needs_snapshot();
        let able = leader.progress.iter().filter(|(id, progress)| self.stays(*id) && is_able(progress));
        let able = able.filter(|(id, progress)| is_good(*id, progress));
        let rank = |id: NodeId, progress: &Progress| {
            let can_soon = progress.gets_all(self.log.commit);
            // Of equals, each group prefers another: otherwise one server would get all that this one gives up.
            let lot = SmallRng::seed_from_u64(self.config.seed ^ id.0).next_u64();
            let has = progress.match_index;
            (progress.contact.is_in_touch(), can_soon, !progress.reply.is_behind, has, progress.reply.priority, lot)
        };
        able.max_by_key(|(id, progress)| rank(*id, progress)).map(|(id, _)| id)
    }

    /// Whether `id` votes, and still will when the membership change in progress is complete: else it would have to
    /// hand over at once.
    fn stays(&self, id: NodeId) -> bool {
        self.memberships.current().voters().contains(&id)
    }

    /// The server to which leadership is being handed over.
    pub fn transferring_to(&self) -> Option<NodeId> {
        match &self.role {
            RoleState::Leader(leader) => leader.transfer.map(|transfer| transfer.to),
            _ => None,
        }
    }

    /// When the transfer in progress will have failed.
    pub(crate) fn transfer_ends_at(&self) -> Option<Instant> {
        match &self.role {
            RoleState::Leader(leader) => leader.transfer.map(|transfer| transfer.until),
            _ => None,
        }
    }

    fn heard_lately(&self, progress: &Progress) -> bool {
        !progress.contact.is_cut_off && self.now.since(progress.contact.last) < self.config.election_timeout
    }

    fn begin_transfer(&mut self, to: NodeId) {
        let until = self.now + self.config.election_timeout;
        if let RoleState::Leader(leader) = &mut self.role {
            leader.transfer = Some(LeadershipTransfer { to, until, told_at: None });
            self.out.events.push(Event::TransferBegun { term: self.hard_state.current_term, to });
            // A removed leader begins at the end of an output, so another output must follow.
            self.has_output = true;
        }
    }

    /// Ends the transfer if it has failed. It has if one of these is true:
    ///
    /// - An election timeout has passed; up to a heartbeat interval more, if the next leader was told to stand at the
    ///   very end.
    /// - The next leader is no voter any more, or turns out to need a snapshot.
    /// - The link to the next leader was reset, and it has said nothing since. Not if it was told to stand within the
    ///   last heartbeat interval: its request for votes may be in flight.
    pub(super) fn check_transfer(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let stands = |transfer: &LeadershipTransfer| {
            transfer.told_at.is_some_and(|at| self.now.since(at) < self.config.heartbeat_interval)
        };
        let over = |transfer: &LeadershipTransfer| {
            let is_lost = |next: &Progress| next.needs_snapshot() || next.contact.is_cut_off && !stands(transfer);
            self.now >= transfer.until
                || !self.memberships.current().is_voter(transfer.to)
                || leader.progress.get(transfer.to).is_none_or(is_lost)
        };
        if let Some(LeadershipTransfer { to, .. }) = leader.transfer.filter(over) {
            leader.transfer = None;
            self.out.events.push(Event::TransferFailed { term: self.hard_state.current_term, to });
        }
    }

    /// Tells the next leader to stand, as soon as it has the whole log; and again with each heartbeat, because the
    /// message may be lost.
    ///
    /// Entries of this leader's own term are committed first, so that their proposers get an answer. Entries of earlier
    /// terms need not be: only an entry of this term could commit them, and nobody here waits for them.
    #[inline]
    pub(super) fn go_on_with_transfer(&mut self) {
        if self.transferring_to().is_some() {
            self.tell_next_leader();
        }
    }

    /// Whether a leadership transfer or a failed snapshot may need a retry. Retries have no deadline of their own: they
    /// happen with any output, at the latest with that of the next heartbeat. For a check in debug builds.
    pub(super) fn tries_again(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        leader.transfer.is_some() || leader.progress.values().any(|progress| progress.snapshot.has_failed())
    }

    /// Whether the next leader has the whole log, and all entries of this term are committed.
    fn next_leader_is_ready(&self) -> bool {
        let last_log = self.log.last_id();
        let settled = self.log.commit == last_log.index || last_log.term < self.hard_state.current_term;
        let RoleState::Leader(leader) = &self.role else { return false };
        let next = leader.transfer.and_then(|transfer| leader.progress.get(transfer.to));
        settled && next.is_some_and(|progress| progress.match_index == last_log.index)
    }

    pub(super) fn tell_next_leader(&mut self) {
        let (ready, last_log) = (self.next_leader_is_ready(), self.log.last_id());
        let (now, interval) = (self.now, self.config.heartbeat_interval);
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        // The next leader has until the next heartbeat to ask for votes. If this leader took proposals again before
        // that, they would be lost, or keep the next leader from winning.
        let may_tell = match transfer.told_at {
            None => true,
            Some(at) => now.since(at) >= self.config.heartbeat_gap() && now + interval <= transfer.until,
        };
        if ready && may_tell {
            transfer.told_at = Some(now);
            transfer.until = transfer.until.max(now + interval);
            // From now on another server may be elected although the voters still hear this leader.
            leader.lease_void = true;
            let to = transfer.to;
            self.send(to, Message::TimeoutNow(TimeoutNow { last_log }));
        }
    }

    /// For a leader that must step down: hands over to the best successor, unless a transfer is in progress.
    ///
    /// Returns whether it need not wait any longer: the next leader can stand at once, or there is none.
    pub(super) fn has_successor(&mut self) -> bool {
        if self.transferring_to().is_none() {
            let Some(to) = self.best_successor() else { return true };
            self.begin_transfer(to);
        }
        self.next_leader_is_ready()
    }

    /// Called with each regular heartbeat: hands over to a server of higher priority that keeps up. If the state
    /// machine here hangs, hands over to any server whose state machine does not.
    pub(super) fn yield_to_better(&mut self) {
        let stands_still = self.stands_still();
        let RoleState::Leader(leader) = &self.role else { return };
        if self.now < leader.yield_at || leader.transfer.is_some() {
            return;
        }
        // A server that could serve clients at once.
        let goes_on = |id, next: &Progress| {
            next.contact.is_in_touch()
                && next.gets_all(self.log.commit)
                && !next.reply.is_behind
                && self.now >= next.reply.slow_until
                && self.yielded.may_try(self.now, id)
        };
        let next = self.preferred().or_else(|| if stands_still { self.best_successor_of(goes_on) } else { None });
        if let Some(to) = next {
            let wait = self.trial();
            self.yielded.tries(self.now, to, wait);
            let again_at = self.now + wait;
            if let RoleState::Leader(leader) = &mut self.role {
                leader.yield_at = again_at;
            }
            self.begin_transfer(to);
        }
    }

    fn preferred(&self) -> Option<NodeId> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let keeps_up = |progress: &Progress| {
            // Heartbeats show that the server is alive, not that its disk works.
            progress.gets_all(self.log.commit)
                && !progress.reply.is_behind
                && self.heard_lately(progress)
                && progress.acknowledges_within(self.config.election_timeout / 2, self.now)
        };
        leader
            .progress
            .iter()
            .filter(|(id, progress)| {
                progress.reply.priority > self.config.priority && self.stays(*id) && keeps_up(progress)
            })
            .filter(|(id, _)| self.yielded.may_try(self.now, *id))
            .max_by_key(|(_, progress)| (progress.reply.priority, progress.match_index))
            .map(|(id, _)| id)
    }

    /// Whether this leader's state machine hangs: it has entries to apply, and has applied none for as long as a write
    /// may take.
    ///
    /// A state machine that works off its backlog does not hang. The exception is the backlog at the election: until
    /// that is applied, a server without one could serve clients sooner. If a command takes as long on all servers, the
    /// leader stays, because no other state machine keeps up.
    fn stands_still(&mut self) -> bool {
        // Entries that are not on the own disk yet wait for the disk, not for the state machine.
        let (ready, applied) = (self.log.commit.min(self.durability.durable()), self.log.applied);
        let limit = self.config.write_stall_limit().max(self.config.heartbeat_interval.saturating_mul(4));
        self.lag.is_over(limit, self.now, (ready, applied), applied.next().min(ready))
    }

    /// As a follower: whether the state machine lags, because it lacks entries that were committed a while ago.
    ///
    /// After a start it is not known what is committed: it may be the whole log.
    pub(super) fn is_behind(&mut self) -> bool {
        let (last, applied) = (self.log.last_index(), self.log.applied);
        self.lag.forget_after(last);
        let limit = self.config.heartbeat_interval.saturating_mul(2);
        self.lag.is_over(limit, self.now, (last, applied), self.log.commit)
    }

    /// Changes how much this server should lead: see [`Config::priority`](crate::Config::priority).
    pub fn set_priority(&mut self, now: Instant, priority: u8) {
        self.now = self.now.max(now);
        if std::mem::replace(&mut self.config.priority, priority) != priority {
            // The leader must learn of it. It may be asleep, or about to send this server to sleep: the new wake epoch
            // prevents that.
            self.has_output = true;
            self.sleep.next_wake_epoch();
            self.wake_with_leader(WakeReason::Request);
        }
    }

    /// Shortest time between two transfers that a leader begins by itself.
    pub(super) fn trial(&self) -> Duration {
        self.config.election_timeout.saturating_mul(YIELD_AGAIN_AFTER)
    }

    /// When a new leader may hand over by itself, at the earliest.
    pub(super) fn first_yield_at(&self) -> Instant {
        self.now + self.config.election_timeout.saturating_mul(YIELD_AFTER)
    }

    /// Handles `TimeoutNow`: the leader hands over to this server, which stands for election at once.
    ///
    /// There is no pre-vote, which the others would refuse because they hear the leader. The vote request tells them
    /// that the leader wants the election.
    pub(super) fn on_timeout_now(&mut self, from: NodeId, request: TimeoutNow) {
        let last = self.log.last_id();
        // This server may have more entries of an earlier term than the leader: one that has appended nothing has
        // truncated nothing either.
        let has_more = last > request.last_log && last.term < self.hard_state.current_term;
        if self.follow(from) && (last == request.last_log || has_more) {
            self.campaign_for_transfer();
        }
    }

    /// Campaigns without a pre-vote. Whatever comes of it, the next election of this server is an ordinary one.
    fn campaign_for_transfer(&mut self) {
        let Some(term) = self.hard_state.current_term.next().filter(|_| self.may_campaign()) else { return };
        self.forget_leader();
        self.out.events.push(Event::Campaigning { term, pre_vote: false });
        self.start_election(term, true);
    }
}
