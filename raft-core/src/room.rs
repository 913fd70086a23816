//! Estimates when there will be room for a refused command: the `retry_after` of
//! [`ProposeError::Busy`](crate::ProposeError::Busy).
//!
//! The estimate is the bytes over the limit, divided by the rate at which the leader has committed or applied bytes
//! lately, whichever the limit is about. The log counts the bytes of each batch. The leader samples these counts with
//! its heartbeats, and computes the rate only when it refuses a command: accepted commands pay for none of it.
//!
//! A rate is only meaningful if there was always something to do. So a sample counts only if a good part of the limit
//! was in use at the time ([`GOOD_PART`]). Without such a sample the hint is the time to the next one, a heartbeat
//! interval.

use std::time::Duration;

use crate::raft::Raft;
use crate::role::{Leader, RoleState};
use crate::types::{Instant, LogIndex};

/// Shortest hint: in less time, hardly any disk gets anything done.
const SHORTEST: Duration = Duration::from_millis(1);
/// Longest hint: a client that waited longer would miss that things have changed.
const LONGEST: Duration = Duration::from_secs(1);

/// Divisor of a limit: a sample counts if more than that part of the limit was in use.
const GOOD_PART: usize = 4;

/// A count of bytes that wait to be committed, or to be applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Level {
    /// Bytes that wait.
    pub(crate) waiting: usize,
    /// Total bytes that have waited before. Only differences between two totals mean anything.
    pub(crate) done: u64,
}

/// A sample of both counts.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
struct Note {
    at: Instant,
    uncommitted: Level,
    unapplied: Level,
}

/// A leader's last two samples, about a heartbeat interval apart, or more.
///
/// One of them is always old enough to derive a rate from, and never much older than two heartbeats.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Pace {
    older: Option<Note>,
    newer: Option<Note>,
    /// The commit index as of the last heartbeat, and the last heartbeat at which it had grown or no entry waited.
    committed: (LogIndex, Instant),
}

/// The bytes over a limit, and the recent progress in working them off.
#[derive(Clone, Copy, Debug)]
struct Excess {
    /// Bytes over the limit.
    bytes: usize,
    /// Bytes committed (or applied) since the oldest sample that counts, and the age of that sample; `None` without one.
    went: Option<(u64, Duration)>,
}

impl Pace {
    /// At least with each heartbeat: notes the `commit` index and the `last` one of the log. Returns for how long entries
    /// have waited without any commit.
    pub(crate) fn stands_still_for(&mut self, now: Instant, commit: LogIndex, last: LogIndex) -> Duration {
        if commit == last || commit > self.committed.0 {
            self.committed = (commit, now);
        }
        now.since(self.committed.1)
    }

    fn excess(&self, now: Instant, bytes: usize, limit: usize, done: u64, level: impl Fn(&Note) -> Level) -> Excess {
        let mut notes = [self.older.as_ref(), self.newer.as_ref()].into_iter().flatten();
        let note = notes.find(|note| level(note).waiting > limit / GOOD_PART);
        Excess { bytes, went: note.map(|note| (done.saturating_sub(level(note).done), now.since(note.at))) }
    }
}

impl Excess {
    /// Estimates how long it takes to work off the excess.
    fn lasts(self, heartbeat_interval: Duration, election_timeout: Duration) -> Duration {
        match self {
            Excess { bytes: 0, .. } => Duration::ZERO,
            Excess { went: None, .. } => heartbeat_interval,
            // A healthy majority that is far away need not have answered in this time.
            Excess { went: Some((0, time)), .. } if time < heartbeat_interval => heartbeat_interval,
            // No progress. Within an election timeout there is some again, or another server leads.
            Excess { went: Some((0, _)), .. } => election_timeout,
            Excess { bytes, went: Some((went, time)) } => {
                let nanos = time.as_nanos().saturating_mul(bytes as u128) / u128::from(went);
                Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
            }
        }
    }
}

/// A hint to retry after about this time: in whole milliseconds, rounded up, and within bounds.
pub(crate) fn hint(wait: Duration) -> Duration {
    let millis = wait.clamp(SHORTEST, LONGEST).as_nanos().div_ceil(1_000_000);
    Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))
}

impl Raft {
    /// Called with each heartbeat: takes a sample, if the last one is about a heartbeat interval old, or older.
    pub(crate) fn note_pace(&mut self) {
        let (now, interval) = (self.now, self.config.heartbeat_gap());
        let RoleState::Leader(leader) = &mut self.role else { return };
        let pace = &mut leader.pace;
        if pace.newer.as_ref().is_none_or(|newer| now.since(newer.at) >= interval) {
            let (uncommitted, unapplied) = self.log.levels();
            pace.older = pace.newer.replace(Note { at: now, uncommitted, unapplied });
        }
    }

    /// Recent commit rate, in bytes a second; 0 if it is unknown.
    pub(crate) fn commit_rate(&self, leader: &Leader) -> u64 {
        let Some(note) = leader.pace.older.as_ref().or(leader.pace.newer.as_ref()) else { return 0 };
        let (uncommitted, _) = self.log.levels();
        let micros = self.now.since(note.at).as_micros().max(1);
        let rate = u128::from(uncommitted.done.saturating_sub(note.uncommitted.done)) * 1_000_000 / micros;
        u64::try_from(rate).unwrap_or(u64::MAX)
    }

    /// Estimates when a batch of `bytes`, which is refused now, will be accepted.
    ///
    /// `uncommitted` tells whether it exceeds the limit on uncommitted bytes. The limit on unapplied bytes may be
    /// exceeded as well, or instead.
    #[cold]
    pub(crate) fn room_after(&self, bytes: usize, uncommitted: bool) -> Duration {
        let (interval, timeout) = (self.config.heartbeat_interval, self.config.election_timeout);
        let RoleState::Leader(leader) = &self.role else { return hint(interval) };
        let (now, pace) = (self.now, &leader.pace);
        let (to_commit, to_apply) = self.log.levels();
        let limit = self.config.max_uncommitted_bytes;
        let over = to_commit.waiting.saturating_add(bytes).saturating_sub(limit);
        // A batch of any size is accepted when nothing else is uncommitted.
        let over = if uncommitted { over.min(to_commit.waiting) } else { 0 };
        let commit = pace.excess(now, over, limit, to_commit.done, |note| note.uncommitted);
        let limit = self.config.max_unapplied_bytes;
        let over = to_apply.waiting.saturating_sub(limit);
        let apply = pace.excess(now, over, limit, to_apply.done, |note| note.unapplied);
        hint(commit.lasts(interval, timeout).max(apply.lasts(interval, timeout)))
    }

    /// Retry hint for a command that is refused during a leadership transfer, which ends at `until` at the latest.
    ///
    /// At most a heartbeat interval: nearly always the next leader is there after some milliseconds, and a message that
    /// was lost is repeated with the next heartbeat.
    pub(crate) fn handed_over_after(&self, now: Instant, until: Instant) -> Duration {
        hint(until.since(now).min(self.config.heartbeat_interval))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn at(ms: u64, waiting: usize, done: u64) -> Note {
        let level = Level { waiting, done };
        Note { at: Instant::from_millis(ms), uncommitted: level, unapplied: Level::default() }
    }

    /// The hint in milliseconds, at 1000 ms with 1000 bytes done, when the limit is 400 bytes and 50 are over it. The
    /// heartbeat interval is 100 ms, the election timeout 400 ms.
    fn said(older: Option<Note>, newer: Option<Note>) -> u128 {
        let pace = Pace { older, newer, ..Pace::default() };
        let excess = pace.excess(Instant::from_millis(1000), 50, 400, 1000, |note| note.uncommitted);
        hint(excess.lasts(100 * MS, 400 * MS)).as_millis()
    }

    #[test]
    fn the_hint_follows_the_rate() {
        assert_eq!(said(Some(at(800, 300, 500)), Some(at(900, 300, 600))), 20, "500 bytes in 200 ms");
        assert_eq!(said(Some(at(800, 300, 900)), Some(at(900, 300, 950))), 100, "100 bytes in 200 ms");
        assert_eq!(said(Some(at(800, 300, 999)), Some(at(900, 300, 999))), 1000, "a byte in 200 ms: not for ever");
        assert_eq!(said(Some(at(999, 300, 0)), None), 1, "a byte in a microsecond: not at once");
        assert_eq!(said(Some(at(800, 300, 300)), None), 15, "14.3 ms, rounded up");
    }

    #[test]
    fn only_what_was_done_under_load_counts() {
        assert_eq!(said(None, None), 100, "nothing is known");
        assert_eq!(said(Some(at(800, 100, 990)), Some(at(900, 100, 995))), 100, "there was little to do");
        assert_eq!(said(Some(at(800, 100, 990)), Some(at(900, 101, 900))), 50, "there was little to do at first");
    }

    #[test]
    fn what_stands_still_is_asked_again_when_it_must_have_changed() {
        assert_eq!(said(None, Some(at(901, 300, 1000))), 100, "it may only seem so");
        assert_eq!(said(None, Some(at(900, 300, 1000))), 400);
    }

    #[test]
    fn extremes_do_no_harm() {
        let rate = Excess { bytes: usize::MAX, went: Some((1, Duration::MAX)) };
        assert_eq!(hint(rate.lasts(MS, MS)), LONGEST);
        let nothing = Excess { bytes: 0, went: Some((0, Duration::MAX)) };
        assert_eq!(hint(nothing.lasts(MS, MS)), SHORTEST);
    }
}
