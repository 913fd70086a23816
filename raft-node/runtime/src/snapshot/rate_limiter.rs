//! The rate at which a node makes, checks and sends snapshots.
//!
//! 1. While the node serves clients, the rate is fixed: the configured one, or else [`DEFAULT_RATE`].
//! 2. It is at least [`OUTRUNS_LOG`] times the rate at which the log grows. Otherwise a follower might need the next
//!    snapshot as soon as it has this one.
//! 3. Sending to a node is slower if [the link to it](super::link_rate) is full. Rule 2 comes first.
//! 4. After [`IDLE_AFTER`] without clients there is no limit. The transport still keeps to the configured one.
//!
//! Receiving and restoring have no limit of their own. The receiver does not know how fast the log grows, so it could not
//! keep to rule 2.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::{Instant, NodeId};

use super::link_rate::{LONGEST, LinkRate};
use crate::base::threads::background::PIECE;
use crate::base::threads::clock::Clock;

/// Bytes a second beside clients, unless a rate is configured. Most disks and links carry less, and then set the pace: a
/// cluster is short of a voter until the snapshot has arrived.
const DEFAULT_RATE: f64 = 500e6;
/// A configured rate below this one only slows down sending, and not the work on files.
const LEAST_DISK_RATE: f64 = 16e6;
/// Bytes a second that may be sent over any link. Keeping to a lower configured rate is left to the transport.
const LEAST_RATE: f64 = 2e6;
/// Lowest rate, as a multiple of the rate at which the log grows.
const OUTRUNS_LOG: f64 = 4.5;
/// Time without work for clients after which a node is idle.
///
/// The first request after that waits behind the bytes in flight, for 10 ms on a link of 200 Mbit/s. Clients that come
/// once a second are spared that.
pub(crate) const IDLE_AFTER: Duration = Duration::from_secs(2);
/// Bytes between two syncs on an idle node, where a sync after each [`PIECE`] would limit the rate.
const LARGE_PIECE: usize = 1 << 20;

/// A kind of work on snapshots. Each has the whole rate, which all groups share: a snapshot is sent while it is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Traffic {
    /// Writing files, and reading them to check them.
    Disk,
    /// Sending.
    Network,
}

/// Limits the work on the snapshots of all groups of a node. The event loop only touches its atomics.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    clock: Clock,
    /// Bytes a second beside clients.
    configured: f64,
    /// When a client was last served, by `clock`. At first the start of the node, whose clients have yet to find it.
    served_at: AtomicU64,
    /// Bytes a second by which the log grows.
    log_growth: AtomicU64,
    /// When each kind of [`Traffic`] may go on.
    next: Mutex<[Duration; 2]>,
    /// The links to the nodes that were sent a snapshot lately.
    links: Mutex<BTreeMap<NodeId, LinkRate>>,
}

impl Default for RateLimiter {
    fn default() -> Self {
        RateLimiter::new(Clock::start(), 0)
    }
}

impl RateLimiter {
    /// Allows `bytes_per_second` beside clients; with 0, the default.
    pub(crate) fn new(clock: Clock, bytes_per_second: u64) -> Self {
        RateLimiter {
            clock,
            configured: if bytes_per_second == 0 { DEFAULT_RATE } else { bytes_per_second as f64 },
            served_at: AtomicU64::new(0),
            log_growth: AtomicU64::new(0),
            next: Mutex::default(),
            links: Mutex::default(),
        }
    }

    /// Notes that a client is served `now`, by the node's clock.
    pub(crate) fn serves(&self, now: Instant) {
        self.served_at.store(now.0, Ordering::Relaxed);
    }

    /// Notes how fast the log grows.
    pub(crate) fn log_grows(&self, bytes_per_second: u64) {
        self.log_growth.store(bytes_per_second, Ordering::Relaxed);
    }

    /// Whether no client was served for [`IDLE_AFTER`].
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        now.since(Instant(self.served_at.load(Ordering::Relaxed))) >= IDLE_AFTER
    }

    /// Bytes between two syncs of a file that is written: a multiple of [`PIECE`].
    pub(super) fn piece(&self) -> usize {
        if self.is_idle(self.clock.now()) { LARGE_PIECE } else { PIECE }
    }

    /// Counts `bytes` of work that is done, and sleeps until more is allowed.
    pub(super) fn wait(&self, traffic: Traffic, bytes: usize) {
        std::thread::sleep(self.count(self.clock.now(), traffic, bytes as u64));
    }

    /// Bytes a second that may be sent to a node. May be infinite.
    pub(crate) fn rate_to(&self, to: NodeId) -> f64 {
        let now = self.clock.now();
        let link = self.with_link(now, to, |link, now| link.limit(now));
        self.rate(now, Traffic::Network).min(link).max(self.least(now))
    }

    /// Counts `bytes` that are about to be sent, and notes the transport's `round_trip` to that node (zero if it does not
    /// tell). Returns how long to wait before the next ones.
    pub(super) fn sends(&self, to: NodeId, bytes: u64, round_trip: Duration) -> Duration {
        let now = self.clock.now();
        let least = self.least(now);
        let for_link = self.with_link(now, to, |link, now| link.sends(now, bytes, round_trip, least));
        self.count(now, Traffic::Network, bytes).max(for_link)
    }

    /// Bytes a second that are allowed whatever is configured, and even if they fill a link.
    fn least(&self, now: Instant) -> f64 {
        let needed = OUTRUNS_LOG * self.log_growth.load(Ordering::Relaxed) as f64;
        if self.is_idle(now) { f64::INFINITY } else { needed.max(LEAST_RATE) }
    }

    fn rate(&self, now: Instant, traffic: Traffic) -> f64 {
        let fixed = if traffic == Traffic::Network { self.configured } else { self.configured.max(LEAST_DISK_RATE) };
        fixed.max(self.least(now))
    }

    /// Returns how long to wait after these `bytes`. The time that the work on them took counts as waited.
    fn count(&self, now: Instant, traffic: Traffic, bytes: u64) -> Duration {
        let takes = Duration::from_secs_f64(bytes as f64 / self.rate(now, traffic));
        let (now, next) = (now.since(Instant(0)), &mut self.next.lock()[traffic as usize]);
        *next = (*next + takes).clamp(now, now + LONGEST);
        next.saturating_sub(now)
    }

    fn with_link<T>(&self, now: Instant, to: NodeId, f: impl FnOnce(&mut LinkRate, Duration) -> T) -> T {
        let (now, mut links) = (now.since(Instant(0)), self.links.lock());
        links.retain(|_, link| !link.is_outdated(now));
        f(links.entry(to).or_insert_with(LinkRate::new), now)
    }
}

#[cfg(test)]
impl RateLimiter {
    /// A limiter of a node that has clients all the time, and is set to 16 MB/s.
    pub(crate) fn busy() -> std::sync::Arc<Self> {
        let limiter = RateLimiter::new(Clock::start(), 16_000_000);
        limiter.serves(Instant::NEVER);
        limiter.into()
    }

    /// Whether any work has been counted.
    pub(super) fn has_counted(&self) -> bool {
        *self.next.lock() != [Duration::ZERO; 2]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Megabytes that get through in the second after `begin`, if the work on each piece takes 0.05 ms.
    fn megabytes(limiter: &RateLimiter, traffic: Traffic, begin: Instant) -> u64 {
        let (mut now, mut bytes) = (begin, 0);
        while now.since(begin) < Duration::from_secs(1) {
            now = now + Duration::from_micros(50);
            now = now + limiter.count(now, traffic, 50_000);
            bytes += 50_000;
        }
        (bytes + 500_000) / 1_000_000
    }

    #[test]
    fn each_kind_of_traffic_has_the_fixed_rate_or_what_outruns_the_log() {
        for (configured, log_growth, expected) in [
            (0, 0, [500, 500]),
            (50_000_000, 0, [50, 50]),
            (4_000_000, 0, [16, 4]),
            (1, 0, [16, 2]),
            (4_000_000, 10_000_000, [45, 45]),
        ] {
            let limiter = RateLimiter::new(Clock::start(), configured);
            limiter.log_grows(log_growth);
            let all = [Traffic::Disk, Traffic::Network];
            assert_eq!(all.map(|traffic| megabytes(&limiter, traffic, Instant(0))), expected, "{configured}");
        }
    }

    #[test]
    fn there_is_no_limit_while_no_client_is_served() {
        let (limiter, at) = (RateLimiter::default(), Instant::from_millis);
        assert_eq!(megabytes(&limiter, Traffic::Disk, at(2000)), 1000);
        limiter.serves(at(5000));
        assert_eq!(megabytes(&limiter, Traffic::Disk, at(5000)), 500);
    }

    #[test]
    fn a_pause_saves_nothing_up_and_snapshots_share_the_rate() {
        let (limiter, now) = (RateLimiter::default(), Instant::from_millis(1000));
        let waits = [0; 3].map(|_| limiter.count(now, Traffic::Disk, 5_000_000).as_millis());
        assert_eq!(waits, [0, 10, 20]);
    }
}
