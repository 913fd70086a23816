//! Elections: pre-vote, vote, and who may be elected (paper, sections 5.2 and 5.4.1; thesis, sections 4.2.3 and 9.6).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::raft::Raft;
use crate::state::{RoleState, Votes};
use crate::types::{Envelope, Event, HardState, Instant, Message, NodeId, Term, VoteReply, VoteRequest, WakeReason};

/// An election timeout that is meant to keep a server from standing.
const RELUCTANT_FROM: Duration = Duration::from_mins(1);

impl Raft {
    /// Begins an election timeout, as at the start of the server. A leader goes on leading.
    ///
    /// For a server that was kept from taking part until now, and has received nothing.
    pub fn restart_election_timer(&mut self, now: Instant) {
        self.now = self.now.max(now);
        self.start_election_timer();
    }

    /// The first election timeout. The only voter has no leader to wait for, and stands at once.
    ///
    /// With leases that holds only for a new server. Another may have made a promise, before its restart, to a leader
    /// that was removing itself.
    pub(super) fn start_election_timer(&mut self) {
        self.reset_election_timer();
        self.election.set_quick_start(self.may_start_quickly());
        self.election.use_quick_attempt(self.now, self.config.heartbeat_interval);
        let membership = self.memberships.current();
        let is_alone = self.is_voter() && membership.voters().len() == 1 && !membership.is_joint();
        if is_alone && (self.config.lease.is_none() || self.hard_state.current_term == Term(0)) {
            self.election.expire_at(self.now);
        }
    }

    /// See [`Config::quick_start`](crate::Config::quick_start).
    fn may_start_quickly(&self) -> bool {
        let config = &self.config;
        let spares_a_leader = config.pre_vote && config.check_quorum;
        config.quick_start
            && spares_a_leader
            && config.lease.is_none()
            && config.quiesce_after.is_none()
            && config.election_timeout < RELUCTANT_FROM
    }

    /// Restarts the election timer with a random timeout (paper, section 5.2).
    pub(super) fn reset_election_timer(&mut self) {
        self.election.reset(self.now, self.durability.latest());
    }

    /// The election timer ran out: begins a pre-vote, or an election if pre-votes are off, if this server may stand.
    pub(super) fn campaign(&mut self) {
        self.reset_election_timer();
        self.forget_leader();
        self.election.use_quick_attempt(self.now, self.config.heartbeat_interval);
        if !self.may_campaign() {
            // Ends a pre-vote or election that still goes on: a late answer must not decide it.
            self.role = RoleState::Follower(None);
            return self.wake_voters();
        }
        let Some(term) = self.hard_state.current_term.next() else { return };
        self.out.events.push(Event::Campaigning { term, pre_vote: self.config.pre_vote });
        if self.config.pre_vote {
            self.role = RoleState::PreCandidate(self.no_votes());
            self.send_pre_votes();
            self.tally();
        } else {
            self.start_election(term, false);
        }
    }

    /// Sends pre-votes from a server that may not stand. It cannot win, but it wakes the others: the leader may have
    /// told everyone else to sleep, and then nobody would ever contact this server again.
    fn wake_voters(&mut self) {
        let is_member = self.memberships.current().has_member(self.config.id, self.config.identity);
        if self.config.quiesce_after.is_some() && is_member {
            self.send_pre_votes();
        }
    }

    fn send_pre_votes(&mut self) {
        let request = VoteRequest { last_log: self.log.last_id(), transfer: false };
        self.for_each_voter(|raft, peer| raft.send(peer, Message::PreVote(request)));
    }

    /// The leader hands over: stand at once. Whatever comes of it, the next election of this server is an ordinary one.
    pub(super) fn campaign_for_transfer(&mut self) {
        let Some(term) = self.hard_state.current_term.next().filter(|_| self.may_campaign()) else { return };
        self.forget_leader();
        self.out.events.push(Event::Campaigning { term, pre_vote: false });
        self.start_election(term, true);
    }

    /// Whether this server may stand for election: only as a voter ([`is_eligible`](Self::is_eligible)).
    ///
    /// Not while its disk hangs, since it would be elected and commit nothing. Nor while it takes over a snapshot, or
    /// has [lost entries](Self::lost_entries) or [deleted](Self::having_deleted) them, since it lacks committed entries.
    fn may_campaign(&self) -> bool {
        let lacks_entries = self.is_incomplete() || self.integrity.lacks_entries(self.log.last_id());
        self.is_eligible() && !self.disk_hangs() && !lacks_entries
    }

    /// Whether the disk hangs: it has been busy with one write for longer than
    /// [`Config::write_stall_limit`](crate::Config::write_stall_limit).
    pub(crate) fn disk_hangs(&self) -> bool {
        self.durability.writing_since().is_some_and(|since| self.now >= since + self.config.write_stall_limit())
    }

    /// When the write in flight will have taken so long that the disk [hangs](Self::disk_hangs).
    pub(crate) fn disk_hangs_at(&self) -> Option<Instant> {
        self.durability.stalled_at(self.config.write_stall_limit())
    }

    /// When this leader steps down because its own disk hangs; `None` if no write is in flight.
    ///
    /// If the others have committed entries without this disk, it gets the
    /// [limit](crate::Config::write_stall_limit), or twice the time of the quickest of these followers' last
    /// acknowledgements, if that is longer.
    ///
    /// Otherwise the cluster may need this disk, or all disks may be as slow. If leaders stepped down one after the
    /// other whenever a sync takes longer than the limit, nothing would ever be committed. So this disk gets twice as
    /// long as its slowest write took, but at least 4 and at most 64 times the limit: followers may need entries that
    /// only this leader can read for them.
    pub(super) fn stall_deadline(&self) -> Option<Instant> {
        let RoleState::Leader(leader) = &self.role else { return None };
        // This runs with every output, and nearly always no write is in flight.
        let since = self.durability.writing_since()?;
        let (limit, durable) = (self.config.write_stall_limit(), self.durability.durable());
        let patience = if self.log.commit > durable {
            let voters = leader.progress.iter().filter(|(id, _)| self.memberships.voters().contains(*id));
            let ahead = voters.map(|(_, progress)| progress).filter(|progress| progress.match_index > durable);
            limit.max(ahead.map(|progress| progress.arrivals.acked_after).min().unwrap_or_default().saturating_mul(2))
        } else {
            let usual = self.durability.slowest().saturating_mul(2);
            usual.clamp(limit.saturating_mul(4), limit.saturating_mul(64))
        };
        Some(since + patience)
    }

    /// Begins a real election: the new term and the vote for oneself are one write, and nothing leaves before it is durable.
    fn start_election(&mut self, term: Term, transfer: bool) {
        self.hard_state = HardState { current_term: term, voted_for: Some(self.config.id) };
        self.durability.hard_state_changed();
        self.role = RoleState::Candidate(Votes { is_transfer: transfer, ..self.no_votes() });
        self.election.voted();
        self.reset_election_timer();
        let request = VoteRequest { last_log: self.log.last_id(), transfer };
        self.for_each_voter(|raft, peer| raft.send_gated(peer, Message::RequestVote(request)));
    }

    fn no_votes(&self) -> Votes {
        Votes { answers: BTreeMap::new(), again_at: self.ask_again_at(), is_transfer: false }
    }

    /// When to repeat the request for votes. A lost request, or a lost answer, can cost an election (paper, section
    /// 5.1: servers retry).
    ///
    /// In a first election nothing is repeated: if it fails, the next one follows soon. But elections become rare while
    /// they fail, and then each has to count.
    fn ask_again_at(&self) -> Instant {
        if self.election.has_failed() { self.now + self.config.heartbeat_interval } else { Instant::NEVER }
    }

    /// Repeats the request to all voters that have not granted it, if it is time to. A refusal may be temporary: it
    /// lasts while the voter hears another leader.
    #[inline(never)]
    pub(super) fn repeat_vote_requests(&mut self) {
        let again_at = self.ask_again_at();
        let (RoleState::PreCandidate(votes) | RoleState::Candidate(votes)) = &mut self.role else { return };
        if self.now < votes.again_at {
            return;
        }
        votes.again_at = again_at;
        let granted: Vec<NodeId> = votes.answers.iter().filter(|(_, granted)| **granted).map(|(id, _)| *id).collect();
        let request = VoteRequest { last_log: self.log.last_id(), transfer: false };
        let body = match self.role {
            RoleState::PreCandidate(_) => Message::PreVote(request),
            // The first request leaves when the candidate's own vote is durable: before, there is nothing to repeat.
            _ if self.durability.hard_state_durable() => Message::RequestVote(request),
            _ => return,
        };
        self.for_each_voter(|raft, peer| {
            if !granted.contains(&peer) {
                raft.send(peer, body.clone());
            }
        });
    }

    fn for_each_voter(&mut self, mut send: impl FnMut(&mut Raft, NodeId)) {
        for peer in self.memberships.current().members() {
            if peer != self.config.id && self.memberships.current().is_voter(peer) {
                send(self, peer);
            }
        }
    }

    /// While a leader is alive, requests to vote are ignored, and their term with them: a server that was cut off or removed
    /// cannot disturb (thesis, section 4.2.3). Replies and appends always count, and so does an election that the leader itself wants.
    pub(super) fn ignores_newer_term(&self, message: &Envelope) -> bool {
        match &message.body {
            Message::PreVote(_) => self.hears_leader(),
            Message::RequestVote(request) => !request.transfer && self.hears_leader(),
            _ => false,
        }
    }

    /// Whether this server leads, or has heard a leader within the shortest election timeout, or was told by one to
    /// sleep. Then candidates are ignored or refused.
    ///
    /// Only with CheckQuorum does this protect the leader: without it, a leader that lost its majority would be
    /// protected for ever.
    fn hears_leader(&self) -> bool {
        self.config.check_quorum
            && match self.role {
                RoleState::Leader(_) => true,
                _ => {
                    self.has_promised()
                        || self.leader().is_some() && (self.sleep.is_asleep() || self.heard_within_timeout())
                }
            }
    }

    fn heard_within_timeout(&self) -> bool {
        self.now.since(self.election.leader_heard_at()) < self.config.election_timeout
    }

    /// Whether a leader may rely on this server's promise not to vote: see [`promise_ms`](Self::promise_ms).
    ///
    /// The promise also binds when that leader's term is over. Right after a start it is not known whether there was
    /// one, so it is assumed.
    fn has_promised(&self) -> bool {
        self.config.lease.is_some() && !matches!(self.role, RoleState::Leader(_)) && self.heard_within_timeout()
    }

    /// The promise in a heartbeat reply: how long this server votes for nobody from now on, in milliseconds. Zero
    /// without leases.
    pub(super) fn promise_ms(&self) -> u32 {
        let promise = self.config.lease.map_or(0, |_| self.config.election_timeout.as_millis());
        u32::try_from(promise).unwrap_or(u32::MAX)
    }

    /// Section 5.4.1: only a server whose log is at least as up-to-date as ours, with the entries that it has lost or
    /// deleted.
    fn is_up_to_date(&self, candidate: NodeId, request: VoteRequest) -> bool {
        request.last_log >= self.log.last_id() && self.integrity.allows_vote(candidate, request.last_log)
    }

    // A vote does not depend on whether the candidate or this server is a member: if the candidate's log is longer, it
    // may know a newer membership. The candidate counts only the voters of its own membership (paper, section 6;
    // thesis, section 4.2.1).

    pub(super) fn on_pre_vote(&mut self, from: NodeId, term: Term, request: VoteRequest) {
        let granted = term >= self.hard_state.current_term
            && !self.hears_leader()
            && !matches!(self.role, RoleState::Leader(_))
            // A server that sleeps refuses, and wakes. If the leader lives, the candidate hears it before it asks
            // again.
            && !self.sleep.is_asleep()
            && self.is_up_to_date(from, request);
        if self.config.early_election && term == self.hard_state.current_term && !self.is_up_to_date(from, request) {
            self.campaign_early(from);
        }
        // Answering does not restart the timer: it is not a vote.
        let election = term.next().unwrap_or(term);
        self.send(from, Message::PreVoteReply(VoteReply { election, granted }));
        // But the request shows that a server misses the leader: wake up. That server may have been removed, and not
        // know it.
        self.wake_with_leader(WakeReason::Message);
        self.tell_removed(from, term, request.last_log);
    }

    /// The `other` server misses the leader, but lacks entries that this server has, and so may not win. This server
    /// therefore stands as soon as it misses the leader, too, and does not wait for the rest of its random timeout.
    ///
    /// If the leader lives, its next message restarts the timer. A newer term puts the timer back.
    fn campaign_early(&mut self, other: NodeId) {
        if self.role.following().is_none() || self.sleep.is_asleep() {
            return;
        }
        let misses_at = self.now.max(self.election.leader_heard_at() + self.config.election_timeout);
        // Further voters may do the same. They must not split the votes.
        let is_rival = |id: &NodeId| ![Some(self.config.id), Some(other), self.leader()].contains(&Some(*id));
        let voters = self.memberships.voters();
        let has_rivals = voters.incoming.iter().chain(voters.outgoing).any(is_rival);
        let spread = if has_rivals { self.config.election_timeout / 4 } else { Duration::ZERO };
        self.election.bring_forward(misses_at, spread);
    }

    pub(super) fn on_request_vote(&mut self, from: NodeId, term: Term, request: VoteRequest) {
        let current = self.hard_state;
        let granted = term == current.current_term
            && current.voted_for.is_none_or(|voted| voted == from)
            && (request.transfer || !self.has_promised())
            && !matches!(self.role, RoleState::Leader(_))
            && self.is_up_to_date(from, request);
        // A repeated request gets the same answer, but does not restart the timer. Otherwise a candidate that hears
        // nobody, and goes on asking, would keep all others from standing.
        if granted && current.voted_for.is_none() {
            self.hard_state.voted_for = Some(from);
            self.durability.hard_state_changed();
            if matches!(self.role, RoleState::PreCandidate(_)) {
                self.role = RoleState::Follower(None);
            }
            self.election.voted();
            self.reset_election_timer();
        }
        let answer = Message::RequestVoteReply(VoteReply { election: term, granted });
        if self.durability.hard_state_durable() {
            self.send(from, answer);
        } else {
            self.send_gated(from, answer);
        }
        self.wake_with_leader(WakeReason::Message);
        self.tell_removed(from, term, request.last_log);
    }

    pub(super) fn on_pre_vote_reply(&mut self, from: NodeId, reply: VoteReply) {
        let asked = self.hard_state.current_term.next();
        if let RoleState::PreCandidate(votes) = &mut self.role
            && Some(reply.election) == asked
        {
            votes.answers.insert(from, reply.granted);
            self.tally();
        }
    }

    pub(super) fn on_vote_reply(&mut self, from: NodeId, reply: VoteReply) {
        if let RoleState::Candidate(votes) = &mut self.role
            && reply.election == self.hard_state.current_term
        {
            // A vote that was given stays given. The same server may have refused another copy of the request, because
            // it had just been restarted.
            *votes.answers.entry(from).or_default() |= reply.granted;
            self.tally();
        }
    }

    /// Counts the votes of the election that is going on, if one is.
    pub(super) fn tally(&mut self) {
        let own_counts = self.durability.hard_state_durable();
        let (votes, pre_vote) = match &self.role {
            RoleState::PreCandidate(votes) => (&votes.answers, true),
            RoleState::Candidate(votes) => (&votes.answers, false),
            RoleState::Follower(_) | RoleState::Leader(_) => return,
        };
        let (own, votes_itself) = (self.config.id, self.is_voter());
        let granted =
            |id| if id == own { votes_itself && (pre_vote || own_counts) } else { votes.get(&id) == Some(&true) };
        let refused = |id| votes.get(&id) == Some(&false);
        let won = self.memberships.voters().has_quorum(granted);
        let lost = self.memberships.voters().is_lost(refused);
        if won && pre_vote {
            // The disk may hang by now. When it has completed its write, the answers are counted again.
            if let Some(term) = self.hard_state.current_term.next().filter(|_| self.may_campaign()) {
                self.out.events.push(Event::Campaigning { term, pre_vote: false });
                self.start_election(term, false);
            }
        } else if won {
            self.become_leader();
        } else if lost {
            // Wait for the next timeout; the vote stays given.
            self.role = RoleState::Follower(None);
        }
    }
}
