//! Throttles catch-up: a follower that lacks many entries gets them at a limited rate, while the others form a quorum
//! without it.
//!
//! Sent at full speed, old entries fill the narrowest link on their way, and all other traffic on that link has to
//! wait: on a link of 200 Mbit/s, half of the writes took 30 ms instead of 2 until a follower had caught up. While no
//! write needs that follower, it may take a little longer.
//!
//! No write needs it while a majority of the voters is connected and has everything that is committed. The leader
//! checks this with each heartbeat, and when a link is lost. When one of that majority dies, or nothing has been committed
//! for an election timeout although entries wait, the follower gets the rest at full speed. So does one to which
//! leadership is being handed over.
//!
//! A new leader knows nothing of the others until its first heartbeat. If leadership was handed to it, it assumes that
//! they suffice: the leader before it is alive. Otherwise that one may be dead, and it assumes that they do not.
//!
//! The rate is the configured one, or less if the way to the follower [does not carry it](crate::congestion). To find
//! that out makes others wait. So a driver that has just sent a snapshot the same way may
//! [tell what it found](Raft::limit_catch_up).
//!
//! The throttle only protects other traffic. Whether there is any, in this group or another one, only the driver knows:
//! it may [suspend the throttle](Raft::suspend_throttle).

use std::time::Duration;

use crate::congestion::{Congestion, Limits};
use crate::progress::Progress;
use crate::raft::Raft;
use crate::role::{Leader, RoleState};
use crate::types::{Instant, NodeId};

/// Lowest catch-up rate, as a multiple of the rate at which new entries are committed. A slower follower might never
/// catch up.
const OUTGROWS: u64 = 4;
/// Nor does congestion lower it below this many bytes a second.
const SLOWEST: u64 = 64_000;
/// Throttling begins when a follower lacks more than one part in this many of
/// [`max_cached_bytes`](crate::Config::max_cached_bytes).
pub(crate) const GOOD_PART: usize = 4;
/// Throttling ends when a follower lacks less than one part in this many of `max_cached_bytes`.
///
/// The rest is sent at once. With the default it has 64 KiB, as a throttled append has: half a MiB would fill a link of
/// 200 Mbit/s for 20 ms.
pub(crate) const SMALL_PART: usize = 512;
/// Lowest number of appends a second to a throttled follower. Other traffic on the link has to wait behind each append,
/// so none may be large.
const APPENDS_A_SECOND: usize = 250;
/// Congestion makes appends smaller, but not smaller than this many bytes: each one costs the follower a sync.
const SMALL_APPEND: usize = 4096;
/// Longest delay that is made up for. If an append leaves late, because of a timer or because entries had to be
/// fetched, the waits after it are shorter by that delay in total.
const MADE_UP_FOR: Duration = Duration::from_millis(10);
/// Longest time for which an append that is due waits for the next commit. It is [made up for](MADE_UP_FOR).
///
/// An append keeps processors, link and disks busy for about as long as a client's write does. Right after a commit it
/// is least likely to meet one.
const GIVES_WAY_FOR: Duration = Duration::from_millis(3);
/// A follower counts as throttled until this long after the end of its last wait (`held_until`).
const LAPSES_AFTER: Duration = Duration::from_millis(100);

/// The limits of a catch-up rate that is to be at `most`, while clients write `commit_rate`; both in bytes a second.
pub(crate) fn limits(most: u64, commit_rate: u64) -> Limits {
    Limits { least: commit_rate.saturating_mul(OUTGROWS).max(most.min(SLOWEST)), most }
}

/// Most bytes of entries in a throttled append at `rate`, which is above the `configured` one while clients write much.
pub(crate) fn append_bytes(rate: u64, configured: usize) -> usize {
    let smallest = SMALL_APPEND.min(configured / APPENDS_A_SECOND);
    (usize::try_from(rate).unwrap_or(usize::MAX) / APPENDS_A_SECOND).max(smallest).max(1)
}

/// The time from which to count the wait after an append that was held until `held_until`, and leaves `now`.
///
/// If it is later than that whole wait, the next one leaves at once.
pub(crate) fn due(held_until: Instant, now: Instant) -> Instant {
    let overdue = now.since(held_until);
    let late = if overdue < LAPSES_AFTER { overdue.min(MADE_UP_FOR) } else { Duration::ZERO };
    Instant(now.0.saturating_sub(late.as_nanos() as u64))
}

/// How long `bytes` take at `rate`, which is not zero.
pub(crate) fn time_for(bytes: usize, rate: u64) -> Duration {
    Duration::from_nanos(u64::try_from(bytes as u128 * 1_000_000_000 / u128::from(rate)).unwrap_or(u64::MAX))
}

/// See [`Raft::limit_catch_up`]. The default is no limit.
#[derive(Clone, Copy, Debug, Default)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct RateLimit {
    /// Bytes a second.
    rate: u64,
    /// Bytes of entries for which it still holds.
    bytes: u64,
}

impl RateLimit {
    fn rate(self) -> Option<u64> {
        (self.bytes > 0).then_some(self.rate)
    }
}

impl Progress {
    /// Ends a limit, if there is one, and starts afresh: from a low limit, the rate would take minutes to rise.
    pub(crate) fn end_rate_limit(&mut self) {
        if std::mem::take(&mut self.rate_limit).rate().is_some() {
            self.congestion = None;
        }
    }

    /// Whether this follower has been throttled lately.
    #[inline]
    pub(crate) fn was_throttled(&self, now: Instant) -> bool {
        // While a slow link drains, nothing is sent for longer than that.
        self.congestion.is_some() || now.since(self.held_until) < LAPSES_AFTER
    }
}

impl Raft {
    /// Suspends [`Config::catch_up_bytes_per_second`](crate::Config::catch_up_bytes_per_second), or puts it in force
    /// again. For drivers that know when no client can be disturbed.
    ///
    /// It holds until this server stops leading, and has no effect on other servers.
    #[inline]
    pub fn suspend_throttle(&mut self, suspended: bool) {
        if let RoleState::Leader(leader) = &mut self.role
            && leader.throttle_suspended != suspended
        {
            leader.throttle_suspended = suspended;
            self.stirred = true;
        }
    }

    /// Lowers [`Config::catch_up_bytes_per_second`](crate::Config::catch_up_bytes_per_second) for one follower, for its
    /// next `bytes` of entries. Meanwhile it is also throttled if it lacks little.
    ///
    /// For drivers that have just sent it a snapshot of so many `bytes` at this rate, and so know that the way carries
    /// that. If the snapshot was slow for another reason, the limit costs no more time than the snapshot took.
    ///
    /// The limit ends earlier when the follower has been sent the whole log, or its link is reset. The follower still
    /// gets four times the commit rate, and 64 KB a second. There is no effect while the throttle is off or suspended, or
    /// on a server that does not lead.
    pub fn limit_catch_up(&mut self, follower: NodeId, bytes_per_second: u64, bytes: u64) {
        if let Some(progress) = self.progress_mut(follower) {
            progress.rate_limit = RateLimit { rate: bytes_per_second.max(SLOWEST), bytes };
        }
    }

    /// Highest rate for this follower while it is throttled, in bytes a second, unless clients write more.
    fn highest_rate(&self, progress: &Progress) -> u64 {
        let configured = self.config.catch_up_bytes_per_second as u64;
        progress.rate_limit.rate().map_or(configured, |limit| configured.min(limit))
    }

    /// At least with each heartbeat: notes whether a majority has all that is committed, so that followers which lack
    /// entries can be throttled.
    pub(crate) fn note_majority(&mut self) {
        let (own, now, commit, timeout) = (self.config.id, self.now, self.log.commit, self.config.election_timeout);
        let RoleState::Leader(leader) = &mut self.role else { return };
        // A majority always has what is committed. But if one of them answers heartbeats while its disk hangs, commits
        // stand still. That they are slow is no reason: catch-up at full speed may be the cause, and would never end.
        leader.others_suffice = leader.pace.stands_still_for(now, commit, self.log.last_index()) < timeout
            && self.memberships.voters().has_quorum(|id| {
                id == own
                    || leader.progress.get(id).is_some_and(|p| p.is_there(timeout, now) && p.match_index >= commit)
            });
    }

    /// After a link was reset: commits may need a throttled follower from now on.
    pub(crate) fn doubt_majority(&mut self) {
        if matches!(&self.role, RoleState::Leader(leader) if leader.others_suffice) {
            self.note_majority();
        }
    }

    fn can_wait(leader: &Leader, peer: NodeId, progress: &Progress) -> bool {
        !leader.throttle_suspended && !Self::is_needed(leader, peer, progress)
    }

    pub(crate) fn is_needed(leader: &Leader, peer: NodeId, progress: &Progress) -> bool {
        // A transfer of leadership waits for the next leader's log, and a removed member has little time to learn of
        // its removal.
        let leads_next = leader.transfer.is_some_and(|transfer| transfer.to == peer);
        !leader.others_suffice || leads_next || progress.leaves_at.is_some()
    }

    /// Whether this follower is throttled and must not get another append yet.
    pub(crate) fn is_held_back(&self, peer: NodeId, progress: &Progress) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        self.now < self.next_append_at(leader, progress) && Self::can_wait(leader, peer, progress)
    }

    /// When a follower's wait ends: a little later for one that is throttled, as long as a commit is to be expected.
    ///
    /// It is while entries wait for one, or if the last one came shortly before the append was due.
    fn next_append_at(&self, leader: &Leader, progress: &Progress) -> Instant {
        let expects_commit = || {
            let (last, due) = (leader.committed_at, progress.held_until);
            self.log.commit < self.log.last_index() || last < due && due.since(last) < GIVES_WAY_FOR
        };
        let gives_way = progress.congestion.is_some() && expects_commit();
        if gives_way { progress.held_until + GIVES_WAY_FOR } else { progress.held_until }
    }

    /// Most bytes of entries in the next append to this follower.
    #[inline]
    pub(crate) fn append_limit(&self, peer: NodeId, progress: &Progress) -> usize {
        let most = self.config.max_append_bytes;
        // The first append to a follower that will have to wait is as small as the others.
        let will_wait = || progress.next_index <= self.log.commit && self.must_wait(peer, progress);
        if progress.was_throttled(self.now) || will_wait() {
            let rate = progress.congestion.as_ref().map_or(self.highest_rate(progress), |congestion| congestion.rate());
            return append_bytes(rate, self.config.catch_up_bytes_per_second).min(most).max(1);
        }
        most
    }

    /// Whether this follower lacks so much that it is throttled, and nothing waits for it.
    #[cold]
    fn must_wait(&self, peer: NodeId, progress: &Progress) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        if self.config.catch_up_bytes_per_second == usize::MAX || !Self::can_wait(leader, peer, progress) {
            return false;
        }
        let (uncommitted, _) = self.log.backlog();
        let (lacks, _) = self.log.bytes_after(progress.next_index.prev());
        let part = if progress.was_throttled(self.now) || progress.rate_limit.rate().is_some() {
            SMALL_PART
        } else {
            GOOD_PART
        };
        lacks.saturating_sub(uncommitted) > self.config.max_cached_bytes / part
    }

    /// Notes when the first throttled follower may get its next append. To be called when all followers have been sent
    /// what they may get.
    pub(crate) fn note_held_back(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let may_wait = |progress: &Progress| progress.congestion.is_some() || self.now < progress.held_until;
        let until = if leader.progress.values().any(may_wait) { self.first_wait_ends(leader) } else { Instant::NEVER };
        if let RoleState::Leader(leader) = &mut self.role {
            leader.held_until = until;
        }
    }

    #[cold]
    fn first_wait_ends(&self, leader: &Leader) -> Instant {
        let held = leader.progress.iter().filter(|(peer, progress)| self.is_held_back(*peer, progress));
        held.map(|(_, progress)| self.next_append_at(leader, progress)).min().unwrap_or(Instant::NEVER)
    }

    /// Throttles a follower that was just sent `bytes` of entries and lacks more: sets the time of its next append, if
    /// it lacks much.
    #[cold]
    pub(crate) fn hold_back(&self, peer: NodeId, progress: &mut Progress, bytes: usize) {
        let RoleState::Leader(leader) = &self.role else { return };
        if !self.must_wait(peer, progress) {
            progress.congestion = None;
            return;
        }
        match progress.rate_limit.bytes.saturating_sub(bytes as u64) {
            0 => progress.end_rate_limit(),
            left => progress.rate_limit.bytes = left,
        }
        let limits = limits(self.highest_rate(progress), self.commit_rate(leader));
        let (appends, in_flight) = progress.in_flight();
        let congestion = progress.congestion.get_or_insert_with(|| Box::new(Congestion::new(limits)));
        congestion.sent(appends == 1, limits);
        if in_flight >= congestion.window(self.config.max_inflight_bytes) {
            congestion.filled_window();
        }
        progress.held_until = due(progress.held_until, self.now) + time_for(bytes, congestion.rate());
    }
}
