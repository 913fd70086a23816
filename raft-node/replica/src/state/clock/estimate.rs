//! The time for a stamp, from the clocks of the voters and the stamps in the log. No I/O, and no clock is read.

use std::time::{Duration, Instant};

use super::round::{Bounds, Reading, Round, TOLERANCE};

/// How far the agreed time may be ahead of the majority's time before it counts as ahead. A smaller lead is waited out.
const SMALL_LEAD: Duration = Duration::from_secs(1);
/// An agreed time that is ahead runs slow by one part in so many, until the clocks have caught up.
const SLOWDOWN: u32 = 100;
/// How long a hearing counts. A monotonic clock can be several percent fast while its system corrects the time.
const HEARING_LASTS: Duration = Duration::from_secs(5);
/// If the majority's time is corrected back by no more than this, this node's monotonic clock has been fast. Beyond
/// that, a clock was set back, or other voters have answered.
const DRIFT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Estimate {
    hearing: Option<Hearing>,
    /// The agreed time of this node's state.
    applied: Duration,
    /// An agreed time, and when this node has applied it. A time that is ahead goes on from there.
    agreed: Option<Reading>,
    /// Rounds that began up to this moment do not count.
    doubted: Option<Instant>,
}

/// The result of the last round in which a majority has answered.
#[derive(Clone, Copy)]
struct Hearing {
    /// The majority's time by the answers of that round.
    reached: Reading,
    /// By how much earlier rounds have proven a higher time, which the voters that were not heard may still have. So a
    /// clock that is behind does not set the time back while a voter is down.
    surplus: Duration,
    /// This node's clock at the beginning of the round.
    own: Reading,
    /// Whether this node's clock had not jumped since the round before.
    is_steady: bool,
    /// Whether there was no round before, and the answers were slow. The time may then be behind, and is heard once more.
    is_rough: bool,
}

impl Hearing {
    fn first(own: Reading, bounds: Bounds, now: Instant) -> Self {
        Hearing {
            reached: Reading { time: bounds.earliest, at: now },
            surplus: Duration::ZERO,
            own,
            is_steady: true,
            is_rough: bounds.latest.saturating_sub(bounds.earliest) > TOLERANCE,
        }
    }

    fn majority_time(&self, now: Instant) -> Duration {
        self.reached.carried_to(now).saturating_add(self.surplus)
    }

    fn has_jumped(&self, own: Reading) -> bool {
        self.own.carried_to(own.at).abs_diff(own.time) > TOLERANCE
    }

    /// The hearing after this one. The time changes only as far as the new `bounds` demand, so a slow answer does not
    /// set it back.
    fn followed_by(&self, own: Reading, bounds: Bounds, now: Instant) -> Hearing {
        let expected = self.reached.carried_to(now);
        let reached = expected.clamp(bounds.earliest, bounds.latest);
        let correction = expected.saturating_sub(reached);
        let drift = if correction <= DRIFT { correction } else { Duration::ZERO };
        let kept = self.majority_time(now).saturating_sub(drift).min(bounds.latest_possible);
        Hearing {
            reached: Reading { time: reached, at: now },
            surplus: kept.saturating_sub(reached),
            own,
            is_steady: !self.has_jumped(own),
            is_rough: false,
        }
    }
}

/// How this node's clock stands to the clocks of a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// No majority shows that it is wrong by more than a second.
    Right,
    Ahead(Duration),
    Behind(Duration),
}

impl Standing {
    fn of(own: Duration, bounds: Bounds) -> Self {
        let ahead = own.saturating_sub(bounds.latest_possible);
        let behind = bounds.earliest.saturating_sub(own);
        if ahead > SMALL_LEAD {
            Standing::Ahead(ahead)
        } else if behind > SMALL_LEAD {
            Standing::Behind(behind)
        } else {
            Standing::Right
        }
    }
}

impl Estimate {
    /// The time for a stamp while this node's clock shows `own`. `None` if the clocks of a majority must be heard first.
    pub(super) fn stamp(&self, own: Reading) -> Option<Duration> {
        let hearing = self.recent(own.at).filter(|hearing| !hearing.is_rough && !self.is_doubted(hearing.own))?;
        // A machine that was suspended has a right clock, but its monotonic clock has stood still. A clock that jumps
        // all the time must not hold up the commands, though.
        if hearing.is_steady && hearing.has_jumped(own) {
            return None;
        }
        let majority = hearing.majority_time(own.at);
        let is_own_right = (majority..=majority.saturating_add(TOLERANCE)).contains(&own.time);
        Some(self.time_ahead_of(majority, own.at).unwrap_or(if is_own_right { own.time } else { majority }))
    }

    /// What the agreed time would be if an entry came now, by the last hearing of any age.
    pub(super) fn agreed_time(&self, now: Instant) -> Option<Duration> {
        let majority = self.hearing?.majority_time(now);
        Some(self.time_ahead_of(majority, now).unwrap_or(majority))
    }

    /// By how much the agreed time is ahead of the majority's time, if it is.
    pub(super) fn lead(&self, now: Instant) -> Option<Duration> {
        let majority = self.hearing?.majority_time(now);
        Some(self.time_ahead_of(majority, now)?.saturating_sub(majority))
    }

    /// How much of a time that is ahead has passed since the last entry. A restart of all nodes would lose that much.
    pub(super) fn unrecorded(&self, now: Instant) -> Duration {
        match self.lead(now) {
            Some(_) => self.extrapolated(now).saturating_sub(self.applied),
            None => Duration::ZERO,
        }
    }

    pub(super) fn has_recent_hearing(&self, now: Instant) -> bool {
        self.recent(now).is_some()
    }

    /// Notes the agreed time of the state.
    pub(super) fn applied(&mut self, time: Reading) {
        self.applied = time.time;
        if time.time >= self.extrapolated(time.at) {
            self.agreed = Some(time);
        }
    }

    /// Takes over the result of a round, unless that has none.
    pub(super) fn hear(&mut self, round: &Round, now: Instant) -> Option<Standing> {
        let bounds = round.bounds(now).filter(|_| !self.is_doubted(round.own))?;
        let before = self.recent(now).copied();
        let hearing = match before {
            Some(before) => before.followed_by(round.own, bounds, now),
            None => Hearing::first(round.own, bounds, now),
        };
        self.hearing = Some(hearing);

        // A fast monotonic clock must not build up a lead. After a long time without a hearing it may have done so
        // already, and then only the log shows whether the time is ahead.
        let majority = hearing.majority_time(now);
        let extrapolated = self.extrapolated(now);
        let evidence = if before.is_some() { extrapolated } else { self.applied };
        if extrapolated > majority && evidence <= majority.saturating_add(SMALL_LEAD) {
            self.agreed = Some(Reading { time: majority, at: now });
        }
        Some(Standing::of(round.own.carried_to(now), bounds))
    }

    /// Has the clocks heard again before the next stamp.
    pub(super) fn doubt(&mut self, now: Instant) {
        self.doubted = Some(now);
    }

    /// For tests: acts as if so much time had passed on all clocks.
    pub(super) fn advance(&mut self, by: Duration) {
        let heard = self.hearing.iter_mut().flat_map(|hearing| [&mut hearing.reached, &mut hearing.own]);
        for reading in heard.chain(&mut self.agreed) {
            reading.time = reading.time.saturating_add(by);
        }
    }

    fn recent(&self, now: Instant) -> Option<&Hearing> {
        self.hearing.as_ref().filter(|hearing| now.saturating_duration_since(hearing.reached.at) <= HEARING_LASTS)
    }

    fn is_doubted(&self, own: Reading) -> bool {
        self.doubted.is_some_and(|doubted| own.at <= doubted)
    }

    /// The agreed time, if that is ahead of the `majority`'s time.
    fn time_ahead_of(&self, majority: Duration, now: Instant) -> Option<Duration> {
        Some(self.extrapolated(now)).filter(|time| *time > majority.saturating_add(SMALL_LEAD))
    }

    /// The least that the agreed time should be by now. Without this, clocks that were a year ahead would make the time
    /// stand still for a year.
    fn extrapolated(&self, now: Instant) -> Duration {
        let Some(agreed) = self.agreed else { return Duration::ZERO };
        let elapsed = now.saturating_duration_since(agreed.at);
        agreed.time.saturating_add(elapsed.saturating_sub(elapsed / SLOWDOWN))
    }
}

#[cfg(test)]
mod tests;
