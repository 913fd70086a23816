//! Finds out whether the way to a throttled follower carries the configured catch-up rate, and if not, which rate it
//! does carry.
//!
//! A rate above what the narrowest link carries builds a queue there, in which all other traffic waits, too. A queue
//! delays *every* acknowledgement, whereas a busy disk or processor delays some. So the sign is the shortest delay in a
//! period, as in RFC 8289.
//!
//! 1. The rate begins at one that suits a link of 100 Mbit/s, and rises to the configured one.
//! 2. There is a queue if the shortest delay of a period exceeds that of the empty link by much, and has grown twice in
//!    a row, or cannot grow because the window is full. (A disk that is slow for a while raises it once.) The rate falls
//!    to four fifths of what arrived in that period. Nothing is sent until all appends are acknowledged, and then the
//!    delay of the empty link is measured anew: the route may have changed.
//! 3. The rate rises again at once, little by little: the delay may have had a passing cause.
//! 4. If a queue builds up again when about as much arrives, that is the link's capacity. The lower rate then stays for
//!    half a minute, since each try at a higher one makes others wait; and twice as long after each try that finds the
//!    same capacity, up to two minutes.
//! 5. When the upper limit rises, all of this starts again.
//!
//! All followers and groups that share a link see the same queue. So they all give way, and need not know of each other.
//! The price: when some of them are done, the others only notice at their next try. And the more they are, the more often
//! one of them tries: with a hundred there is a queue for half of the time. That is why the groups of a node
//! [share](crate::driver::Budgets) one of these for each follower.

use std::time::Duration;

use crate::types::Instant;

/// Initial rate, in bytes a second. A link of 100 Mbit/s carries it.
const FIRST: u64 = 8_000_000;
/// Shortest period.
const PERIOD: Duration = Duration::from_millis(50);
/// Fewest acknowledgements in a period. Among fewer, the quickest one may be late by chance.
const LEAST_ACKS: u32 = 8;
/// Delay beyond that of the empty link which shows a queue; or half of that delay, if it is more.
const QUEUE: Duration = Duration::from_millis(5);
/// Least rise of the shortest delay from one period to the next that counts as growth.
const GROWTH: Duration = Duration::from_micros(500);
/// The rate falls to this many percent of what arrives.
const LOWERED_TO: u64 = 80;
/// But not to less than one part in this many of what it was: the period may have included a stall.
const LOWERED_AT_MOST: u64 = 8;
/// After a period without a queue, the rate rises by this many percent.
const RAISED_BY: u64 = 5;
/// Two measurements of the link's capacity agree if they differ by no more than this many percent.
const AGREE_WITHIN: u64 = 15;
/// Periods after which a measured capacity is forgotten, if the rate was free to rise in them and met no queue.
const FORGOTTEN_AFTER: u32 = 20;
/// Periods in a row with a long delay after which the link is drained, although the rate has not been lowered: the delay
/// may be that of a new route, or of a queue that grows very slowly.
const DRAINED_AFTER: u32 = 64;
/// How long the rate stays below a capacity that was measured twice, and at most if it was measured more often.
const STEADY_FOR: (Duration, Duration) = (Duration::from_secs(30), Duration::from_mins(2));
/// A window of up to this many bytes is not made smaller.
const SMALL_WINDOW: usize = 1 << 20;

/// The limits of a catch-up rate, in bytes a second. If `least` is the higher one, it holds.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct RateLimits {
    pub(crate) least: u64,
    pub(crate) most: u64,
}

/// Congestion control for one follower, for as long as it is throttled.
///
/// Invariant: `rate <= limits.most`.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Congestion {
    limits: RateLimits,
    /// Bytes a second, before the lower limit: see [`rate`](Self::rate).
    rate: u64,
    /// Nothing may be sent until all appends are acknowledged.
    drains: bool,
    /// Shortest delay since the link was last drained. [`Duration::MAX`] until a period has ended.
    base: Duration,
    period: Option<Period>,
    /// Shortest delays of the last two periods, the newer one last; [`Duration::MAX`] for those before a drain.
    recent: [Duration; 2],
    /// Periods in a row whose shortest delay was long.
    delayed: u32,
    /// Periods since the link was last drained, in which the rate was free to rise.
    periods: u32,
    /// Bytes a second that arrived when there was last a queue, or 0.
    capacity: u64,
    /// When the rate was last lowered.
    lowered_at: Instant,
    /// How long after that the rate does not rise.
    steady_for: Duration,
}

/// The acknowledgements after the one at `since`.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
struct Period {
    since: Instant,
    acks: u32,
    bytes: u64,
    shortest: Duration,
    /// The window of bytes in flight was full at some time.
    was_full: bool,
}

impl Period {
    fn new(since: Instant, shortest: Duration) -> Self {
        Period { since, acks: 0, bytes: 0, shortest, was_full: false }
    }
}

fn percent(of: u64, percent: u64) -> u64 {
    u64::try_from(u128::from(of) * u128::from(percent) / 100).unwrap_or(u64::MAX)
}

impl Congestion {
    /// It begins by draining the link: what was sent before the throttle began may have filled it.
    pub(crate) fn new(limits: RateLimits) -> Self {
        Congestion {
            limits,
            rate: limits.most.min(FIRST),
            drains: true,
            base: Duration::MAX,
            period: None,
            recent: [Duration::MAX; 2],
            delayed: 0,
            periods: 0,
            capacity: 0,
            lowered_at: Instant(0),
            steady_for: Duration::ZERO,
        }
    }

    /// Bytes a second that the follower may be sent.
    pub(crate) fn rate(&self) -> u64 {
        self.rate.max(self.limits.least).max(1)
    }

    /// Bytes that may be in flight, if the configured limit is `most`: a quarter of that, or what the lowest rate sends
    /// in a quarter of a second. That is what clients write in a second, so a slow or distant follower keeps up.
    ///
    /// On a very slow link the whole window waits in a queue until that has been noticed.
    pub(crate) fn window(&self, most: usize) -> usize {
        usize::try_from(self.limits.least / 4).unwrap_or(usize::MAX).max(most / 4).max(SMALL_WINDOW).min(most)
    }

    /// Whether the next append has to wait until none is in flight.
    pub(crate) fn drains(&self) -> bool {
        self.drains
    }

    /// Notes that an append was sent, and the limits from now on. `alone`: no other append is in flight.
    pub(crate) fn sent(&mut self, alone: bool, limits: RateLimits) {
        if limits.most > self.limits.most {
            // From a low limit, the rate would take minutes to rise.
            *self = Congestion::new(limits);
        }
        (self.limits, self.rate) = (limits, self.rate.min(limits.most));
        self.drains &= !alone;
    }

    /// Notes that as many bytes are in flight as may be.
    pub(crate) fn filled_window(&mut self) {
        if let Some(period) = &mut self.period {
            period.was_full = true;
        }
    }

    /// Notes an acknowledgement of `bytes` of entries, of which the newest were sent at `sent_at`.
    pub(crate) fn acked(&mut self, now: Instant, sent_at: Instant, bytes: usize) {
        // The answer to an append without entries does not wait for the follower's disk, as all others do.
        if self.drains || bytes == 0 {
            return;
        }
        let delay = now.since(sent_at);
        let Some(period) = &mut self.period else {
            self.period = Some(Period::new(now, delay));
            return;
        };
        period.acks = period.acks.saturating_add(1);
        period.bytes = period.bytes.saturating_add(bytes as u64);
        period.shortest = period.shortest.min(delay);
        // A stall of the leader delays all appends in flight. So a period includes one that was sent after it began.
        if period.acks >= LEAST_ACKS && now.since(period.since) >= PERIOD && sent_at > period.since {
            let ended = std::mem::replace(period, Period::new(now, Duration::MAX));
            self.judge(now, ended);
        }
    }

    /// Has the delay of the empty link measured anew, when nothing is in flight any more.
    pub(crate) fn drain(&mut self) {
        (self.drains, self.base, self.recent) = (true, Duration::MAX, [Duration::MAX; 2]);
        (self.period, self.periods, self.delayed) = (None, 0, 0);
    }

    /// Panics when the invariant is broken.
    pub(crate) fn check(&self) {
        assert!(self.rate <= self.limits.most, "{self:?}");
    }

    fn judge(&mut self, now: Instant, period: Period) {
        let ([older, newer], shortest) = (self.recent, period.shortest);
        (self.base, self.recent) = (self.base.min(shortest), [newer, shortest]);
        let is_delayed = shortest.saturating_sub(self.base) > QUEUE.max(self.base / 2);
        self.delayed = if is_delayed { self.delayed + 1 } else { 0 };
        let arrived = u128::from(period.bytes) * 1_000_000_000 / now.since(period.since).as_nanos();
        let arrived = u64::try_from(arrived).unwrap_or(u64::MAX);
        let grows = newer.saturating_sub(older) >= GROWTH && shortest.saturating_sub(newer) >= GROWTH;
        // Little also arrives if little is sent, from a slow disk, say. A lower rate would only make that worse.
        let is_full = period.was_full && self.delayed > 1 && arrived < percent(self.rate(), 100 - RAISED_BY);
        let is_queued = is_delayed && (grows || is_full);
        if is_queued && self.rate > self.limits.least {
            return self.give_way(now, arrived);
        }
        if is_queued {
            // The rate cannot fall. The queue would be back at once, and each pause would take from that rate. The
            // lowest rate is high while clients write much, so what arrives now says nothing about later times.
            self.capacity = 0;
        } else if now.since(self.lowered_at) >= self.steady_for {
            self.periods = self.periods.saturating_add(1);
            self.rate = self.rate.saturating_add(percent(self.rate, RAISED_BY).max(1)).min(self.limits.most);
        }
        if self.delayed >= DRAINED_AFTER {
            self.drain();
        }
    }

    /// Handles a queue. `arrived`: bytes a second that got through it.
    fn give_way(&mut self, now: Instant, arrived: u64) {
        self.rate = percent(arrived, LOWERED_TO).clamp(self.rate / LOWERED_AT_MOST, self.rate);
        let is_confirmed =
            self.periods < FORGOTTEN_AFTER && arrived.abs_diff(self.capacity) <= percent(self.capacity, AGREE_WITHIN);
        (self.capacity, self.lowered_at) = (arrived, now);
        self.steady_for =
            if is_confirmed { (self.steady_for * 2).clamp(STEADY_FOR.0, STEADY_FOR.1) } else { Duration::ZERO };
        self.drain();
    }
}

#[cfg(test)]
mod tests;
