//! For the exhaustive search (`sim::explore`): recognizes servers that are in the same state, apart from the time.

use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::flow::{CommitRate, Lag};
use crate::raft::Raft;
use crate::state::{Followers, Leader, LeadershipTransfer, RoleState, Yielded};
use crate::types::{Instant, LogId, LogIndex, NodeId};

impl Raft {
    /// Puts the server into an equivalent state that does not depend on the time. Returns by how much the numbers of
    /// writes fell.
    ///
    /// The time becomes `now`, everything that is awaited counts as begun just now, and writes are numbered from the
    /// last completed one on. The same events can follow, if time may pass at any speed. Only whether a leader was
    /// heard lately is kept, because votes depend on it.
    pub(crate) fn forget_time(&mut self, now: Instant) -> u64 {
        let protects = self.config.check_quorum && (self.leader.is_some() || self.config.lease.is_some());
        let lately = protects && self.now.since(self.leader_heard_at) < self.config.election_timeout;
        self.leader_heard_at = if lately { now } else { Instant(0) };
        self.election_at = now + self.config.election_timeout * 2;
        (self.election_open, self.failed_elections) = (false, 0);
        self.forwarded.forget_time(now);
        self.now = now;
        self.yielded = Yielded::default();
        self.lag = Lag::new(LogIndex::ZERO);
        self.log.forget_total();
        self.rng = SmallRng::seed_from_u64(0);
        if let RoleState::PreCandidate(votes) | RoleState::Candidate(votes) = &mut self.role {
            // `is_transfer` matters only where followers are throttled.
            (votes.again_at, votes.is_transfer) = (Instant::NEVER, false);
        }
        if let RoleState::Leader(leader) = &mut self.role {
            let Leader {
                progress,
                heartbeat_at,
                reads,
                // Matters only where followers are throttled.
                others_suffice,
                held_until,
                throttle_suspended: _,
                transfer,
                lease_void: _,
                notify_commit_at,
                busy_at,
                yield_at,
                commit_rate,
            } = leader;
            *notify_commit_at = notify_commit_at.map(|_| now + self.config.commit_notification_delay);
            *heartbeat_at = now + self.config.heartbeat_interval;
            (*busy_at, *yield_at) = (now, now);
            **commit_rate = CommitRate::default();
            (*others_suffice, *held_until) = (false, Instant::NEVER);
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
            memberships,
            settled,
            belongs,
            hard_state,
            log,
            durability,
            role,
            leader,
            leader_heard_at,
            // Part of the settings.
            election_base: _,
            election_at,
            // Never set in an exploration.
            drawn_election_at: _,
            quick_attempts: _,
            election_open,
            failed_elections,
            // Affect only timing, and who leads next.
            yielded: _,
            lag: _,
            quiesced,
            vigil,
            forwarded,
            verified,
            // These matter only after a disk has lost entries, which none does in an exploration.
            heartbeat_commit: _,
            commit_at_start: _,
            former_last: _,
            lost,
            halted,
            owed_ack,
            told_match,
            // Reported to the outside. The core only drops entries from memory by them, and those of explorations are
            // too few for that.
            needed_after: _,
            inherited_need: _,
            // Only reported to the outside.
            leader_commit: _,
            replay_end: _,
            // Affects only timing.
            rng: _,
            now,
            next_epoch,
            next_read,
            next_fetch,
            apply_fetch,
            applying,
            applying_bytes,
            restoring,
            out,
            // Only tells whether output is worth taking.
            has_output: _,
            // Never set in an exploration.
            shares_budgets: _,
        } = self;
        debug_assert!(out.is_empty(), "the output belongs to the state until it is taken");
        (config, memberships, settled, belongs, hard_state, log, durability, role).hash(hasher);
        (leader, leader_heard_at, election_at, verified, owed_ack, told_match).hash(hasher);
        (election_open, failed_elections, quiesced, vigil, forwarded, lost, halted).hash(hasher);
        (now, next_epoch, next_read, next_fetch, apply_fetch, applying, applying_bytes, restoring).hash(hasher);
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
        self.lost.map(|lost| LogId::new(lost.term, lost.index))
    }

    /// The number that a [`Quiesce`](crate::Quiesce) must name.
    #[cfg(feature = "fuzzing")]
    pub(crate) fn vigil(&self) -> u64 {
        self.vigil
    }

    /// Number of reads requested since the server started.
    pub(crate) fn reads_asked(&self) -> u64 {
        self.next_read - 1
    }

    /// Whether votes are refused for the sake of a leader that was heard lately. Call
    /// [`forget_time`](Self::forget_time) before.
    pub(crate) fn protects_leader(&self) -> bool {
        matches!(self.role, RoleState::Follower) && self.leader_heard_at.0 > 0
    }
}
