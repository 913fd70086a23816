//! Elections that end sooner than by the paper's timeout: after a start, when a candidate lacks entries, and when
//! messages are lost. Safety depends on none of it.

use std::time::Duration;

use crate::raft::Raft;
use crate::state::RoleState;
use crate::types::{Instant, Message, NodeId, Term, VoteRequest};

/// An election timeout that is meant to keep a server from campaigning.
const RELUCTANT_FROM: Duration = Duration::from_mins(1);

impl Raft {
    /// Begins an election timeout, as at the start of the server. A leader goes on leading.
    ///
    /// For a server that was kept from taking part until now, and has received nothing.
    pub fn restart_election_timer(&mut self, now: Instant) {
        self.now = self.now.max(now);
        self.start_election_timer();
    }

    /// The first election timeout. The only voter has no leader to wait for, and campaigns at once.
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

    /// The `other` server misses the leader, but lacks entries that this server has, and so may not win. This server
    /// therefore campaigns as soon as it misses the leader, too, and does not wait for the rest of its random timeout.
    ///
    /// If the leader lives, its next message restarts the timer. A newer term puts the timer back.
    pub(super) fn campaign_early(&mut self, other: NodeId) {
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

    /// When to repeat the request for votes. A lost request, or a lost answer, can cost an election (paper, section
    /// 5.1: servers retry).
    ///
    /// In a first election nothing is repeated: if it fails, the next one follows soon. But elections become rare while
    /// they fail, and then each has to count.
    pub(super) fn ask_again_at(&self) -> Instant {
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
}
