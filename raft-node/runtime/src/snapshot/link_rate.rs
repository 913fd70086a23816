//! Keeps snapshots from filling the narrowest link on the path to one node.
//!
//! Messages and replies queue at such a link. The snapshot's own packets wait in the same queue, so the transport's
//! round-trip time shows it.
//!
//! 1. **The queue** is the delay beyond the shortest round trip, times the rate (as in TCP Vegas). So the lower the rate,
//!    the longer a delay must be to count, and a short one with another cause does not lead down to the lowest rate.
//! 2. **The link is full** if it holds 32 KiB throughout eight samples, 4 ms apart, and the delay does not fade, as that
//!    of a stall does. On a long path the delay must also be a quarter of the round trip.
//! 3. Sending then pauses for twice the delay, and goes on at 85 % of what the link has carried.
//! 4. **If the delay stays**, that is repeated, with pauses of 200 ms: the transport may still have much to send. After
//!    eight times the route is taken to have changed: the repetitions are taken back, and the shortest round trip is
//!    measured anew.
//! 5. **The limit rises again** at once, by a quarter in a second: the delay may have had a passing cause. If that fills
//!    the link at about the same rate, the limit first stays for 20 s; twice as long each time, up to 80 s.
//! 6. **The least rate comes first**: a pause lasts only for as long as the bytes before it were ahead of that rate.
//! 7. **Until the link was full once**, the limit begins low and doubles several times a second. The transport takes
//!    megabytes at any rate, so a start at the highest rate would be mistaken for what the link carries.
//!
//! Entries that a follower lacks have a rule of their own, in the core. That one is slower to judge: all it sees are
//! acknowledgements, which also wait for the follower's disk.

use std::collections::VecDeque;
use std::time::Duration;

/// Longest pause between two pieces of a snapshot.
pub(super) const LONGEST: Duration = Duration::from_millis(200);
/// Bytes a second with which a link is tried first.
const FIRST_RATE: f64 = 16e6;
/// Each byte that is sent raises that rate by so many bytes a second. It doubles in a third of a second.
const FIRST_RISE: f64 = 2.0;
/// Samples by which the link is judged.
const SAMPLES: usize = 8;
/// Least time between two samples.
const APART: Duration = Duration::from_millis(4);
/// If nothing is sent for this much longer than a round trip, any queue is gone, and earlier samples say nothing.
const GAP: Duration = Duration::from_millis(10);
/// Bytes in the queue of a full link, at least. An eighth of what is in flight on a short path.
const QUEUE: f64 = 32_768.0;
/// Least delay that is taken for a queue. The transport sends the bytes of this much time at once.
const LEAST_DELAY: Duration = Duration::from_millis(1);
/// A delay fades if the newest sample has less than this share of the longest one.
const FADES: f64 = 0.8;
/// Least share of what is sent that a link is believed to carry. A delay that jumps would suggest none at all.
const LEAST_CARRIED: f64 = 0.25;
/// Share of a link's capacity that snapshots may take.
const SHARE: f64 = 0.85;
/// Time in which a lower limit should show an effect, beyond two round trips on the empty link.
const SHOWS_WITHIN: Duration = Duration::from_millis(200);
/// Times that the limit is lowered for a delay that stays.
const MOST_CUTS: u32 = 8;
/// Most lead over the least rate that pauses may use up. Enough to empty a large window.
const MOST_LEAD: Duration = LONGEST.saturating_mul(4);
/// The rise of the limit has filled the link only if it is at most this many times the capacity by then.
const OVERSHOOT: f64 = 1.4;
/// Factor by which the limit rises in a second.
const RISES: f64 = 1.25;
/// Two measurements of the capacity agree if they differ by no more than this share.
const AGREE_WITHIN: f64 = 0.12;
/// How long the limit stays after two that agree, and at most after more of them.
const STEADY_FOR: (Duration, Duration) = (Duration::from_secs(20), Duration::from_secs(80));
/// After this time without a snapshot, the limit has risen so far that the path may be forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(2);

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Duration,
    round_trip: Duration,
    /// Bytes that were sent until the next sample.
    bytes: u64,
}

/// What is known of the path to one node, for the snapshots of all groups. Times are durations since a common origin.
#[derive(Debug)]
pub(super) struct LinkRate {
    /// The oldest first; at most [`SAMPLES`].
    samples: VecDeque<Sample>,
    /// Shortest round trip on the present route.
    base: Duration,
    /// The delay when the link was last full.
    delay: Duration,
    /// Times that the limit was lowered since the delay last fell to a quarter of that; fewer than [`MOST_CUTS`].
    cuts: u32,
    /// Bytes a second that the link carried when it was last full; infinite if it has never been.
    capacity: f64,
    /// The most that it carried at one of those `cuts`.
    most_carried: f64,
    /// The limit while the link has never been full.
    first_limit: f64,
    /// When the link was last full.
    full_at: Duration,
    /// How long after that the limit does not rise.
    steady_for: Duration,
    /// When the limit allows more bytes.
    next: Duration,
    /// When the least rate alone would. Never before `next`.
    next_at_least: Duration,
}

impl LinkRate {
    pub(super) fn new() -> Self {
        LinkRate {
            samples: VecDeque::with_capacity(SAMPLES),
            base: Duration::MAX,
            delay: Duration::ZERO,
            cuts: 0,
            capacity: f64::INFINITY,
            most_carried: 0.0,
            first_limit: FIRST_RATE,
            full_at: Duration::ZERO,
            steady_for: Duration::ZERO,
            next: Duration::ZERO,
            next_at_least: Duration::ZERO,
        }
    }

    /// Bytes a second that leave room on the link. May be infinite.
    pub(super) fn limit(&self, now: Duration) -> f64 {
        if self.capacity.is_infinite() {
            return self.first_limit;
        }
        let risen_for = now.saturating_sub(self.full_at + self.steady_for);
        SHARE * self.capacity * RISES.powf(risen_for.as_secs_f64())
    }

    pub(super) fn is_outdated(&self, now: Duration) -> bool {
        now > self.next + FORGOTTEN_AFTER
    }

    /// Notes `bytes` that are about to be sent, and the transport's smoothed `round_trip`. Returns how long to wait
    /// before the next ones. `least` bytes a second may be sent, whatever the link carries.
    pub(super) fn sends(&mut self, now: Duration, bytes: u64, round_trip: Duration, least: f64) -> Duration {
        self.sample(Sample { at: now, round_trip, bytes });
        self.first_limit += FIRST_RISE * bytes as f64;
        let is_due = self.cuts == 0 || now.saturating_sub(self.full_at + SHOWS_WITHIN) / 2 > self.base;
        // If less cannot be sent, the queue stays, and must not pass for a longer route.
        if let Some(capacity) = self.carried_when_full().filter(|capacity| is_due && *capacity > least) {
            self.give_way(now, capacity, round_trip.saturating_sub(self.base));
        }
        let after = |next, rate: f64| Duration::from_secs_f64(bytes as f64 / rate).saturating_add(next).max(now);
        // Without a limit the link fills, and emptying it later takes the whole lead.
        let most = now + MOST_LEAD;
        self.next_at_least = if least.is_finite() { after(self.next_at_least, least).min(most) } else { most };
        self.next = after(self.next, self.limit(now).max(least)).min(now + LONGEST).min(self.next_at_least);
        self.next.saturating_sub(now)
    }

    fn sample(&mut self, sample: Sample) {
        self.base = self.base.min(sample.round_trip);
        if sample.round_trip.saturating_sub(self.base) <= self.delay / 4 {
            self.cuts = 0;
        }
        if let Some(last) = self.samples.back_mut() {
            let since = sample.at.saturating_sub(last.at);
            if since < APART {
                last.bytes = last.bytes.saturating_add(sample.bytes);
                return;
            }
            if since.saturating_sub(GAP) > sample.round_trip {
                self.samples.clear();
            }
        }
        if self.samples.len() == SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }

    /// Bytes a second that got through the link, if the samples show that it is full.
    fn carried_when_full(&self) -> Option<f64> {
        let (first, last) = (self.samples.front()?, self.samples.get(SAMPLES - 1)?);
        let delay = |sample: &Sample| sample.round_trip.saturating_sub(self.base).as_secs_f64();
        let shortest = self.samples.iter().map(delay).reduce(f64::min)?;
        let longest = self.samples.iter().map(delay).reduce(f64::max)?;
        let seconds = last.at.saturating_sub(first.at).as_secs_f64();
        let sent = self.samples.iter().take(SAMPLES - 1).map(|sample| sample.bytes as f64).sum::<f64>() / seconds;
        // What was acknowledged in this time had left in a shorter one, by as much as the delay has grown.
        let carried = sent * (1.0 - (delay(last) - delay(first)) / seconds).clamp(LEAST_CARRIED, 1.0);
        let is_queued = shortest * carried >= QUEUE && shortest >= LEAST_DELAY.max(self.base / 4).as_secs_f64();
        (is_queued && delay(last) >= FADES * longest).then_some(carried)
    }

    fn give_way(&mut self, now: Duration, capacity: f64, delay: Duration) {
        // Any other delay finds the rate at which the sender happens to be, which may well be the same each time.
        let was_rising = self.cuts == 0 && now > self.full_at + self.steady_for;
        let was_try = was_rising && self.limit(now) <= OVERSHOOT * capacity;
        let is_confirmed = was_try && (self.capacity / capacity - 1.0).abs() <= AGREE_WITHIN;
        self.steady_for =
            if is_confirmed { (self.steady_for * 2).clamp(STEADY_FOR.0, STEADY_FOR.1) } else { Duration::ZERO };
        tracing::debug!(capacity, ?delay, base = ?self.base, steady_for = ?self.steady_for, "a link is full: slower");
        // A smoothed round trip lags behind a queue that grows. And what the transport holds back is in none.
        self.next = now + if self.cuts == 0 { delay.saturating_mul(2).min(LONGEST) } else { LONGEST };
        self.most_carried = if self.cuts == 0 { capacity } else { self.most_carried.max(capacity) };
        (self.capacity, self.full_at, self.delay, self.cuts) = (capacity, now, delay, self.cuts + 1);
        if self.cuts == MOST_CUTS {
            (self.base, self.cuts, self.capacity) = (Duration::MAX, 0, self.most_carried);
        }
        self.samples.clear();
    }
}

#[cfg(test)]
mod tests;
