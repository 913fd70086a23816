//! The rules of Figure 2 for all servers, in the paper's order. The one for applying entries is in `applying.rs`.
//!
//! 1. Term, vote and log are on the disk before a reply relies on them: `write`. The core never waits for the disk.
//!    Replies wait in [`Durability`](crate::log::Durability) instead.
//! 2. A message of a newer term makes its receiver a follower in that term: `receive_any`, `become_follower`.
//!
//! So the handlers in the other files see no newer term, apart from vote requests that are ignored for a leader's sake.

use crate::raft::Raft;
use crate::state::RoleState;
use crate::types::{Entries, Envelope, Event, HardState, Message, StepDownReason, Term, Write};

impl Raft {
    /// Puts everything that is in no write yet into one, in `place`, which may still hold an earlier one that was
    /// carried out.
    pub(super) fn write(&mut self, place: &mut Option<Write>) {
        let (from, last) = (self.durability.unwritten(), self.log.last_index());
        let entries = if from > last {
            if !self.durability.is_dirty() {
                // Nearly always `place` is empty already, and a check costs less than a store.
                if place.is_some() {
                    *place = None;
                }
                return;
            }
            Entries::new()
        } else {
            // Entries that are in no write yet are always in memory.
            self.log.cached_tail(from)
        };
        // Only entries that are in the write may count as durable after it.
        let written = entries.last_index().unwrap_or(from.prev());
        debug_assert_eq!(written, last.max(from.prev()), "entries are neither written nor in memory");
        self.durability.next_write_into(place, self.hard_state, entries, written, self.now);
    }

    /// Compares the terms, and passes the message to its handler.
    #[inline(never)]
    pub(super) fn receive_any(&mut self, message: &mut Envelope) {
        let from = message.from;
        if let Some(reason) = self.anomaly(message) {
            self.reject(from, reason);
            return;
        }
        if message.term > self.hard_state.current_term && !self.ignores_newer_term(message) {
            self.become_follower(message.term, StepDownReason::NewerTerm);
        }
        let (term, current) = (message.term, self.hard_state.current_term);
        match &mut message.body {
            Message::PreVote(request) => self.on_pre_vote(from, term, *request),
            Message::RequestVote(request) => self.on_request_vote(from, term, *request),
            Message::AppendEntries(append) if term == current => self.on_append(from, append),
            Message::AppendEntries(append) => self.refuse_stale_append(from, append),
            Message::Heartbeat(heartbeat) if term == current => self.on_heartbeat(from, *heartbeat),
            Message::Heartbeat(heartbeat) => self.refuse_stale_heartbeat(from, *heartbeat),
            Message::PreVoteReply(reply) => self.on_pre_vote_reply(from, *reply),
            // Replies of an older term belong to an election or a leadership that is over, and so do `TimeoutNow` and
            // `Quiesce`. A server that asks for a read index will ask again.
            _ if term < current => {}
            Message::RequestVoteReply(reply) => self.on_vote_reply(from, *reply),
            Message::AppendAck(ack) => self.on_append_ack(from, *ack),
            Message::AppendReject(reject) => self.on_append_reject(from, reject),
            Message::HeartbeatReply(reply) => self.on_heartbeat_reply(from, *reply),
            Message::TimeoutNow(request) => self.on_timeout_now(from, *request),
            Message::ReadIndex(request) => self.on_read_index(from, *request),
            Message::ReadIndexReply(reply) => self.on_read_index_reply(from, *reply),
            Message::Quiesce(quiesce) => self.on_quiesce(from, *quiesce),
        }
    }

    /// Enters a newer term as a follower, or gives up leadership within the present one. The vote is cleared only with
    /// a newer term.
    pub(super) fn become_follower(&mut self, term: Term, reason: StepDownReason) {
        let former_leader = self.leader();
        if let RoleState::Leader(leader) = std::mem::replace(&mut self.role, RoleState::Follower(None)) {
            // Only a leader has no timer running. Other roles keep their deadline: otherwise candidates that cannot win
            // would keep the one that can from campaigning (paper, section 5.2).
            self.reset_election_timer();
            self.lose_reads(leader);
            self.out.events.push(Event::SteppedDown { term: self.hard_state.current_term, reason });
        }
        if term > self.hard_state.current_term {
            self.hard_state = HardState { current_term: term, voted_for: None };
            self.durability.hard_state_changed();
        }
        if let Some(leader) = former_leader {
            self.leadership_ended(leader);
        }
    }
}
