//! The numbers with which a cluster continues after a restore or a recovery.
//!
//! Clients may know revisions, indices and terms that the cluster has lost. Nothing on the disk tells how high those
//! were, nor which backups were restored before. So the new numbers come from the clock, which counts faster than a
//! cluster uses them up. The invariant is that no cluster has given out a number above the clock's count. A raise keeps
//! it by going exactly to that count, whatever the old number was: any margin on top would put the next restore, which
//! may be of an older backup, below this one.

use std::time::{Duration, SystemTime};

use raft_core::{LogIndex, Term};

/// The start of 2025, after the Unix epoch.
const EPOCH: Duration = Duration::from_hours(20_089 * 24);
/// The clock's count at the [`EPOCH`].
///
/// Stored numbers of version 0.4.0 were counted from zero, and each of its raises could lead up to 3 · 10⁹ beyond that
/// count. This is above 300 such raises, so the invariant holds for those stores, too.
const HEAD_START: u64 = 1_000_000_000_000;
/// The step for a number that is not below the clock's count: the clock is wrong, or an explicit step has led beyond it.
const STEP: u64 = 1_000_000_000;
/// A watch that has seen everything waits for the next revision, and must be below the new one, too.
const LEAST_STEP: u64 = 2;
/// Revisions stay below 10¹⁴ for thirty years. Clients in Lua print only 14 digits.
const REVISIONS_PER_SECOND: u64 = 100_000;
/// Terms stay below 2⁴³ for centuries. The id of a session has room for no higher term.
const TERMS_PER_SECOND: u64 = 1_000;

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
            Raise::By(step) => old.0.saturating_add(step.max(LEAST_STEP)),
            Raise::AsOf(now) => above(old.0, count(now, REVISIONS_PER_SECOND)),
        })
    }

    /// The revision that takes the place of `old`.
    pub fn revision(self, old: i64) -> i64 {
        let raised = self.index(LogIndex(u64::try_from(old).unwrap_or(0)));
        i64::try_from(raised.0).unwrap_or(i64::MAX)
    }

    /// The lowest term for new entries, if the index is raised like this and the cluster was in the term `old`.
    ///
    /// The id of a session consists of an index and the upper bits of a term. So where new entries may get the indices of
    /// lost ones, the term must leap, even if that leads beyond the clock.
    pub(crate) fn least_term(self, old: Term) -> Term {
        match self {
            Raise::Keep | Raise::By(_) => old.after_recovery(),
            Raise::AsOf(_) => old,
        }
    }
}

/// The term in which a cluster continues that was in the term `old`. Terms are fences, so they are always raised.
pub(crate) fn term(old: Term, now: SystemTime) -> Term {
    Term(above(old.0, count(now, TERMS_PER_SECOND)))
}

/// The rule for revisions, indices and terms: the number that follows `old`, if the `clock` has this count.
fn above(old: u64, clock: u64) -> u64 {
    if clock >= old.saturating_add(LEAST_STEP) { clock } else { old.saturating_add(STEP) }
}

/// The count of a clock that ticks so many times `per_second`.
fn count(now: SystemTime, per_second: u64) -> u64 {
    let elapsed = now.duration_since(SystemTime::UNIX_EPOCH + EPOCH).unwrap_or_default();
    let ticks = elapsed.as_micros() * u128::from(per_second) / 1_000_000;
    u64::try_from(ticks).unwrap_or(u64::MAX).saturating_add(HEAD_START)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const YEAR: Duration = Duration::from_hours(365 * 24);

    fn at(since_2025: Duration) -> SystemTime {
        SystemTime::UNIX_EPOCH + EPOCH + since_2025
    }

    #[test]
    fn a_number_goes_to_the_clock_or_else_a_step_up() {
        let clock = 5 * STEP;
        for (old, expected) in [
            (0, clock),
            (clock - STEP + 1, clock),
            (clock - 2, clock),
            (clock - 1, clock - 1 + STEP),
            (clock, clock + STEP),
            (9 * STEP, 10 * STEP),
            (u64::MAX, u64::MAX),
        ] {
            assert_eq!(above(old, clock), expected, "{old}");
        }
    }

    #[test]
    fn a_revision_follows_the_clock_within_the_second_and_stays_below_15_digits() {
        let revision = |since_2025| Raise::AsOf(at(since_2025)).revision(26);
        assert_eq!(revision(YEAR), 4_153_600_000_000);
        assert_eq!(revision(YEAR + Duration::from_millis(10)), 4_153_600_001_000);
        assert!(revision(30 * YEAR) < 100_000_000_000_000);
    }

    #[test]
    fn a_term_shows_the_recovery_whatever_the_clock_says_and_fits_into_the_id_of_a_session() {
        for now in [SystemTime::UNIX_EPOCH, at(Duration::ZERO), at(YEAR), at(200 * YEAR)] {
            let raised = term(Term(3), now);
            assert!(raised.is_after_recovery() && raised < Term(1 << 43), "{now:?}: {raised}");
        }
    }

    #[test]
    fn the_term_leaps_unless_the_clock_raises_the_index() {
        let old = term(Term(3), at(YEAR));
        let leap = old.after_recovery();
        for (raise, expected) in [(Raise::Keep, leap), (Raise::By(100), leap), (Raise::AsOf(at(YEAR)), old)] {
            assert_eq!(raise.least_term(old), expected, "{raise:?}");
        }
    }

    #[test]
    fn a_given_step_is_exact_and_no_number_overflows() {
        assert_eq!([Raise::Keep, Raise::By(1), Raise::By(100)].map(|raise| raise.revision(26)), [26, 28, 126]);
        for raise in [Raise::By(100), Raise::AsOf(at(YEAR))] {
            assert_eq!((raise.revision(i64::MAX), raise.index(LogIndex(u64::MAX))), (i64::MAX, LogIndex(u64::MAX)));
        }
    }

    /// What a cluster, a backup or a copy of a directory has reached.
    #[derive(Clone, Copy, Debug)]
    struct Numbers {
        revision: i64,
        term: Term,
    }

    /// A cluster that version 0.4.0 has raised so many `times` just before `since_2025`, each time by its largest step.
    fn raised_by_0_4_0(times: u64, since_2025: Duration) -> Numbers {
        let number = |per_second| since_2025.as_secs() * per_second + times * 3 * STEP;
        Numbers { revision: number(REVISIONS_PER_SECOND).cast_signed(), term: Term(number(TERMS_PER_SECOND)) }
    }

    /// To the rule, a restore and a recovery are the same: each continues from some state that the cluster once had.
    #[test]
    fn no_sequence_of_backups_restores_and_recoveries_goes_back() {
        for seed in 0..2_000 {
            let mut dice = StdRng::seed_from_u64(seed);
            let mut now = 2 * YEAR;
            let mut saved = vec![Numbers { revision: 1, term: Term(1) }];
            if dice.random_bool(0.5) {
                saved.extend((0..=dice.random_range(0..300)).map(|times| raised_by_0_4_0(times, now)));
            }
            let mut live = *saved.last().unwrap();
            for step in 0..100 {
                // From 10 ms to 12 days, in which the cluster uses up to nine tenths of what the clock counts.
                let millis = 10u64.pow(dice.random_range(1..=9));
                now += Duration::from_millis(millis);
                let mut used = |per_second: u64| dice.random_range(0..=(millis - 2) * per_second * 9 / 10_000);
                live.revision += used(REVISIONS_PER_SECOND).cast_signed();
                live.term.0 += used(TERMS_PER_SECOND);
                let from = match dice.random_range(0..3) {
                    0 => {
                        saved.push(live);
                        continue;
                    }
                    1 => saved[dice.random_range(0..saved.len())],
                    _ => live,
                };
                let next =
                    Numbers { revision: Raise::AsOf(at(now)).revision(from.revision), term: term(from.term, at(now)) };
                let has_risen = next.revision > live.revision + 1 && next.term > live.term;
                assert!(has_risen, "seed {seed}, step {step}: {next:?} from {from:?}, after {live:?}");
                live = next;
            }
        }
    }
}
