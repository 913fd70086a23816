//! Whether this node's disk would make writes much slower than the disks of the other voters do. No I/O.
//!
//! A leader answers a write only once its own disk has it. Any other leader needs only a majority of disks.

use std::time::{Duration, Instant};

use crate::monitoring::voters::Syncs;

/// The shortest period for which the syncs are judged. It goes on until one of them has ended.
const PERIOD: Duration = Duration::from_secs(1);
/// A disk is slow if its syncs take so many times as long as a write would without it.
const FACTOR: u32 = 5;
/// No faster sync is worth an election.
const LEAST: Duration = Duration::from_millis(20);
/// Slow periods in a row after which the disk counts as slow.
const SLOW_PERIODS: u32 = 5;
/// The disk goes on counting as slow for so long. So no node hands over more often than that for its disk.
const REMEMBERED: Duration = Duration::from_mins(5);
/// Time that a sync may take for each byte, which is 50 MB/s. Under load, a leader writes larger batches than its followers.
const PER_BYTE_NANOS: u64 = 20;

/// What a node's log has done since its start.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) syncs: u64,
    pub(super) time: Duration,
    pub(super) bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct SlowDisk {
    /// The beginning of the present period.
    begun: Option<(Instant, Totals)>,
    latency: Option<Duration>,
    slow_periods: u32,
    /// When the disk was last found slow, as long as that counts.
    found_slow: Option<Instant>,
}

impl SlowDisk {
    /// `without_it` is how long a majority of the other voters takes for a write, if there is such a majority.
    pub(super) fn measure(&mut self, totals: Totals, without_it: Option<Duration>, now: Instant) {
        let (since, before) = *self.begun.get_or_insert((now, totals));
        if now < since + PERIOD || totals.syncs <= before.syncs {
            return;
        }
        self.begun = Some((now, totals));
        let for_bytes = Duration::from_nanos(totals.bytes.saturating_sub(before.bytes).saturating_mul(PER_BYTE_NANOS));
        let syncs = u32::try_from(totals.syncs - before.syncs).unwrap_or(u32::MAX);
        self.latency = Some(totals.time.saturating_sub(before.time).saturating_sub(for_bytes) / syncs);
        if without_it.is_some_and(|others| self.is_much_slower_than(others)) {
            self.slow_periods = self.slow_periods.saturating_add(1);
            if self.slow_periods >= SLOW_PERIODS {
                self.found_slow = Some(now);
            }
        } else {
            self.slow_periods = 0;
            self.found_slow.take_if(|at| now >= *at + REMEMBERED);
        }
    }

    fn is_much_slower_than(&self, write: Duration) -> bool {
        self.latency.is_some_and(|own| own >= LEAST && own / FACTOR >= write)
    }

    /// `None` before the first period has ended.
    pub(super) fn report(&self) -> Option<Syncs> {
        Some(Syncs { latency: self.latency?, is_slow: self.found_slow.is_some() })
    }

    /// Whether the disk is slow at present, and a node that takes so long for a `write` would lead much better.
    pub(super) fn yields_to(&self, write: Duration) -> bool {
        self.slow_periods >= SLOW_PERIODS && self.is_much_slower_than(write)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_if_that_lasts_and_stays_so_for_minutes() {
        let millis = Duration::from_millis;
        let (mut disk, mut totals, mut now) = (SlowDisk::default(), Totals::default(), Instant::now());
        disk.measure(totals, None, now);
        // For so many seconds, one sync each of these milliseconds and megabytes. Then whether the disk counts as slow, and
        // whether its leader hands over.
        for (what, seconds, sync, megabytes, others, expected) in [
            ("a fast disk among faster ones", 9, Some(19), 0, Some(1), (false, false)),
            ("all are slow, or far away", 9, Some(300), 0, Some(61), (false, false)),
            ("no majority without it", 9, Some(300), 0, None, (false, false)),
            ("large batches", 9, Some(300), 15, Some(1), (false, false)),
            ("a hiccup", 4, Some(300), 0, Some(2), (false, false)),
            ("its end", 1, Some(2), 0, Some(2), (false, false)),
            ("another hiccup", 4, Some(300), 0, Some(2), (false, false)),
            ("it lasts", 1, Some(300), 0, Some(2), (true, true)),
            ("fast again", 299, Some(2), 0, Some(2), (true, false)),
            ("for five minutes", 1, Some(2), 0, Some(2), (false, false)),
            ("slow again", 5, Some(300), 0, Some(2), (true, true)),
            ("without writes nothing is known", 900, None, 0, Some(2), (true, true)),
        ] {
            for _ in 0..seconds {
                now += PERIOD;
                totals.syncs += u64::from(sync.is_some());
                totals.time += millis(sync.unwrap_or(0));
                totals.bytes += megabytes * 1_000_000;
                disk.measure(totals, others.map(millis), now);
            }
            assert_eq!((disk.report().unwrap().is_slow, disk.yields_to(millis(2))), expected, "{what}");
        }
    }
}
