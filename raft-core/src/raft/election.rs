//! The rules of Figure 2 for elections, in the paper's order (sections 5.2 and 5.4.1).
//!
//! 1. A voter gives one vote in a term, to a candidate whose log is up-to-date: `on_request_vote`, `is_up_to_date`.
//! 2. A follower that neither hears a leader nor votes for a timeout campaigns: `check_election_timer`, `campaign`.
//! 3. A candidate takes the next term, votes for itself, restarts its timer and asks the others: `start_election`.
//! 4. With the votes of a majority it leads: `tally`. If it hears a leader, it follows: `follow` in `follower.rs`.
//! 5. If its timer expires, it campaigns again, as in 2.
//!
//! No vote leaves or counts before it is durable, so a crash cannot lead to a second vote in a term. A pre-vote
//! (`pre_vote.rs`) may come before step 3, and changes no term or vote.

use std::collections::BTreeMap;

use crate::raft::Raft;
use crate::state::{RoleState, Votes};
use crate::types::{Event, HardState, Message, NodeId, Term, VoteReply, VoteRequest, WakeReason};

impl Raft {
    /// A vote does not depend on membership: a candidate with a longer log may know a newer one. The candidate counts
    /// only the voters of its own membership (paper, section 6; thesis, section 4.2.1).
    pub(super) fn on_request_vote(&mut self, from: NodeId, term: Term, request: VoteRequest) {
        let current = self.hard_state;
        let granted = term == current.current_term
            && current.voted_for.is_none_or(|voted| voted == from)
            && (request.transfer || !self.has_promised())
            && !matches!(self.role, RoleState::Leader(_))
            && self.is_up_to_date(from, request);
        // A repeated request gets the same answer, but does not restart the timer. Otherwise a candidate that hears
        // nobody, and goes on asking, would keep all others from campaigning.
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

    /// Whether the candidate's log is at least as up-to-date as this server's (section 5.4.1), including the entries
    /// that this server has lost or deleted.
    pub(super) fn is_up_to_date(&self, candidate: NodeId, request: VoteRequest) -> bool {
        request.last_log >= self.log.last_id() && self.integrity.allows_vote(candidate, request.last_log)
    }

    pub(super) fn check_election_timer(&mut self) {
        if !self.sleep.is_asleep() && !self.integrity.is_halted && self.now >= self.election.deadline() {
            if self.election.is_open() && !self.durability.hard_state_durable() {
                // Its vote or vote request still waits for the disk; one of a newer term would have to wait as well.
                return self.reset_election_timer();
            }
            self.election.expired();
            self.campaign();
        } else if !matches!(self.role, RoleState::Follower(_)) {
            self.repeat_vote_requests();
        }
    }

    /// Restarts the election timer with a random timeout (paper, section 5.2).
    pub(super) fn reset_election_timer(&mut self) {
        self.election.reset(self.now, self.durability.latest());
    }

    /// The election timer ran out: begins a pre-vote, or an election if pre-votes are off, if this server may campaign.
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

    /// Whether this server may campaign: only as a voter ([`is_eligible`](Self::is_eligible)).
    ///
    /// Not while its disk hangs, since it would be elected and commit nothing. Nor while it restores a snapshot, or has
    /// [lost entries](Self::lost_entries) or [deleted](Self::having_deleted) them, since it lacks committed entries.
    pub(super) fn may_campaign(&self) -> bool {
        let lacks_entries = self.is_incomplete() || self.integrity.lacks_entries(self.log.last_id());
        self.is_eligible() && !self.disk_hangs() && !lacks_entries
    }

    /// Begins a real election: the new term and the vote for oneself are one write, and nothing leaves before it is
    /// durable.
    pub(super) fn start_election(&mut self, term: Term, transfer: bool) {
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

    pub(super) fn for_each_voter(&mut self, mut send: impl FnMut(&mut Raft, NodeId)) {
        for peer in self.memberships.current().members() {
            if peer != self.config.id && self.memberships.current().is_voter(peer) {
                send(self, peer);
            }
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
