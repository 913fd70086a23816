//! Slows writes down, a little at a time, when the database cannot keep up with them. It can fall behind in two places.
//!
//! **Flushes.** If the next buffer is full while the one before is still being written, each batch waits for a part of
//! that flush: see [`stall`].
//!
//! **Compactions.** RocksDB does not delay ingested files, and where it would delay a batch, it keeps the flush after it
//! waiting until a compaction has ended. In a large state that takes many seconds. So a [`Throttle`] limits the rate of
//! writes, and the limit falls by the same factor with each buffer that waits. It comes down to what compactions can
//! do, whatever the machine, and each buffer takes only a little longer than the one before.

use std::time::{Duration, Instant};

use rocksdb::DB;

/// With so many [waiting] buffers the rate of writes is limited.
///
/// More than twice the number that a compaction [begins with](super::tuning::BUFFERS_AT_ONCE): these count until it ends,
/// and by then a compaction that just keeps up has been joined by as many again.
pub(crate) const LIMITED_FROM: u64 = 30;
/// The limit, in bytes of entries a second, with [`LIMITED_FROM`] waiting buffers.
const FIRST_LIMIT: f64 = 128e6;
/// So many more waiting buffers halve the limit.
const HALVED_BY: f64 = 4.0;
/// With so many waiting buffers, few are written before they are full. Otherwise few writes could make many small files,
/// and so a low limit.
pub(crate) const SELDOM_EARLY_FROM: u64 = 36;
/// Least time from the last flush to such an early one. It must come in the end: compactions may need the room of the log.
pub(crate) const SELDOM: Duration = Duration::from_secs(10);
/// With so many, RocksDB takes no more until a compaction has ended. It holds up a batch with one less.
pub(super) const MOST_BUFFERS: u8 = 56;
/// Longest wait of one batch, and so until the end of a compaction is noticed.
const LONGEST: Duration = Duration::from_secs(1);

/// How long a batch waits for the flush that is under way.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Stall {
    Off,
    /// For this share of the time that the flush has taken so far, at most.
    Share(f64),
    /// Until the flush is done.
    Full,
}

/// The write stall for a batch that has filled the next buffer from `before` to `after`, where 1 is full and 2 the most.
///
/// Beyond 1, a batch waits for the share that it has taken of the room that was left. So each half of that room lasts
/// about as long as the flush has taken so far, however slow the disk is. Many writes wait a little, where otherwise
/// those that find no room would wait for all the rest of the flush.
pub(crate) fn stall(before: f64, after: f64) -> Stall {
    let before = before.max(1.0);
    if after >= 2.0 {
        Stall::Full
    } else if after > before {
        Stall::Share((after - before) / (2.0 - before))
    } else {
        Stall::Off
    }
}

/// The flushed buffers that wait for a compaction: the files of level 0. If RocksDB does not tell, there are taken to be
/// too many.
pub(crate) fn waiting(db: &DB) -> u64 {
    db.property_int_value("rocksdb.num-files-at-level0").ok().flatten().unwrap_or(u64::MAX)
}

/// Whether a buffer that is not full may be written, so that the log can be compacted.
pub(crate) fn may_flush_early(buffers: u64, since_last_flush: Duration) -> bool {
    buffers < SELDOM_EARLY_FROM || since_last_flush >= SELDOM
}

/// The limit for one store. There is none until its first flush, so that a restart replays the log quickly.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// In bytes a second.
    limit: Option<f64>,
    /// When the batches so far have had their time.
    free_at: Option<Instant>,
}

impl Throttle {
    /// Whether a batch may have to wait.
    pub(crate) fn is_on(&self) -> bool {
        self.limit.is_some()
    }

    /// Sets the limit for so many [waiting] `buffers`.
    pub(crate) fn adjust(&mut self, buffers: u64) {
        let excess = buffers.min(MOST_BUFFERS.into()).checked_sub(LIMITED_FROM);
        match (self.is_on(), excess) {
            (false, Some(_)) => tracing::info!(buffers, "compactions are behind: the rate of writes is limited"),
            (true, None) => tracing::info!(buffers, "compactions have caught up: the rate of writes is not limited"),
            _ => {}
        }
        self.limit = excess.map(|excess| FIRST_LIMIT / (excess as f64 / HALVED_BY).exp2());
    }

    /// How long a batch of so many `bytes` must wait. It waits for those before it, so a write by itself never does.
    pub(crate) fn admit(&mut self, bytes: usize, now: Instant) -> Duration {
        let Some(limit) = self.limit else { return Duration::ZERO };
        let turn = self.free_at.map_or(now, |free_at| free_at.max(now));
        self.free_at = Some(turn + Duration::from_secs_f64(bytes as f64 / limit).min(LONGEST));
        turn - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1_000_000;

    /// Batches fill a buffer in 32 steps of 10 ms, beside a flush that takes `flush_ms`. Returns the longest wait, and
    /// when the next flush can begin.
    fn longest_wait(flush_ms: f64) -> (f64, f64) {
        let (mut now, mut longest, mut fill) = (0.0, 0.0f64, 0.0);
        while now < flush_ms || fill < 1.0 {
            now += 10.0;
            let left = (flush_ms - now).max(0.0);
            let wait = match stall(fill, fill + 1.0 / 32.0) {
                Stall::Off => 0.0,
                Stall::Share(share) => (share * now).min(left),
                Stall::Full => left,
            };
            (now, longest, fill) = (now + wait, longest.max(wait), fill + 1.0 / 32.0);
        }
        (longest, now)
    }

    #[test]
    fn a_slow_flush_delays_many_batches_a_little_and_the_next_flush_not_at_all() {
        assert_eq!(longest_wait(300.0), (0.0, 320.0), "a flush that keeps up");
        // Without the stall, one batch would wait for all but 640 ms. The stall helps least with a flush that is only
        // just too slow, where it also delays batches that would have found room, and with one that outlasts all room.
        for (flush_ms, most_ms) in [(700.0, 31.0), (1000.0, 63.0), (2000.0, 220.0), (3000.0, 381.0), (6000.0, 1343.0)] {
            let (longest, next) = longest_wait(flush_ms);
            assert!(longest <= most_ms && most_ms < flush_ms - 640.0, "{longest} of {flush_ms}");
            assert!(next <= flush_ms + 10.0, "{next} after {flush_ms}");
        }
    }

    #[test]
    fn the_buffer_never_grows_beyond_twice_its_limit() {
        assert_eq!([stall(0.0, 2.0), stall(1.9, 2.0), stall(3.0, 3.0)], [Stall::Full; 3]);
        assert_eq!([stall(0.0, 1.0), stall(1.5, 1.5), stall(1.5, 1.2)], [Stall::Off; 3]);
        assert_eq!(stall(0.0, 1.5), Stall::Share(0.5));
    }

    /// The ms that a batch waits, `later` ms after one of so many `bytes`.
    fn wait(buffers: u64, bytes: usize, later: u64) -> u128 {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        throttle.adjust(buffers);
        assert_eq!(throttle.admit(bytes, now), Duration::ZERO);
        throttle.admit(bytes, now + Duration::from_millis(later)).as_millis()
    }

    #[test]
    fn the_limit_falls_with_the_backlog_but_not_to_zero() {
        let waits = [0, 29, 30, 34, 46, 56, u64::MAX].map(|buffers| wait(buffers, MB, 0));
        assert_eq!(waits, [0, 0, 7, 15, 125, 707, 707]);
        assert_eq!(wait(56, usize::MAX, 0), 1000);
    }

    #[test]
    fn writes_below_the_limit_do_not_wait() {
        assert_eq!([100, 125, 9999].map(|later| wait(46, MB, later)), [25, 0, 0]);
    }

    #[test]
    fn buffers_of_32_mib_last_for_a_compaction_of_two_minutes() {
        let (mut throttle, begin) = (Throttle::default(), Instant::now());
        let mut now = begin;
        for buffers in 0..MOST_BUFFERS {
            throttle.adjust(buffers.into());
            (0..32).for_each(|_| now += throttle.admit(1 << 20, now));
        }
        assert_eq!((now - begin).as_secs() / 60, 2);
    }
}
