//! For the exhaustive search (`sim::explore`): recognizes servers that are in the same state, apart from the time.

use crate::flow::Lag;
use crate::raft::Raft;
use crate::state::{Followers, Integrity, Leader, LeadershipTransfer, RoleState, Throttling, Yielded};
use crate::types::{Instant, LogId, LogIndex, NodeId};

impl Raft {
    /// Puts the server into an equivalent state that does not depend on the time. Returns by how much the numbers of
    /// writes fell.
    ///
    /// The time becomes `now`, everything that is awaited counts as begun just now, and writes are numbered from the
    /// last completed one on. The same events can follow, if time may pass at any speed. Only whether a leader was
    /// heard lately is kept, because votes depend on it.
    pub(crate) fn forget_time(&mut self, now: Instant) -> u64 {
        let protects = self.config.check_quorum && (self.leader().is_some() || self.config.lease.is_some());
        let lately = protects && self.now.since(self.election.leader_heard_at()) < self.config.election_timeout;
        self.election.forget_time(now + self.config.election_timeout * 2, if lately { now } else { Instant(0) });
        self.forwarded.forget_time(now);
        self.now = now;
        self.yielded = Yielded::default();
        self.lag = Lag::new(LogIndex::ZERO);
        self.log.forget_total();
        if let Some(following) = self.role.following_mut() {
            following.normalise(self.log.commit);
        }
        if let RoleState::PreCandidate(votes) | RoleState::Candidate(votes) = &mut self.role {
            // `is_transfer` matters only where followers are throttled.
            (votes.again_at, votes.is_transfer) = (Instant::NEVER, false);
        }
        if let RoleState::Leader(leader) = &mut self.role {
            let Leader {
                progress,
                heartbeat_at,
                reads,
                throttling,
                inherited_need,
                transfer,
                lease_void: _,
                notify_commit_at,
                busy_at,
                yield_at,
            } = leader;
            *notify_commit_at = notify_commit_at.map(|_| now + self.config.commit_notification_delay);
            *heartbeat_at = now + self.config.heartbeat_interval;
            (*busy_at, *yield_at) = (now, now);
            // No follower is throttled in an exploration.
            *throttling = Throttling::new(false);
            // See `needed_after` in `fingerprint`.
            *inherited_need = LogIndex::ZERO;
            reads.begun.clear();
            (reads.newest_at, reads.next_at, reads.all_asked_at) = (now, Instant::NEVER, Instant::NEVER);
            reads.waiting.iter_mut().for_each(|read| read.since = now);
            if let Some(LeadershipTransfer { to: _, until, told_at }) = transfer {
                *until = now + self.config.election_timeout;
                *told_at = told_at.map(|_| now);
            }
            progress.values_mut().for_each(|progress| progress.forget_time(now));
        }
        self.durability.forget_time(now)
    }

    /// Feeds everything that decides about the future of the server into `hasher`. Call [`forget_time`](Self::forget_time) before,
    /// and take the output.
    pub(crate) fn fingerprint(&self, hasher: &mut impl std::hash::Hasher) {
        use std::hash::Hash;
        // Names every field, so that a new one has to be thought of here.
        let Raft {
            config,
            now,
            hard_state,
            log,
            durability,
            memberships,
            role,
            election,
            applying,
            restoring,
            forwarded,
            sleep,
            // The last two matter only after a disk has lost entries, which none does in an exploration.
            integrity: Integrity { lost, is_halted, deleted_last: _, commit_at_start: _ },
            belonging,
            // Only reported to the outside.
            replay: _,
            // Affect only timing, and who leads next.
            yielded: _,
            lag: _,
            // Reported to the outside. The core only drops entries from memory by it, and those of explorations are
            // too few for that.
            needed_after: _,
            // Never set in an exploration.
            shares_budgets: _,
            serials,
            out,
            // Only tells whether output is worth taking.
            has_output: _,
        } = self;
        debug_assert!(out.is_empty(), "the output belongs to the state until it is taken");
        (config, now, hard_state, log, durability, memberships, role, election.leader_heard_at()).hash(hasher);
        (applying, restoring, forwarded, sleep, lost, is_halted, belonging, serials).hash(hasher);
    }

    /// Heartbeat rounds begun in this leadership, and the most appends sent to any one follower.
    pub(crate) fn effort(&self) -> (u64, u64) {
        match &self.role {
            RoleState::Leader(leader) => {
                let appends = leader.progress.values().map(|progress| progress.inflight.next_seq() - 1).max();
                (leader.reads.round, appends.unwrap_or(0))
            }
            _ => (0, 0),
        }
    }

    /// The followers that are being sent a snapshot, with their epochs.
    pub(crate) fn transfers(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let progress = match &self.role {
            RoleState::Leader(leader) => Some(&leader.progress),
            _ => None,
        };
        let under_way = progress.into_iter().flat_map(Followers::iter);
        under_way
            .filter(|(_, progress)| progress.snapshot.running().is_some())
            .map(|(id, progress)| (id, progress.epoch))
    }

    /// The last entry that this server knows to have [lost](Self::lost_entries), with the term of the leader that said so.
    pub(crate) fn last_lost(&self) -> Option<LogId> {
        self.integrity.lost.map(|lost| LogId::new(lost.term, lost.index))
    }

    /// The number that a [`Quiesce`](crate::Quiesce) must name.
    #[cfg(feature = "fuzzing")]
    pub(crate) fn wake_epoch(&self) -> u64 {
        self.sleep.wake_epoch()
    }

    /// Number of reads requested since the server started.
    pub(crate) fn reads_asked(&self) -> u64 {
        self.serials.read
    }

    /// Whether votes are refused for the sake of a leader that was heard lately. Call
    /// [`forget_time`](Self::forget_time) before.
    pub(crate) fn protects_leader(&self) -> bool {
        matches!(self.role, RoleState::Follower(_)) && self.election.leader_heard_at().0 > 0
    }
}
