//! A group in which nothing happens goes to sleep: no heartbeats, no election timers, nothing on the wire.
//!
//! When all followers have the whole log on their disks, all of it committed, the leader sends [`Quiesce`] once, and
//! stops its heartbeats and CheckQuorum. A follower whose log is the same then stops its election timer. Safety does
//! not depend on it: no vote is given more readily, no lease is prolonged, and a read still needs a
//! majority. But followers that sleep do not notice a dead leader by themselves. So liveness is shared with the
//! transport, which reports links that are lost ([`Input::LinkReset`](crate::Input::LinkReset)):
//!
//! - A follower only obeys a [`Quiesce`] that was sent after it last started, woke up, or heard of a lost link: each of
//!   these changes its [wake epoch](crate::state::Sleep), which the message must name. So if the leader dies
//!   later, the transport will still report that.
//! - A follower that is awake and hears no leader sends pre-vote requests. Sleeping servers refuse the first one, and
//!   wake up. If the leader lives, its heartbeat comes long before the next request; otherwise they grant that one.
//! - A follower that wakes up, or cannot obey a [`Quiesce`], wakes the leader at once. Otherwise a majority could be
//!   awake and miss the leader, and would grant a pre-vote before its heartbeat comes.
//!
//! The idea is that of `CockroachDB`. The wake epochs, and the refusal of the first pre-vote, are for links that lose
//! and delay messages.

use crate::raft::Raft;
use crate::state::RoleState;
use crate::types::{Event, Instant, LogId, Message, NodeId, Quiesce, VoteRequest, WakeReason};

impl Raft {
    /// As the leader, when a heartbeat is due: sends the group to sleep instead, if it has been idle for
    /// [`Config::quiesce_after`](crate::Config::quiesce_after). Returns whether the group sleeps.
    #[inline(never)]
    pub(super) fn quiesces(&mut self) -> bool {
        let Some(after) = self.config.quiesce_after else { return false };
        let now = self.now;
        let RoleState::Leader(leader) = &self.role else { return false };
        if self.sleep.is_asleep() || now < leader.heartbeat_at {
            return self.sleep.is_asleep();
        }
        let settled = self.is_settled();
        let RoleState::Leader(leader) = &mut self.role else { return false };
        if !settled {
            leader.busy_at = now;
        }
        if now.since(leader.busy_at) < after || !settled {
            return false;
        }
        let last = self.log.last_id();
        self.with_each_progress(|raft, peer, progress| {
            let vigil = progress.reply.wake_epoch.unwrap_or_default();
            raft.send(peer, Message::Quiesce(Quiesce { last, vigil }));
        });
        self.begin_sleep();
        true
    }

    /// Whether the group is idle, so that it can sleep.
    ///
    /// All members have the whole log on their disks and have answered lately; everything is committed, and applied
    /// here; and no read, leadership transfer or membership change is in progress. None of this can change while all
    /// servers sleep.
    fn is_settled(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let (last, round) = (self.log.last_index(), leader.reads.round);
        let log = self.own_term_committed() && self.log.commit == last && self.log.applied == last;
        let disk = self.durability.is_idle() && self.durability.durable() == last && self.restoring.is_empty();
        let reads = leader.reads.arrived.is_empty() && leader.reads.waiting.is_empty();
        let stays =
            leader.transfer.is_none() && leader.notify_commit_at.is_none() && !self.memberships.voters().is_joint();
        // A sleeping leader could not hand over to a server of higher priority, so it stays awake while there is one to
        // try. One that was tried in vain is tried again once the group is awake.
        let yields_to = |id, priority| {
            priority > self.config.priority
                && self.memberships.current().is_voter(id)
                && self.yielded.may_try(self.now, id)
        };
        let mut followers = leader.progress.iter();
        let all = followers.all(|(id, p)| p.is_settled(last, round) && !yields_to(id, p.reply.priority));
        log && disk && reads && stays && all
    }

    /// Handles [`Quiesce`]: this follower sleeps, too, if it has the same log as the leader.
    pub(super) fn on_quiesce(&mut self, from: NodeId, quiesce: Quiesce) {
        if self.sleep.is_asleep() && self.leader() == Some(from) {
            // A repeated or older copy: anything else from this leader would have woken this server.
            return;
        }
        if !self.follow(from)
            || self.conflicts(from, quiesce.last, quiesce.last.index)
            || self.config.quiesce_after.is_none()
        {
            return;
        }
        if quiesce.vigil == self.sleep.wake_epoch() && self.may_sleep(quiesce.last) {
            // The last commit may not have been announced to this follower yet.
            self.log.commit_to(quiesce.last.index);
            self.begin_sleep();
        } else {
            self.wake_leader();
        }
    }

    /// Whether this follower can sleep: its log ends with `last`, all of it is on its disk, and no write, snapshot or
    /// forwarded read is in progress.
    fn may_sleep(&self, last: LogId) -> bool {
        let same = self.log.last_id() == last && self.durability.durable() == last.index;
        let idle = self.durability.is_idle() && self.restoring.is_empty() && self.forwarded.is_empty();
        same && idle
    }

    fn begin_sleep(&mut self) {
        self.sleep.begin();
        self.out.events.push(Event::Quiesced { term: self.hard_state.current_term });
    }

    /// Wakes this server up. Returns whether it slept.
    pub(super) fn end_sleep(&mut self, reason: WakeReason) -> bool {
        let slept = self.sleep.end();
        if slept {
            self.out.events.push(Event::Woken { term: self.hard_state.current_term, reason });
        }
        slept
    }

    /// Notes activity in the group, and wakes this server up if it slept: a leader sends heartbeats again at once, a
    /// follower restarts its election timer.
    #[inline]
    pub(super) fn wake(&mut self, reason: WakeReason) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.busy_at = self.now;
        }
        if self.sleep.is_asleep() {
            self.resume(reason);
        }
    }

    /// Ends the sleep. This server has heard nothing while it slept, so the silence counts only from now on.
    #[cold]
    fn resume(&mut self, reason: WakeReason) {
        let now = self.now;
        self.end_sleep(reason);
        if let RoleState::Leader(leader) = &mut self.role {
            leader.heartbeat_at = now;
            leader.progress.values_mut().for_each(|progress| progress.presumed_present(now));
        } else {
            self.election.heard_leader(now);
            self.reset_election_timer();
        }
    }

    /// As [`wake`](Self::wake), for activity of which the leader may know nothing.
    pub(super) fn wake_with_leader(&mut self, reason: WakeReason) {
        if self.sleep.is_asleep() {
            self.wake_leader();
        }
        self.wake(reason);
    }

    /// As a follower that is awake: has the leader send heartbeats again, by a pre-vote that only it gets, and refuses.
    fn wake_leader(&mut self) {
        if let Some(leader) = self.role.following().map(|following| following.leader) {
            self.send(leader, Message::PreVote(VoteRequest { last_log: self.log.last_id(), transfer: false }));
        }
    }

    /// Sends pre-votes from a server that may not campaign. It cannot win, but it wakes the others: the leader may have
    /// told everyone else to sleep, and then nobody would ever contact this server again.
    pub(super) fn wake_voters(&mut self) {
        let is_member = self.memberships.current().has_member(self.config.id, self.config.identity);
        if self.config.quiesce_after.is_some() && is_member {
            self.send_pre_votes();
        }
    }

    /// Wakes the group before this server ends while its links stay up, so that the transport reports nothing.
    ///
    /// If the group sleeps and this server leads it, the next output sends heartbeats once more: then the followers
    /// notice when they stop. Followers that are awake notice that anyway.
    pub fn wake_others(&mut self, now: Instant) {
        self.now = self.now.max(now);
        self.has_output = true;
        if self.sleep.is_asleep() && self.is_leader() {
            self.wake(WakeReason::Request);
        }
    }

    /// Handles a link that was lost or made anew. What was in flight to a follower is sent again, and a server that
    /// depends on the peer wakes up: a leader depends on all members, a follower on its leader.
    pub(super) fn link_reset(&mut self, peer: NodeId) {
        if let Some(progress) = self.progress_mut(peer) {
            progress.link_reset();
            self.wake(WakeReason::LinkReset);
            self.check_transfer();
            self.doubt_majority();
        } else if self.sleep.is_asleep() && self.leader() == Some(peer) {
            self.wake(WakeReason::LinkReset);
        } else if !self.sleep.is_asleep() && self.config.quiesce_after.is_some() {
            // The leader may have died by now: any `Quiesce` that it sent before is void.
            self.sleep.next_wake_epoch();
        }
    }

    /// Panics when an invariant is broken.
    pub(super) fn check_quiescence(&self) {
        if !self.sleep.is_asleep() {
            return;
        }
        let last = self.log.last_index();
        assert_eq!(self.log.commit, last, "sleeps over what is not committed: {self:?}");
        assert_eq!(self.durability.durable(), last, "sleeps over what is not durable: {self:?}");
        assert!(self.leader().is_some() && self.forwarded.is_empty(), "sleeps, and somebody waits: {self:?}");
        match &self.role {
            RoleState::Follower(_) => {}
            RoleState::Leader(leader) => {
                let reads = leader.reads.arrived.is_empty() && leader.reads.waiting.is_empty();
                assert!(reads && leader.transfer.is_none(), "sleeps, and somebody waits: {self:?}");
                assert!(leader.notify_commit_at.is_none(), "sleeps, and has news: {self:?}");
                let behind = leader.progress.values().any(|progress| progress.match_index != last);
                assert!(!behind, "sleeps, and a follower lacks something: {self:?}");
            }
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => panic!("campaigns, and sleeps: {self:?}"),
        }
    }
}
