//! Elections that do not disturb a working leader: pre-votes (thesis, section 9.6), and ignoring candidates while a
//! leader is heard (thesis, section 4.2.3).

use crate::raft::Raft;
use crate::state::RoleState;
use crate::types::{Envelope, Message, NodeId, Term, VoteReply, VoteRequest, WakeReason};

impl Raft {
    pub(super) fn send_pre_votes(&mut self) {
        let request = VoteRequest { last_log: self.log.last_id(), transfer: false };
        self.for_each_voter(|raft, peer| raft.send(peer, Message::PreVote(request)));
    }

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

    pub(super) fn on_pre_vote_reply(&mut self, from: NodeId, reply: VoteReply) {
        let asked = self.hard_state.current_term.next();
        if let RoleState::PreCandidate(votes) = &mut self.role
            && Some(reply.election) == asked
        {
            votes.answers.insert(from, reply.granted);
            self.tally();
        }
    }

    /// While a leader is alive, requests to vote are ignored, and their term with them: a server that was cut off or
    /// removed cannot disturb (thesis, section 4.2.3). Replies and appends always count, and so does an election that
    /// the leader itself wants.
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

    pub(super) fn heard_within_timeout(&self) -> bool {
        self.now.since(self.election.leader_heard_at()) < self.config.election_timeout
    }
}
