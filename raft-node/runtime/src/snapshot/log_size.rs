//! How many bytes of applied entries a group's log has.

use std::collections::VecDeque;

use raft_core::LogIndex;

/// The distance between two marks is this part of the log, and so is the error after a compaction.
const STEPS: u64 = 16;
/// Least distance between two marks, in bytes.
const LEAST_STEP: u64 = 1 << 10;

/// The bytes of the applied entries in a log: those that a compaction can remove.
///
/// It keeps a running total, and *marks*: the total at some indices. A compaction subtracts the total at the last mark
/// that it passes, so the size is never too small.
///
/// Invariant: the marks lie after `start`, and their indices and totals ascend.
#[derive(Debug)]
pub(crate) struct LogSize {
    /// The log begins after this entry.
    start: LogIndex,
    /// The total at the last mark that is no longer in the log.
    removed: u64,
    marks: VecDeque<(LogIndex, u64)>,
    /// The total from which on the next mark is set.
    next_mark_at: u64,
    applied: LogIndex,
    total: u64,
}

impl LogSize {
    /// For a log with the entries after `start`, up to `last`, which have `bytes` in all.
    ///
    /// Those after `applied` are counted when they are applied. To leave them out, all entries are taken to be equally
    /// large.
    pub(crate) fn new(start: LogIndex, applied: LogIndex, last: LogIndex, bytes: u64) -> Self {
        let entries_up_to = |index: LogIndex| u128::from(index.0.saturating_sub(start.0));
        let share = (u128::from(bytes) * entries_up_to(applied.min(last))).checked_div(entries_up_to(last));
        let mut size = LogSize { start, removed: 0, marks: VecDeque::new(), next_mark_at: 0, applied, total: 0 };
        if let Some(share @ 1..) = share {
            size.applied(applied, u64::try_from(share).unwrap_or(bytes));
        }
        size
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.total - self.removed
    }

    pub(crate) fn start(&self) -> LogIndex {
        self.start
    }

    /// Counts entries up to `last`, with `bytes` in all.
    pub(crate) fn applied(&mut self, last: LogIndex, bytes: u64) {
        self.applied = last;
        self.total += bytes;
        if self.total >= self.next_mark_at {
            self.marks.push_back((last, self.total));
            self.next_mark_at = self.total + (self.bytes() / STEPS).max(LEAST_STEP);
        }
    }

    /// Notes that the log begins after `start`.
    pub(crate) fn begins_after(&mut self, start: LogIndex) {
        if start <= self.start {
            return;
        }
        self.start = start;
        while let Some((_, total)) = self.marks.pop_front_if(|(index, _)| *index <= start) {
            self.removed = total;
        }
        if start >= self.applied {
            self.removed = self.total;
        }
        // The distance was chosen for a longer log.
        self.next_mark_at = self.total;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_the_start_only_the_applied_part_counts() {
        for (applied, last, counted) in [(10, 10, 0), (10, 20, 0), (13, 20, 300), (20, 20, 1000), (25, 20, 1000)] {
            let size = LogSize::new(LogIndex(10), LogIndex(applied), LogIndex(last), 1000);
            assert_eq!(size.bytes(), counted, "{applied} of {last}");
        }
    }

    #[test]
    fn after_a_compaction_the_size_is_a_little_too_large_at_worst() {
        const ENTRY: u64 = 1000;
        const LAST: u64 = 100_000;
        let mut size = LogSize::new(LogIndex::ZERO, LogIndex::ZERO, LogIndex::ZERO, 0);
        (1..=LAST).for_each(|index| size.applied(LogIndex(index), ENTRY));
        assert_eq!(size.bytes(), LAST * ENTRY);
        assert!(size.marks.len() < 200, "{}", size.marks.len());
        for start in [7, 5000, 77_777, LAST - 1] {
            size.begins_after(LogIndex(start));
            let error = size.bytes().checked_sub((LAST - start) * ENTRY).expect("never too small");
            assert!(error <= start * ENTRY / STEPS + LEAST_STEP, "{error} after {start}");
        }
        size.begins_after(LogIndex(LAST));
        assert_eq!(size.bytes(), 0);
    }
}
