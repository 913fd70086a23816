//! Limits the rate at which a follower gets old entries, so that they do not fill a link that other traffic needs.
//!
//! There is one [`Throttle`] for each follower. It belongs to the leader of the group, or, where the groups of a node share
//! [`Budgets`](crate::driver::Budgets), to these. Then each group reports its [`Need`], and sends by [permit](PermitState).
//!
//! The rate is the configured one, or less if the way to the follower [does not carry it](super::congestion). It is always
//! [a multiple](OUTGROWS) of the rate at which the log grows.

use std::time::Duration;

use super::congestion::{Congestion, RateLimits};
use crate::types::{Instant, LogIndex};

/// Lowest catch-up rate, as a multiple of the rate at which new entries are committed. A slower follower might never
/// catch up.
const OUTGROWS: u64 = 4;
/// Nor does congestion lower it below this many bytes a second.
const SLOWEST: u64 = 64_000;
/// Throttling begins when a follower lacks more than one part in this many of
/// [`max_cached_bytes`](crate::Config::max_cached_bytes).
const GOOD_PART: usize = 4;
/// Throttling ends when a follower lacks no more than one part in this many of `max_cached_bytes`.
///
/// The rest is sent at once. With the default it has 64 KiB, as a throttled append has.
const SMALL_PART: usize = 512;
/// Lowest number of appends a second to a throttled follower. Other traffic on the link has to wait behind each append,
/// so none may be large.
const APPENDS_A_SECOND: u64 = 250;
/// Congestion makes appends smaller, but not smaller than this many bytes: each one costs the follower a sync.
const SMALL_APPEND: u64 = 4096;
/// Longest delay that is made up for. If an append leaves late, because of a timer or because entries had to be
/// fetched, the waits after it are shorter by that delay in total.
const MADE_UP_FOR: Duration = Duration::from_millis(10);
/// An append that is this late follows a pause, for which nothing is made up.
const PAUSE: Duration = Duration::from_millis(100);

/// What the throttle must know of the group that sends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    /// Its [`catch_up_bytes_per_second`](crate::Config::catch_up_bytes_per_second), or its node's share of that.
    pub(crate) rate: u64,
    /// Bytes a second by which the follower's backlog grows.
    pub(crate) commit_rate: u64,
    /// Its [`max_inflight_bytes`](crate::Config::max_inflight_bytes).
    pub(crate) window: usize,
}

/// See [`Raft::limit_catch_up`](crate::Raft::limit_catch_up).
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct RateLimit {
    pub(crate) bytes_per_second: u64,
    /// Bytes of entries for which it still holds.
    pub(crate) bytes: u64,
}

/// Decides when a follower gets its next append of old entries, and how large that is.
///
/// Only appends of [`Urgency::Throttled`] ask it, and are reported as [`sent`](Self::sent).
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Throttle {
    pub(crate) limit: Option<RateLimit>,
    /// While the follower lacks much. Boxed, since that is rare.
    active: Option<Box<Active>>,
}

#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
struct Active {
    congestion: Congestion,
    /// Highest [`Sender::rate`] so far: a group with a low rate does not lower that of the others.
    highest: u64,
    /// No append leaves before this time.
    next_at: Instant,
}

impl Throttle {
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Begins or ends the throttle, by the bytes that the follower `lacks` and the size of the leader's `cache`. It
    /// only begins for a `sender` that can wait.
    pub(crate) fn update(&mut self, lacks: usize, cache: usize, sender: Option<Sender>) {
        let is_much = lacks > cache / GOOD_PART || self.limit.is_some();
        if lacks <= cache / SMALL_PART {
            self.active = None;
        } else if let Some(sender) = sender.filter(|_| is_much && !self.is_active()) {
            let congestion = Congestion::new(self.limits(sender));
            self.active = Some(Box::new(Active { congestion, highest: sender.rate, next_at: Instant(0) }));
        }
    }

    /// When the next append may leave; [`Instant::NEVER`] if some of the bytes `in_flight` must be acknowledged first.
    #[inline]
    pub(crate) fn ready_at(&self, in_flight: usize, window: usize) -> Instant {
        let Some(active) = &self.active else { return Instant(0) };
        let window = if active.congestion.drains() { 1 } else { active.congestion.window(window) };
        if in_flight < window { active.next_at } else { Instant::NEVER }
    }

    /// Most bytes of entries in the next append.
    pub(crate) fn append_bytes(&self, sender: Sender) -> usize {
        let Some(rate) = self.rate(sender) else { return usize::MAX };
        let smallest = SMALL_APPEND.min(sender.rate / APPENDS_A_SECOND).max(1);
        usize::try_from((rate / APPENDS_A_SECOND).max(smallest)).unwrap_or(usize::MAX)
    }

    /// Notes an append of `bytes`, before which so many were `in_flight`. Returns the rate by which it holds up the
    /// next one, if it does.
    pub(crate) fn sent(&mut self, now: Instant, bytes: usize, in_flight: usize, sender: Sender) -> Option<u64> {
        let highest = self.active.as_ref()?.highest.max(sender.rate);
        let limits = self.limits(Sender { rate: highest, ..sender });
        self.active.as_mut()?.congestion.sent(in_flight == 0, limits);
        let rate = self.rate(sender)?;
        let active = self.active.as_mut()?;
        if in_flight.saturating_add(bytes) >= active.congestion.window(sender.window) {
            active.congestion.filled_window();
        }
        let overdue = now.since(active.next_at);
        let late = if overdue < PAUSE { overdue.min(MADE_UP_FOR).as_nanos() as u64 } else { 0 };
        active.next_at = Instant(now.0.saturating_sub(late).saturating_add(nanos_for(bytes, rate)));
        active.highest = highest;
        self.limit.take_if(|limit| {
            limit.bytes = limit.bytes.saturating_sub(bytes as u64);
            limit.bytes == 0
        });
        Some(rate)
    }

    /// Corrects the wait after an append that was noted with `expected` bytes at this `rate`, and had `actual` ones.
    pub(crate) fn correct(&mut self, expected: usize, actual: usize, rate: u64) {
        if let Some(active) = &mut self.active {
            let at = active.next_at.0.saturating_add(nanos_for(actual, rate));
            active.next_at = Instant(at.saturating_sub(nanos_for(expected, rate)));
        }
    }

    /// Notes an acknowledgement of `bytes` of entries, of which the newest were sent at `sent_at`.
    pub(crate) fn acked(&mut self, now: Instant, sent_at: Instant, bytes: usize) {
        if let Some(active) = &mut self.active {
            active.congestion.acked(now, sent_at, bytes);
        }
    }

    /// Notes that appends count as lost. What was measured may span an outage, or belong to another route.
    pub(crate) fn lost(&mut self) {
        if let Some(active) = &mut self.active {
            active.congestion.drain();
        }
    }

    /// Panics when an invariant is broken.
    pub(crate) fn check(&self) {
        self.active.iter().for_each(|active| active.congestion.check());
    }

    fn limits(&self, sender: Sender) -> RateLimits {
        let most = self.limit.map_or(sender.rate, |limit| limit.bytes_per_second.max(SLOWEST).min(sender.rate));
        RateLimits { least: sender.commit_rate.saturating_mul(OUTGROWS).max(most.min(SLOWEST)), most }
    }

    /// Bytes a second for this sender, while the throttle is active. Not zero.
    fn rate(&self, sender: Sender) -> Option<u64> {
        let RateLimits { least, most } = self.limits(sender);
        Some(self.active.as_ref()?.congestion.rate().min(most).max(least).max(1))
    }
}

/// How long `bytes` take at `rate`, which is not zero.
fn nanos_for(bytes: usize, rate: u64) -> u64 {
    u64::try_from(bytes as u128 * 1_000_000_000 / u128::from(rate)).unwrap_or(u64::MAX)
}

/// How soon a follower has to get what it lacks in a group. The most pressing comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// Commits or a transfer of leadership wait for it, or it has to learn of its removal.
    Needed,
    /// Nothing waits for it, but the throttle is off or suspended.
    Free,
    /// It can wait, so that other traffic need not.
    Throttled,
}

/// State of the permit for one follower, in a group that shares the throttle with others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) enum PermitState {
    #[default]
    None,
    /// One append of so many bytes may be sent, or of one entry if that has more.
    Granted(usize),
    /// That append was sent, which is yet to be reported.
    Used { last: LogIndex, bytes: usize },
}

/// What such a group reports of a follower that lacks committed entries, or has lately got some.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Need {
    /// Bytes of committed entries that it has not been sent; an estimate for those that are not in memory.
    pub(crate) lacks: usize,
    /// Most bytes in the next append, if that only waits for a permit.
    pub(crate) wants: Option<usize>,
    /// What has become of the last permit.
    pub(crate) permit: PermitState,
    pub(crate) urgency: Urgency,
    /// It answers. Otherwise nothing that it was sent may ever be acknowledged.
    pub(crate) is_there: bool,
    pub(crate) match_index: LogIndex,
    pub(crate) next_index: LogIndex,
    pub(crate) sender: Sender,
    /// The group's [`max_cached_bytes`](crate::Config::max_cached_bytes), which says when throttling begins.
    pub(crate) cache: usize,
    /// A limit that the throttle has not been told of yet.
    pub(crate) limit: Option<RateLimit>,
}
