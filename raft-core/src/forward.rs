//! Linearizable reads at a follower: it asks the leader for a read index, and reads locally once it has applied that much (thesis, section 6.4).

use std::collections::VecDeque;

use crate::io::{Anomaly, ReadId, ReadOutcome, WakeReason};
use crate::message::{Message, ReadIndex, ReadIndexReply};
use crate::raft::Raft;
use crate::role::{Reader, RoleState};
use crate::types::{Instant, LogIndex, NodeId};

/// Reads at a follower that wait for the leader to confirm them.
///
/// A [`ReadIndex`] request covers all reads that wait when it is sent. So an answer to it, however late, confirms all
/// reads that had arrived before the request was sent, and no others.
///
/// Invariants: `waiting` ascends in `request`, and reads that no request covers yet come last.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Forwarded {
    /// Number of the first request since this server started. It is random, so that answers to requests from before a
    /// restart are ignored.
    first: u64,
    /// Number of the next request.
    next: u64,
    waiting: VecDeque<Asked>,
    /// When the last request left.
    asked_at: Instant,
    /// The highest read index that the present leader has named. Its answer may overtake the entries up to there.
    committed: LogIndex,
}

/// A read, and the first request that covers it.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
struct Asked {
    read: ReadId,
    since: Instant,
    request: Option<u64>,
}

impl Forwarded {
    /// No reads yet. Requests are numbered from `first` on.
    pub(crate) fn new(first: u64) -> Self {
        Forwarded { first, next: first, waiting: VecDeque::new(), asked_at: Instant(0), committed: LogIndex::ZERO }
    }

    /// Up to where the present leader's log is committed, as far as its answers tell.
    pub(crate) fn committed(&self) -> LogIndex {
        self.committed
    }

    /// Whether no read is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Takes out all waiting reads: a follower that becomes the leader confirms them itself.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = Reader> {
        self.waiting.drain(..).map(|asked| Reader::Own(asked.read))
    }

    /// Marks all waiting reads as covered by no request, so that the next one covers them. It goes to a leader that
    /// knows of none of the earlier requests.
    fn ask_anew(&mut self) {
        self.waiting.iter_mut().for_each(|asked| asked.request = None);
        self.committed = LogIndex::ZERO;
    }

    /// For exploration: sets all times to `now`. They only decide when to ask again and when to give up: see
    /// [`Raft::forget_time`].
    #[cfg(feature = "sim")]
    pub(crate) fn forget_time(&mut self, now: Instant) {
        // Names every field, so that a new one has to be thought of here.
        let Forwarded { first: _, next: _, waiting, asked_at, committed: _ } = self;
        for asked in waiting {
            let Asked { read: _, since, request: _ } = asked;
            *since = now;
        }
        *asked_at = now;
    }
}

impl Raft {
    /// Takes in a read at a server that does not lead.
    pub(crate) fn forward_read(&mut self, read: ReadId) {
        self.forwarded.waiting.push_back(Asked { read, since: self.now, request: None });
    }

    /// Sends the leader a read request: at once if there are reads that no request covers yet, or again if the leader
    /// has not answered for a heartbeat interval. A read that has waited for two election timeouts is given up.
    #[inline]
    pub(crate) fn ask_leader(&mut self) {
        if !self.forwarded.is_empty() {
            self.ask_leader_for_those_who_wait();
        }
    }

    #[inline(never)]
    fn ask_leader_for_those_who_wait(&mut self) {
        let patience = self.config.election_timeout.saturating_mul(2);
        let Forwarded { waiting, asked_at, next, .. } = &mut self.forwarded;
        while let Some(asked) = waiting.pop_front_if(|asked| self.now.since(asked.since) >= patience) {
            self.out.reads.push(ReadOutcome::Lost { id: asked.read });
        }
        let Some(leader) = self.leader.filter(|leader| *leader != self.config.id) else { return };
        let Some(newest) = waiting.back() else { return };
        if newest.request.is_some() && self.now.since(*asked_at) < self.config.heartbeat_interval {
            return;
        }
        let id = *next;
        *next += 1;
        *asked_at = self.now;
        waiting.iter_mut().rev().take_while(|asked| asked.request.is_none()).for_each(|asked| asked.request = Some(id));
        self.send(leader, Message::ReadIndex(ReadIndex { id }));
    }

    /// When [`ask_leader`](Self::ask_leader) has something to do at the latest.
    pub(crate) fn forwarded_deadline(&self) -> Option<Instant> {
        let oldest = self.forwarded.waiting.front()?;
        let given_up = oldest.since + self.config.election_timeout.saturating_mul(2);
        let again = self.forwarded.asked_at + self.config.heartbeat_interval;
        Some(if self.leader.is_some() { given_up.min(again) } else { given_up })
    }

    /// There is no leader any more, or another one, which knows of no earlier request: all waiting reads must be
    /// requested anew.
    pub(crate) fn forget_requests(&mut self) {
        self.forwarded.ask_anew();
    }

    /// Gives up all waiting reads.
    pub(crate) fn lose_forwarded_reads(&mut self) {
        self.out.reads.extend(self.forwarded.waiting.drain(..).map(|asked| ReadOutcome::Lost { id: asked.read }));
    }

    /// As the leader: takes in a follower's request for a read index. If an earlier request of that follower is in no
    /// heartbeat round yet, the new one replaces it and covers its reads, too.
    pub(crate) fn on_read_index(&mut self, from: NodeId, request: ReadIndex) {
        if self.is_leader() {
            self.rouse(WakeReason::Message);
            self.note_reader(from);
            if self.is_confirmed_by(from) {
                let reply = ReadIndexReply { id: request.id, index: self.log.commit };
                return self.send(from, Message::ReadIndexReply(reply));
            }
        }
        let RoleState::Leader(leader) = &mut self.role else { return };
        let arrived = &mut leader.reads.arrived;
        let reader = Reader::Follower(from, request.id);
        match arrived.iter_mut().find(|other| matches!(other, Reader::Follower(id, _) if *id == from)) {
            Some(other) => *other = reader,
            None => arrived.push(reader),
        }
    }

    /// As the leader: whether a request of this follower, in the current term, needs no round of heartbeats.
    ///
    /// A round shows that a majority had no newer term at some time after the reads began, so that no later leader can
    /// have committed anything before them (thesis, section 6.4). The request shows as much of its sender, and this
    /// server knows it of itself. It shows nothing for other reads, which may have begun after it was sent.
    fn is_confirmed_by(&self, follower: NodeId) -> bool {
        let is_majority = self.memberships.voters().has_quorum(|id| id == follower || id == self.config.id);
        is_majority && self.own_term_committed()
    }

    /// As a follower: the leader has confirmed that no later one had been elected when this request was sent.
    pub(crate) fn on_read_index_reply(&mut self, from: NodeId, reply: ReadIndexReply) {
        if reply.index > LogIndex::MAX {
            return self.reject(from, Anomaly::OutOfRange);
        }
        let forwarded = &self.forwarded;
        if !(forwarded.first..forwarded.next).contains(&reply.id) {
            return;
        }
        if self.leader == Some(from) {
            // The read index is committed, which no append or heartbeat may have said yet.
            self.forwarded.committed = self.forwarded.committed.max(reply.index);
            self.follow_commit(from, reply.index);
        }
        let forwarded = &mut self.forwarded;
        let covered = |asked: &mut Asked| asked.request.is_some_and(|id| id <= reply.id);
        while let Some(asked) = forwarded.waiting.pop_front_if(covered) {
            self.out.reads.push(ReadOutcome::Ready { id: asked.read, index: reply.index });
        }
    }
}
