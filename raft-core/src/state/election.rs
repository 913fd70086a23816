//! The election timer (paper, section 5.2).

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::types::Instant;

/// Pre-votes that a server begins at short intervals after its start. Its links may not be up yet for the first ones.
const QUICK_ATTEMPTS: u8 = 10;
/// How often the timeout doubles while elections fail.
const MOST_DOUBLINGS: u32 = 2;
/// Largest base of the timeout, in election timeouts, however slow the disk is.
const MOST_TIMEOUTS: u64 = 64;

/// When this server campaigns, and when it last heard a leader.
///
/// This outlives the roles: a candidate that learns of a newer term keeps its deadline, and a promise not to vote
/// binds after the leader's term is over. A leader, and a follower that sleeps, ignore the deadline.
///
/// An election is *open* from this server's vote, for itself or another, until a leader is known. If the timer expires
/// before that, the election has *failed*, and the next timeouts are longer.
///
/// Invariant: `drawn_deadline` is set only while the deadline is brought forward, and is not before it.
#[derive(Clone, Debug)]
pub(crate) struct ElectionTimer {
    /// [`Config::election_timeout`](crate::Config::election_timeout) in nanoseconds: at least 1, and small enough to be
    /// doubled without overflow.
    base: u64,
    deadline: Instant,
    drawn_deadline: Option<Instant>,
    /// Short timeouts that are left: see [`Config::quick_start`](crate::Config::quick_start).
    quick_attempts: u8,
    is_open: bool,
    /// Failed elections since a leader was last known.
    failures: u32,
    /// Also set at the start, and when a follower wakes up.
    leader_heard_at: Instant,
    rng: SmallRng,
}

impl ElectionTimer {
    pub(crate) fn new(timeout: Duration, seed: u64, now: Instant) -> Self {
        ElectionTimer {
            base: (Instant(0) + timeout).0.clamp(1, u64::MAX >> 4),
            deadline: now,
            drawn_deadline: None,
            quick_attempts: 0,
            is_open: false,
            failures: 0,
            leader_heard_at: now,
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failures > 0
    }

    pub(crate) fn leader_heard_at(&self) -> Instant {
        self.leader_heard_at
    }

    /// Draws a timeout from `[t, 2t)`. `last_sync` is how long the last write took, in nanoseconds.
    #[inline]
    pub(crate) fn reset(&mut self, now: Instant, last_sync: u64) {
        let base = if self.has_failed() { self.backed_off(last_sync) } else { self.base };
        let wait = base.saturating_add(self.rng.random_range(0..base));
        self.expire_at(Instant(now.0.saturating_add(wait)));
    }

    /// t doubles after the first failed election, and again after the second: when votes take about an election timeout
    /// to arrive, candidates would otherwise stop one another for ever.
    fn backed_off(&self, last_sync: u64) -> u64 {
        let base = self.base << self.failures.min(MOST_DOUBLINGS);
        if self.failures <= MOST_DOUBLINGS {
            return base;
        }
        // A voter syncs its vote before it answers. If its disk is as slow as ours was, there is time for that now.
        base.max(last_sync.saturating_mul(2).min(self.base.saturating_mul(MOST_TIMEOUTS)))
    }

    pub(crate) fn expire_at(&mut self, deadline: Instant) {
        self.deadline = deadline;
        self.drawn_deadline = None;
    }

    /// Opens an election: this server has voted.
    pub(crate) fn voted(&mut self) {
        self.is_open = true;
        self.set_quick_start(false);
    }

    /// Counts the open election, if there is one, as failed.
    pub(crate) fn expired(&mut self) {
        self.failures = self.failures.saturating_add(u32::from(self.is_open));
        self.is_open = false;
    }

    /// Closes the election: this server or another one leads.
    pub(crate) fn decided(&mut self) {
        self.is_open = false;
        self.failures = 0;
    }

    pub(crate) fn heard_leader(&mut self, now: Instant) {
        self.leader_heard_at = now;
    }

    pub(crate) fn set_quick_start(&mut self, is_on: bool) {
        self.quick_attempts = if is_on { QUICK_ATTEMPTS } else { 0 };
    }

    /// Shortens the timeout to one to two heartbeat intervals, if a quick attempt is left. A leader that is alive has
    /// time to be heard before.
    pub(crate) fn use_quick_attempt(&mut self, now: Instant, heartbeat_interval: Duration) {
        let Some(left) = self.quick_attempts.checked_sub(1) else { return };
        self.quick_attempts = left;
        self.deadline = self.deadline.min(self.draw(now + heartbeat_interval, heartbeat_interval));
    }

    /// Brings the deadline forward to at most `spread` after `earliest`, until [`put_back`](Self::put_back).
    pub(crate) fn bring_forward(&mut self, earliest: Instant, spread: Duration) {
        self.drawn_deadline.get_or_insert(self.deadline);
        self.deadline = self.deadline.min(self.draw(earliest, spread));
    }

    pub(crate) fn put_back(&mut self) {
        if let Some(drawn) = self.drawn_deadline {
            debug_assert!(drawn >= self.deadline, "{self:?}");
            self.expire_at(drawn);
        }
    }

    fn draw(&mut self, earliest: Instant, spread: Duration) -> Instant {
        Instant(earliest.0.saturating_add(self.rng.random_range(0..=(Instant(0) + spread).0)))
    }

    /// See [`Raft::forget_time`](crate::Raft::forget_time). Afterwards only `leader_heard_at` tells two timers apart.
    #[cfg(feature = "sim")]
    pub(crate) fn forget_time(&mut self, deadline: Instant, heard_at: Instant) {
        // Names every field, so that a new one has to be thought of here. Explorations have no quick start.
        let Self {
            base: _,
            deadline: _,
            drawn_deadline: _,
            quick_attempts: _,
            is_open,
            failures,
            leader_heard_at,
            rng,
        } = self;
        (*is_open, *failures) = (false, 0);
        *leader_heard_at = heard_at;
        *rng = SmallRng::seed_from_u64(0);
        self.expire_at(deadline);
    }
}
