//! Slows writes down, bit by bit, while compactions fall behind.
//!
//! RocksDB cannot do that for this store. It does not delay ingested files, and where it would delay a batch, it keeps the
//! flush after it waiting until a compaction has ended. In a large state that takes many seconds.
//!
//! So the rate of writes is limited here, and the limit falls by the same factor with each buffer that waits. It comes
//! down to what compactions can do, whatever the machine, and each buffer takes only a little longer than the one before.

use std::time::{Duration, Instant};

use super::backlog::NO_RESTS_FROM;

/// The limit, in bytes of entries a second, when compactions have just ceased to rest. Until then there is none.
const FIRST_LIMIT: f64 = 128e6;
/// So many more waiting buffers halve the limit.
const HALVED_BY: f64 = 4.0;
/// With so many waiting buffers, few are written before they are full. Otherwise few writes could make many small files,
/// and so a low limit.
const SELDOM_EARLY_FROM: u64 = 36;
/// Least time from the last flush to such an early one. It must come in the end: compactions may need the room of the log.
const SELDOM: Duration = Duration::from_secs(10);
/// With so many, RocksDB takes no more until a compaction has ended. It holds up a batch with one less.
pub(super) const MOST_BUFFERS: u8 = 56;
/// Longest wait of one batch, and so until the end of a compaction is noticed.
const LONGEST: Duration = Duration::from_secs(1);

/// Whether a buffer that is not full may be written, so that the log can be compacted.
pub(super) fn may_flush_early(buffers: u64, since_last_flush: Duration) -> bool {
    buffers < SELDOM_EARLY_FROM || since_last_flush >= SELDOM
}

/// The limit for one store. There is none until its first flush, so that a restart replays the log quickly.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// In bytes a second.
    limit: Option<f64>,
    /// When the batches so far have had their time.
    free_at: Option<Instant>,
}

impl Throttle {
    /// Whether a batch may have to wait.
    pub(super) fn is_on(&self) -> bool {
        self.limit.is_some()
    }

    /// Sets the limit for so many [waiting](super::backlog::waiting) `buffers`.
    pub(super) fn adjust(&mut self, buffers: u64) {
        let excess = buffers.min(MOST_BUFFERS.into()).checked_sub(NO_RESTS_FROM);
        match (self.is_on(), excess) {
            (false, Some(_)) => tracing::info!(buffers, "compactions are behind: the rate of writes is limited"),
            (true, None) => tracing::info!(buffers, "compactions have caught up: the rate of writes is not limited"),
            _ => {}
        }
        self.limit = excess.map(|excess| FIRST_LIMIT / (excess as f64 / HALVED_BY).exp2());
    }

    /// How long a batch of so many `bytes` must wait. It waits for those before it, so a write by itself never does.
    pub(super) fn admit(&mut self, bytes: usize, now: Instant) -> Duration {
        let Some(limit) = self.limit else { return Duration::ZERO };
        let turn = self.free_at.map_or(now, |free_at| free_at.max(now));
        self.free_at = Some(turn + Duration::from_secs_f64(bytes as f64 / limit).min(LONGEST));
        turn - now
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Entries, EntryKind, Segment, Term};

    use super::super::backlog::{tests::flush, waiting};
    use super::super::collector::tests::open;
    use super::super::{Command, KvStore};
    use super::*;
    use crate::state_machine::{Replies, StateMachine, Work};
    use crate::testing::wait_until;

    const MB: usize = 1_000_000;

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

    /// A store in which so many buffers wait for a compaction that does not come.
    fn behind(buffers: u64) -> (tempfile::TempDir, KvStore) {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path());
        store.db.set_options(&[("disable_auto_compactions", "true")]).unwrap();
        while waiting(&store.db) < buffers {
            flush(&mut store, 1);
        }
        (dir, store)
    }

    fn catch_up(store: &KvStore) {
        store.db.set_options(&[("disable_auto_compactions", "false")]).unwrap();
        wait_until("compacted", || waiting(&store.db) < NO_RESTS_FROM);
    }

    /// Puts 100 kB. Returns whether the store took that to be prompt.
    fn put(store: &mut KvStore) -> bool {
        let puts = vec![Command::Put { key: b"k", value: &[0; 1000] }.encode(); 100];
        let entries: Entries =
            Segment::pack(store.applied().next(), Term(1), EntryKind::Command, &puts).unwrap().into();
        let is_prompt = store.is_prompt(Work::Apply(&entries));
        store.apply(&entries, &mut Replies::new(false)).unwrap();
        is_prompt
    }

    #[test]
    fn a_store_waits_until_compactions_have_caught_up_and_says_so_before() {
        let (_dir, mut store) = behind(54);
        let begin = Instant::now();
        assert_eq!([(); 5].map(|()| put(&mut store)), [false; 5]);
        assert!(begin.elapsed() >= Duration::from_millis(200), "400 kB at 2 MB a second");
        catch_up(&store);
        put(&mut store);
        assert!(put(&mut store), "without another flush");
    }

    #[test]
    fn small_files_are_seldom_added_to_a_large_backlog() {
        let (_dir, mut store) = behind(SELDOM_EARLY_FROM);
        let begin = Instant::now();
        flush(&mut store, 1);
        put(&mut store);
        store.persist().unwrap();
        assert!(store.flushing.is_none() || begin.elapsed() >= SELDOM);
        assert!(may_flush_early(u64::MAX, SELDOM));
        catch_up(&store);
        store.persist().unwrap();
        wait_until("durable", || store.durable() == Some(store.applied()));
    }
}
