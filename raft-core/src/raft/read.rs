//! Linearizable reads without a log entry (ReadIndex; thesis, section 6.4).
//!
//! A follower asks the leader for a read index, and reads locally once it has applied that much.

use std::cmp::Reverse;
use std::time::Duration;

use crate::raft::Raft;
use crate::state::{Covered, Forwarded, ForwardedRead, Leader, Progress, ReadOrigin, Reads, RoleState};
use crate::types::{
    Anomaly, Instant, LogIndex, Message, NodeId, ReadError, ReadId, ReadIndex, ReadIndexReply, ReadOutcome, WakeReason,
};

/// Unanswered heartbeat rounds up to which reads get one at once.
///
/// With one, a read that comes during it would wait for its end and then for a round of its own: one and a half rounds
/// on average. Where a round takes little more than the processors' work on it, more than two only make each batch
/// smaller.
const ROUNDS_AT_ONCE: u64 = 2;
/// Time after the beginning of the newest round at which reads get a further one.
///
/// Over a distance, a round costs no more than nearby, and to wait for one of the two costs up to a round trip.
const ROUNDS_APART: Duration = Duration::from_millis(2);
/// Unanswered rounds up to which that holds: enough for round trips of a quarter of a second.
const MOST_ROUNDS: u64 = 128;
/// Divisor of the heartbeat interval: if the few followers that were asked on behalf of reads have not answered within
/// that fraction of it, all are asked.
const ASKS_ALL_AFTER: u32 = 8;

/// Rank of a follower by how soon it will probably answer; the greatest is the fastest.
///
/// In this order: it has answered since its link was reset, has answered the newest round, and was the first to do so.
/// The id makes each rank unique.
type Promptness = (bool, u64, Reverse<Instant>, Reverse<NodeId>);

fn promptness(id: NodeId, progress: &Progress) -> Promptness {
    (progress.contact.is_in_touch(), progress.reply.round, Reverse(progress.reply.at), Reverse(id))
}

impl Reads {
    /// From when on a round may begin on behalf of reads, unless one is confirmed before.
    fn free_from(&self) -> Instant {
        match self.round.saturating_sub(self.confirmed) {
            ..ROUNDS_AT_ONCE => Instant(0),
            ROUNDS_AT_ONCE..MOST_ROUNDS => self.newest_at + ROUNDS_APART,
            _ => Instant::NEVER,
        }
    }
}

impl Raft {
    /// Asks for a linearizable read, or a batch of them. The answer is a [`ReadOutcome`] with the same id.
    ///
    /// A leader answers once a majority has confirmed that it still leads. Reads that arrive while two rounds are in
    /// flight share the next one, which begins after 2 ms at most, unless 128 are in flight. A follower asks its leader,
    /// which answers at once if the two are a majority. Without an answer for two election timeouts, the read is lost.
    ///
    /// # Errors
    /// When this server neither leads nor knows a leader. A read has no effect, so it may be repeated anywhere.
    pub fn read_index(&mut self, now: Instant) -> Result<ReadId, ReadError> {
        self.now = self.now.max(now);
        self.has_output = true;
        self.wake(WakeReason::Request);
        let id = self.serials.next_read();
        match &mut self.role {
            RoleState::Leader(leader) => leader.reads.arrived.push(ReadOrigin::Own(id)),
            RoleState::Follower(Some(_)) => self.forward_read(id),
            _ => return Err(ReadError::NotLeader { hint: None }),
        }
        Ok(id)
    }

    /// Forgets a read that was not confirmed in time, and whose clients were told so. Must be the oldest read of this
    /// server's own clients.
    ///
    /// A leader that has lost its majority for good, and goes on leading, would otherwise keep all of its reads.
    pub(crate) fn forget_read(&mut self, id: ReadId) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let (reads, oldest) = (&mut leader.reads, ReadOrigin::Own(id));
        if let Some(at) = reads.waiting.iter().position(|read| read.reader == oldest) {
            // The requests before it are from followers, which repeat them as long as somebody waits.
            reads.waiting.drain(..=at);
        } else {
            reads.arrived.retain(|reader| *reader != oldest);
        }
    }

    /// Gives up the unanswered reads of a leader that steps down.
    pub(super) fn lose_reads(&mut self, leader: Leader) {
        let readers = leader.reads.waiting.iter().map(|read| read.reader).chain(leader.reads.arrived);
        // Followers notice by themselves, and ask the next leader.
        self.out.reads.extend(readers.filter_map(|reader| match reader {
            ReadOrigin::Own(id) => Some(ReadOutcome::Lost { id }),
            ReadOrigin::Follower(..) => None,
        }));
    }

    pub(crate) fn own_term_committed(&self) -> bool {
        self.log.term_at(self.log.commit) == Some(self.hard_state.current_term)
    }

    /// When reads that no round covers get one, if none is confirmed before.
    #[inline]
    pub(super) fn reads_wait_until(&self) -> Instant {
        match &self.role {
            RoleState::Leader(leader) if !leader.reads.arrived.is_empty() => leader.reads.next_at,
            _ => Instant::NEVER,
        }
    }

    /// Begins a heartbeat round if reads need one or a heartbeat is due.
    ///
    /// Beyond [`ROUNDS_AT_ONCE`] in flight, rounds are [`ROUNDS_APART`], so that many reads share one. Beyond
    /// [`MOST_ROUNDS`], reads wait for an answer or for the next regular heartbeat.
    pub(super) fn begin_round_if_due(&mut self) {
        if self.config.quiesce_after.is_some() && self.quiesces() {
            return;
        }
        let now = self.now;
        if let RoleState::Leader(leader) = &self.role
            && leader.reads.arrived.is_empty()
            && now < leader.round_due_at()
        {
            return;
        }
        self.begin_round(now);
    }

    /// Begins a round: with all followers if a heartbeat is due, otherwise with a majority, if reads may have one.
    ///
    /// Before that, sends the present round to all followers if the few that were asked do not answer.
    #[inline(never)]
    fn begin_round(&mut self, now: Instant) {
        self.ask_everybody();
        let own_term_committed = self.own_term_committed();
        let commit = self.log.commit;
        let keep = self.config.lease.map(|_| self.config.election_timeout);
        let RoleState::Leader(leader) = &mut self.role else { return };
        let heartbeat_due = now >= leader.heartbeat_at;
        let reads = &mut leader.reads;
        // Before an entry of its own term is committed, a leader does not know what is committed.
        let wanted = own_term_committed && !reads.arrived.is_empty();
        reads.next_at = if wanted { reads.free_from() } else { Instant::NEVER };
        if !heartbeat_due && now < reads.next_at {
            return;
        }
        (reads.round, reads.newest_at, reads.next_at) = (reads.round + 1, now, Instant::NEVER);
        if let Some(keep) = keep {
            // Promises given in older rounds have ended.
            while reads.begun.pop_front_if(|begun| now.since(*begun) >= keep).is_some() {}
            reads.begun.push_back(now);
        }
        if own_term_committed {
            let round = reads.round;
            let covered = |reader| Covered { reader, index: commit, round, since: now };
            reads.waiting.extend(reads.arrived.drain(..).map(covered));
        }
        if heartbeat_due {
            self.forget_old_requests();
            self.yield_to_better();
            self.broadcast_heartbeat();
        } else {
            self.ask_majority();
        }
        self.confirm_reads();
    }

    /// Forgets the requests of followers that have waited for more than two election timeouts.
    ///
    /// A leader without a majority would otherwise keep all of them. A follower repeats its request as long as somebody
    /// waits, and the answer to a later one covers the earlier reads, too.
    fn forget_old_requests(&mut self) {
        let (now, patience) = (self.now, self.config.election_timeout.saturating_mul(2));
        let RoleState::Leader(leader) = &mut self.role else { return };
        let (waiting, is_old) = (&mut leader.reads.waiting, |read: &Covered| now.since(read.since) > patience);
        if waiting.front().is_some_and(is_old) {
            waiting.retain(|read| !is_old(read) || matches!(read.reader, ReadOrigin::Own(_)));
        }
    }

    /// Sends the round to the fastest followers that make a majority with this server, and to no others: a message
    /// costs both ends more than a read does.
    ///
    /// Which are the fastest is known from the rounds that go to all followers.
    fn ask_majority(&mut self) {
        let soon = self.now + self.config.heartbeat_interval / ASKS_ALL_AFTER;
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.reads.all_asked_at = leader.reads.all_asked_at.min(soon);
        let own = self.config.id;
        let rank = |id| match leader.progress.get(id) {
            _ if id == own => (true, u64::MAX, Reverse(Instant(0)), Reverse(id)),
            Some(progress) => promptness(id, progress),
            None => (false, 0, Reverse(Instant::NEVER), Reverse(id)),
        };
        let Some(least) = self.memberships.voters().quorum_value(rank) else { return };
        self.send_heartbeats(|raft, id, progress| {
            promptness(id, progress) >= least && raft.memberships.current().is_voter(id)
        });
    }

    /// Sends the present round to all followers, if those that were asked on behalf of reads have not answered in time.
    /// Reads that wait for the round need not wait for another.
    fn ask_everybody(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if self.now >= leader.reads.all_asked_at && self.now < leader.heartbeat_at {
            leader.reads.all_asked_at = Instant::NEVER;
            self.send_heartbeats(|_, _, _| true);
        }
    }

    /// Updates the newest round that a majority, this server included, has answered.
    pub(super) fn confirm_reads(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let (own, round) = (self.config.id, leader.reads.round);
        let answered = |id| if id == own { round } else { leader.progress.get(id).map_or(0, |p| p.reply.round) };
        leader.reads.confirmed =
            self.memberships.voters().quorum_value(answered).unwrap_or(0).max(leader.reads.confirmed);
    }

    /// Answers the reads whose round is confirmed.
    pub(super) fn finish_reads(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let reads = &leader.reads;
        if reads.waiting.front().is_some_and(|read| read.round <= reads.confirmed) {
            self.finish_confirmed_reads();
        }
    }

    #[inline(never)]
    fn finish_confirmed_reads(&mut self) {
        let soon = self.now + self.config.heartbeat_interval / ASKS_ALL_AFTER;
        let RoleState::Leader(leader) = &mut self.role else { return };
        let reads = &mut leader.reads;
        let free = reads.waiting.partition_point(|read| read.round <= reads.confirmed);
        let free: Vec<_> = reads.waiting.drain(..free).collect();
        // The followers that were asked do answer. The remaining reads have just begun to wait.
        reads.all_asked_at = if reads.waiting.is_empty() { Instant::NEVER } else { soon };
        for Covered { reader, index, .. } in free {
            match reader {
                ReadOrigin::Own(id) => self.out.reads.push(ReadOutcome::Ready { id, index }),
                ReadOrigin::Follower(to, id) => self.send(to, Message::ReadIndexReply(ReadIndexReply { id, index })),
            }
        }
    }

    /// Takes in a read at a server that does not lead.
    pub(super) fn forward_read(&mut self, read: ReadId) {
        self.forwarded.waiting.push_back(ForwardedRead { read, since: self.now, request: None });
    }

    /// Sends the leader a read request: at once if there are reads that no request covers yet, or again if the leader
    /// has not answered for a heartbeat interval. A read that has waited for two election timeouts is given up.
    #[inline]
    pub(super) fn ask_leader(&mut self) {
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
        let Some(leader) = self.role.following().map(|following| following.leader) else { return };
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
    pub(super) fn forwarded_deadline(&self) -> Option<Instant> {
        let oldest = self.forwarded.waiting.front()?;
        let given_up = oldest.since + self.config.election_timeout.saturating_mul(2);
        let again = self.forwarded.asked_at + self.config.heartbeat_interval;
        Some(if self.leader().is_some() { given_up.min(again) } else { given_up })
    }

    /// Gives up all waiting reads.
    pub(super) fn lose_forwarded_reads(&mut self) {
        self.out.reads.extend(self.forwarded.waiting.drain(..).map(|asked| ReadOutcome::Lost { id: asked.read }));
    }

    /// As the leader: takes in a follower's request for a read index. If an earlier request of that follower is in no
    /// heartbeat round yet, the new one replaces it and covers its reads, too.
    pub(super) fn on_read_index(&mut self, from: NodeId, request: ReadIndex) {
        if self.is_leader() {
            self.wake(WakeReason::Message);
            if self.is_confirmed_by(from) {
                let reply = ReadIndexReply { id: request.id, index: self.log.commit };
                return self.send(from, Message::ReadIndexReply(reply));
            }
        }
        let RoleState::Leader(leader) = &mut self.role else { return };
        let arrived = &mut leader.reads.arrived;
        let reader = ReadOrigin::Follower(from, request.id);
        match arrived.iter_mut().find(|other| matches!(other, ReadOrigin::Follower(id, _) if *id == from)) {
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
    pub(super) fn on_read_index_reply(&mut self, from: NodeId, reply: ReadIndexReply) {
        if reply.index > LogIndex::MAX {
            return self.reject(from, Anomaly::OutOfRange);
        }
        let forwarded = &self.forwarded;
        if !(forwarded.first..forwarded.next).contains(&reply.id) {
            return;
        }
        if let Some(following) = self.role.following_mut().filter(|following| following.leader == from) {
            // The read index is committed, which no append or heartbeat may have said yet.
            following.read_commit = following.read_commit.max(reply.index);
            self.follow_commit(from, reply.index);
        }
        let forwarded = &mut self.forwarded;
        let covered = |asked: &mut ForwardedRead| asked.request.is_some_and(|id| id <= reply.id);
        while let Some(asked) = forwarded.waiting.pop_front_if(covered) {
            self.out.reads.push(ReadOutcome::Ready { id: asked.read, index: reply.index });
        }
    }
}
