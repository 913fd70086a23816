//! Settings of one server.

use std::time::Duration;

use crate::types::{Instant, NodeId};

/// Settings of one [`Raft`](crate::Raft). [`Config::new`] gives the defaults; change the fields you care about.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// Id of this server.
    pub id: NodeId,
    /// Tells this server from others that have had the same id: 0 for a founder, and a new random number for each empty
    /// disk that joins later. See [`Membership`](crate::Membership).
    pub identity: u64,
    /// Shortest time without a leader after which a follower campaigns; each wait is drawn anew from `[t, 2t)`
    /// (paper, section 5.2). Also how long a leader goes on without a majority, and how long a follower that hears a leader refuses to vote.
    pub election_timeout: Duration,
    /// Time between heartbeats. At most half of `election_timeout`.
    pub heartbeat_interval: Duration,
    /// For groups that share a clock and links: their heartbeats leave together, as does their news of commits, and so
    /// share packets and wake-ups. Nothing leaves later than it would otherwise. Off by default.
    ///
    /// - Heartbeats are due only at whole multiples of a quarter of `heartbeat_interval`, counted from [`Instant`] zero:
    ///   at the last one within an interval of the heartbeat before.
    /// - Commits are announced by the next multiple of `commit_notification_delay`.
    pub align_timers: bool,
    /// Longest delay before a leader tells a follower of a commit in a message of its own. Zero, the default: no delay.
    ///
    /// The delay applies while no append is on its way to that follower. The next append carries the news, too, and
    /// under load it comes soon: a lone write then costs two messages a follower instead of three. What is
    /// acknowledged, and when, does not depend on the delay; followers apply later by as much. Heartbeats carry the
    /// news as well.
    pub commit_notification_delay: Duration,
    /// Longest time for which commands wait at a leader's [`Driver`](crate::driver::Driver) to form a larger batch.
    /// Zero, the default: no waiting.
    ///
    /// A batch shares a record, a sync and a message, and is refused as a whole if there is no room for it. Commands
    /// wait while the batch before them is being committed, and then for the next commands of the clients that it has
    /// answered. If the clients do not come back, that is seldom tried again; then commands only wait while two batches
    /// are uncommitted. They never wait for longer than a heartbeat interval.
    pub batch_delay: Duration,
    /// Shortens a failover in which a server with an older log is the first to miss the leader. That server cannot win.
    /// So a follower that gets its pre-vote request stands for election as soon as it misses the leader, too, and does not
    /// wait for the rest of its random timeout. This needs [`pre_vote`](Self::pre_vote). Off by default.
    pub early_election: bool,
    /// A server that starts asks for pre-votes after one to two heartbeat intervals, up to ten times, and does not wait
    /// for its election timeout. So a cluster that is new or was stopped soon has a leader, while one that has a leader
    /// refuses. Off by default.
    ///
    /// It has no effect without [`pre_vote`](Self::pre_vote) and [`check_quorum`](Self::check_quorum), which protect that
    /// leader; with a [`lease`](Self::lease), since nobody votes right after a start; in a group that may
    /// [sleep](Self::quiesce_after), which the requests would wake; and with an election timeout of a minute or more,
    /// which is taken to mean that this server should not stand.
    pub quick_start: bool,
    /// Ask before raising the term, so that a server that cannot win does no harm (thesis, section 9.6).
    pub pre_vote: bool,
    /// A leader that hears no majority for an election timeout steps down (thesis, section 6.2). Without that, a leader
    /// that is cut off keeps leading, and its clients wait in vain for linearizable reads, for two election timeouts.
    pub check_quorum: bool,
    /// A new leader appends an empty entry, so that entries of earlier terms are committed and reads can be served without
    /// waiting for a command (paper, section 8). Off, commands alone take indices: the first has index 1; and after an election reads wait, and changes of the
    /// membership are refused, until somebody proposes a command. (A [`Driver`](crate::driver::Driver) refuses such a read
    /// as busy after two election timeouts.)
    pub no_op_on_election: bool,
    /// Largest command, in bytes. Give all nodes the same value.
    pub max_entry_bytes: usize,
    /// Most bytes of entries in one AppendEntries. A larger single entry travels alone.
    pub max_append_bytes: usize,
    /// Most AppendEntries on their way to one follower.
    pub max_inflight_appends: usize,
    /// Most bytes of entries on their way to one follower.
    pub max_inflight_bytes: usize,
    /// Bytes of entries that may be proposed and not yet committed; beyond it, [`Busy`](crate::ProposeError::Busy).
    pub max_uncommitted_bytes: usize,
    /// Most bytes of entries that the state machine has been handed and has not reported as applied. If all that is
    /// committed and not applied exceeds this, proposals are refused as [`Busy`](crate::ProposeError::Busy).
    pub max_unapplied_bytes: usize,
    /// Bytes of memory for the newest entries, which are kept for followers.
    ///
    /// Entries that are not yet durable are kept beyond this limit. So are entries that are not yet applied, up to
    /// `max_unapplied_bytes` more. Entries that all members have are dropped little by little.
    pub max_cached_bytes: usize,
    /// A 512th of `max_cached_bytes` may hold entries that all members have, from which a new member gets a short log.
    /// On by default. Switch it off where there are many groups: their reserves add up, and a small entry may be a
    /// slice of a large buffer, in which it came with those of others.
    pub keep_spare_entries: bool,
    /// Catch-up rate, in bytes of entries a second, for each follower that lacks many. [`usize::MAX`], the default, is
    /// no limit.
    ///
    /// It applies to a follower that lacks more than a quarter of `max_cached_bytes`, while a majority does without
    /// that follower, and leaves the rest of the network to all others. The actual rate is lower if this one would fill a
    /// link on the way, but at least four times the rate at which entries are committed. Such a follower has only a
    /// quarter of `max_inflight_bytes` in flight, unless that is less than 1 MiB, or than a second's commits.
    ///
    /// A driver may [suspend](crate::Raft::suspend_throttle) the limit, or [lower](crate::Raft::limit_catch_up) it for a
    /// follower that has just got a snapshot. For groups that share [`Budgets`](crate::driver::Budgets), as those of a
    /// node do, all of this applies to their sum, and the rate is divided by the number of members less one: each
    /// of the follower's peers may lead some groups.
    pub catch_up_bytes_per_second: usize,
    /// Most term runs in one rejection. One round trip finds the match of two logs that differ in fewer terms.
    pub max_reject_runs: usize,
    /// Longest time that a leader's own disk may take for a write. `None`, the default, is two election timeouts: see
    /// [`Config::write_stall_limit`].
    ///
    /// A leader whose disk takes longer steps down if the others have gone on without it, so that heartbeats do not
    /// outlive a dead disk. If they have not, it gets 4 to 64 times as long.
    ///
    /// A longer time is possible, for disks that pause now and then and are worth waiting for. But then writes wait
    /// that long, where another server would have led after two election timeouts.
    pub max_write_stall: Option<Duration>,
    /// Most members, learners included.
    pub max_members: usize,
    /// Most committed entries that a learner may lack and become a voter nevertheless. However few it lacks, it must also
    /// have finished a short [round of catch-up](crate::ChangeError::CatchingUp).
    pub max_promotion_lag: u64,
    /// Reads without a round trip, at the leader: see [`Lease`]. Off by default, because it trusts clocks. Must be the same on all servers.
    ///
    /// To switch leases off, or to lower `election_timeout` while they are on, stop one server at a time, and start it
    /// again only after the old election timeout: it does not know any more what it has promised.
    pub lease: Option<Lease>,
    /// A group in which nothing has happened for this long goes to sleep: no heartbeats, no election timers, nothing on the wire, until something
    /// happens again. `None`, the default, is never; otherwise it is at least twice `heartbeat_interval`. Must be the same on all servers.
    ///
    /// A sleeping follower hears of a dead leader only from the transport. So the driver must see to it that
    /// [`Input::LinkReset`](crate::Input::LinkReset) comes within a bounded time after a peer has died or cannot be
    /// reached.
    pub quiesce_after: Option<Duration>,
    /// Leadership priority: a leader that has led for a while hands over to a voter of higher priority that keeps up.
    /// Votes do not depend on it, so it costs no safety, and no availability when the preferred servers are down.
    pub priority: u8,
    /// Seed of the random election timeouts, and of the first numbers of a follower's read requests to the leader and
    /// of its [`vigil`](crate::HeartbeatReply::vigil).
    ///
    /// **Every start of a server needs a new seed.** With the old one, a late answer from before a restart could
    /// confirm a read that was requested after it, and that read might miss what was written in between. The id is
    /// mixed in, because servers need different random numbers. Only tests and simulations repeat a seed.
    pub seed: u64,
}

/// Settings of lease reads (thesis, section 6.4.1): the leader answers reads without a round trip while a majority has
/// promised to vote for nobody else.
///
/// The promises are timed by the monotonic clocks of the servers, which must also go on while a machine is suspended,
/// or paused by its host. A leader's lease begins when it *sends* a round of heartbeats that a majority answers, and
/// ends before the promises do. There is no lease while leadership is being handed over, nor in the rest of a term in
/// which another server was told to stand. With leases, servers vote for nobody else for an election timeout after
/// they start, because they do not know what they have promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    /// Margin for clock drift, in thousandths: by how much a lease is shorter than the promises. Below 1000.
    ///
    /// It must be at least the relative difference in speed between the clocks of any two servers: 2d, if each clock is
    /// right within d.
    pub drift_per_mille: u32,
}

impl Config {
    /// The defaults, for server `id`. Draw a new [`seed`](Self::seed) at every start.
    pub fn new(id: NodeId, seed: u64) -> Self {
        Config {
            id,
            identity: 0,
            election_timeout: Duration::from_millis(400),
            heartbeat_interval: Duration::from_millis(100),
            align_timers: false,
            commit_notification_delay: Duration::ZERO,
            batch_delay: Duration::ZERO,
            early_election: false,
            quick_start: false,
            pre_vote: true,
            check_quorum: true,
            no_op_on_election: true,
            max_entry_bytes: 8 << 20,
            max_append_bytes: 1 << 20,
            max_inflight_appends: 256,
            max_inflight_bytes: 16 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_unapplied_bytes: 64 << 20,
            max_cached_bytes: 32 << 20,
            keep_spare_entries: true,
            catch_up_bytes_per_second: usize::MAX,
            max_reject_runs: 256,
            max_write_stall: None,
            lease: None,
            quiesce_after: None,
            priority: 0,
            max_members: 64,
            max_promotion_lag: 1000,
            seed,
        }
    }

    /// Memory that entries which all members have may go on taking, in bytes.
    pub(crate) fn spare_bytes(&self) -> usize {
        if self.keep_spare_entries { self.max_cached_bytes / 512 } else { 0 }
    }

    /// By how much a heartbeat may come before its interval is over.
    fn heartbeat_slack(&self) -> Duration {
        if self.align_timers { self.heartbeat_interval / 4 } else { Duration::ZERO }
    }

    /// Least time from one heartbeat that is due to the next.
    pub(crate) fn heartbeat_gap(&self) -> Duration {
        self.heartbeat_interval.saturating_sub(self.heartbeat_slack())
    }

    /// When the heartbeat is due that follows one at `now`.
    pub(crate) fn heartbeat_after(&self, now: Instant) -> Instant {
        self.aligned(now + self.heartbeat_interval, self.heartbeat_slack())
    }

    /// The last multiple of `step` up to `latest` if [timers are aligned](Self::align_timers); otherwise `latest`.
    pub(crate) fn aligned(&self, latest: Instant, step: Duration) -> Instant {
        if !self.align_timers {
            return latest;
        }
        let (Instant(latest), Instant(step)) = (latest, Instant(0) + step);
        Instant(latest - latest.checked_rem(step).unwrap_or(0))
    }

    /// How long a leader's own disk may take for a write: [`max_write_stall`](Self::max_write_stall), or else two election timeouts.
    pub fn write_stall_limit(&self) -> Duration {
        self.max_write_stall.unwrap_or(self.election_timeout.saturating_mul(2))
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let positive = [
            ("max_entry_bytes", self.max_entry_bytes),
            ("max_append_bytes", self.max_append_bytes),
            ("max_inflight_appends", self.max_inflight_appends),
            ("max_inflight_bytes", self.max_inflight_bytes),
            ("max_uncommitted_bytes", self.max_uncommitted_bytes),
            ("max_unapplied_bytes", self.max_unapplied_bytes),
            ("catch_up_bytes_per_second", self.catch_up_bytes_per_second),
            ("max_reject_runs", self.max_reject_runs),
            ("max_members", self.max_members),
        ];
        if let Some(&(name, _)) = positive.iter().find(|(_, value)| *value == 0) {
            return Err(ConfigError::Zero(name));
        }
        if self.id.0 == 0 {
            return Err(ConfigError::Zero("id"));
        }
        if self.heartbeat_interval.is_zero() {
            return Err(ConfigError::Zero("heartbeat_interval"));
        }
        if self.max_write_stall.is_some_and(|limit| limit.is_zero()) {
            return Err(ConfigError::Zero("max_write_stall"));
        }
        if self.heartbeat_interval.saturating_mul(2) > self.election_timeout {
            return Err(ConfigError::HeartbeatTooSlow);
        }
        if self.lease.is_some_and(|lease| !self.check_quorum || lease.drift_per_mille >= 1000) {
            return Err(ConfigError::Lease);
        }
        if self.quiesce_after.is_some_and(|after| after < self.heartbeat_interval.saturating_mul(2)) {
            return Err(ConfigError::Quiescence);
        }
        Ok(())
    }
}

/// Why a server cannot start. Nothing has happened yet: mend the settings or the recovered state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A setting must not be zero.
    #[error("`{0}` must not be zero")]
    Zero(&'static str),
    /// The election timeout must leave room for a lost heartbeat.
    #[error("`heartbeat_interval` must be at most half of `election_timeout`")]
    HeartbeatTooSlow,
    /// A lease needs CheckQuorum, without which servers do not refuse their votes, and a drift below 1000, so that
    /// something is left of the promise.
    #[error("`lease` needs `check_quorum`, and a drift below 1000 thousandths")]
    Lease,
    /// `quiesce_after` is too short: before a group sleeps, all members must have answered a heartbeat since it became
    /// idle.
    #[error("`quiesce_after` must be at least twice `heartbeat_interval`")]
    Quiescence,
    /// The recovered log, hard state and applied index contradict one another.
    #[error("recovered state is inconsistent: {0}")]
    Recovered(&'static str),
}
