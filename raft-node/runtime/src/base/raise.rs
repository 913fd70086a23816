//! The numbers with which a cluster goes on after a restore or a recovery.
//!
//! Clients may know revisions, indices and terms that the cluster has lost. Nothing on the disk tells how high those
//! were, nor whether the same backup was restored before. So the new numbers come from the clock: they grow faster with
//! time than a cluster uses them up.

use std::time::{Duration, SystemTime};

use raft_core::{LogIndex, Term};

/// The start of 2025, after the Unix epoch.
const EPOCH: Duration = Duration::from_hours(20_089 * 24);
/// The least step. It covers the lost numbers if the clock is behind.
const STEP: i128 = 1_000_000_000;
/// Revisions stay below 10¹⁴ for thirty years. Clients in Lua print only 14 digits.
const REVISIONS_PER_SECOND: i128 = 100_000;
/// Terms stay below 2⁴³ for centuries. The id of a session has room for no higher term.
const TERMS_PER_SECOND: i128 = 1_000;

/// How a restore or a recovery raises the revision and the log's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Raise {
    /// The numbers stay.
    Keep,
    /// By so many, and by two at least: a watch that has seen everything must be below the new revision, too.
    By(u64),
    /// Above all numbers that a cluster has given out until this time.
    AsOf(SystemTime),
}

impl Raise {
    /// The default.
    pub fn as_of_now() -> Self {
        Raise::AsOf(SystemTime::now())
    }

    /// The index that takes the place of `old`.
    pub fn index(self, old: LogIndex) -> LogIndex {
        LogIndex(match self {
            Raise::Keep => old.0,
            Raise::By(step) => old.0.saturating_add(step.max(2)),
            Raise::AsOf(now) => above(old.0, now, REVISIONS_PER_SECOND),
        })
    }

    /// The revision that takes the place of `old`.
    pub fn revision(self, old: i64) -> i64 {
        let raised = self.index(LogIndex(u64::try_from(old).unwrap_or(0)));
        i64::try_from(raised.0).unwrap_or(i64::MAX)
    }
}

/// The term in which a cluster goes on that was in the term `old`. Terms are fences, so they are always raised.
pub(crate) fn term(old: Term, now: SystemTime) -> Term {
    Term(above(old.0, now, TERMS_PER_SECOND)).max(old.after_recovery())
}

/// A number that is a [`STEP`] above `old`, and at least `per_second` for each second since the [`EPOCH`].
fn above(old: u64, now: SystemTime, per_second: i128) -> u64 {
    let micros = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_micros().cast_signed();
    let by_clock = (micros - EPOCH.as_micros().cast_signed()) * per_second / 1_000_000;
    let old = i128::from(old);
    // If `old` was itself raised a short while ago, the step leads beyond the clock, and a fixed step would give two
    // restores of one backup the same number. So the step grows with the time, at a tenth of the clock's rate. It does
    // from when the clock is ten steps behind `old` until the clock takes over. Farther behind, that growth repeats.
    let growth = (by_clock - old + 10 * STEP).rem_euclid(20 * STEP) / 10;
    u64::try_from(by_clock.max(old + STEP + growth)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR: Duration = Duration::from_hours(365 * 24);
    const MINUTE: Duration = Duration::from_mins(1);

    fn at(since_2025: Duration) -> SystemTime {
        SystemTime::UNIX_EPOCH + EPOCH + since_2025
    }

    fn revision(old: i64, since_2025: Duration) -> i64 {
        Raise::AsOf(at(since_2025)).revision(old)
    }

    #[test]
    fn a_revision_follows_the_clock_within_the_second_and_stays_below_15_digits() {
        assert_eq!(revision(26, YEAR), 3_153_600_000_000);
        assert_eq!(revision(26, YEAR + Duration::from_millis(10)), 3_153_600_001_000);
        assert!(revision(26, 30 * YEAR) < 100_000_000_000_000);
    }

    #[test]
    fn a_clock_that_is_behind_still_gives_a_step_and_tells_two_restores_apart() {
        for (old, now) in [(26, SystemTime::UNIX_EPOCH), (26, at(Duration::ZERO)), (1 << 50, at(YEAR))] {
            let first = Raise::AsOf(now).revision(old);
            assert!((1_000_000_000..3_000_000_000).contains(&(first - old)), "{old}: {first}");
            assert_eq!(Raise::AsOf(now + MINUTE).revision(old), first + 600_000);
        }
    }

    /// Each backup is made of the cluster that was restored last, a minute after that restore.
    #[test]
    fn a_later_restore_of_one_backup_begins_higher_also_if_the_backup_is_of_a_restored_cluster() {
        let (mut old, mut old_term) = (26, Term(3));
        for generation in 0..7 {
            let made = YEAR + generation * MINUTE;
            for minutes in 0..3 * 24 * 60 {
                let now = made + minutes * MINUTE;
                assert!(revision(old, now + MINUTE) >= revision(old, now) + 600_000, "{generation}, {minutes}");
                assert!(term(old_term, at(now + MINUTE)).0 >= term(old_term, at(now)).0 + 6_000);
            }
            (old, old_term) = (revision(old, made) + 100, term(old_term, at(made)));
        }
    }

    #[test]
    fn a_term_counts_one_more_recovery_and_fits_into_the_id_of_a_session() {
        for old in [Term(3), term(Term(3), at(YEAR)), Term(1 << 42)] {
            assert!(term(old, at(YEAR)).recoveries() > old.recoveries());
        }
        assert!(term(Term(3), at(200 * YEAR)) < Term(1 << 43));
    }

    #[test]
    fn a_given_step_is_exact_and_no_number_overflows() {
        assert_eq!([Raise::Keep, Raise::By(1), Raise::By(100)].map(|raise| raise.revision(26)), [26, 28, 126]);
        for raise in [Raise::By(100), Raise::AsOf(at(YEAR))] {
            assert_eq!((raise.revision(i64::MAX), raise.index(LogIndex(u64::MAX))), (i64::MAX, LogIndex(u64::MAX)));
        }
    }
}
