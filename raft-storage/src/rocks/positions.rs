//! Where the records of a log are, and how many bytes of entries it has, also after a part of it was removed.

use std::collections::VecDeque;

use raft_core::LogIndex;

use super::record::Generation;
use super::waste::Ledger;

/// Distance between two known positions within a generation, in bytes.
const STEP: u64 = 1 << 20;

/// A record of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordPosition {
    pub(super) generation: Generation,
    pub(super) first: LogIndex,
    /// Bytes of entries in the records before it, from an arbitrary origin.
    pub(super) position: u64,
}

/// The first record of a log in each generation, and another one after every [`STEP`] bytes.
///
/// With them, a record is found, and the size of what a purge or a truncation frees is known, without reading much.
///
/// Invariants: `known` ascends, in indices and in positions, and never descends in generations; when there are records,
/// the first is known. Each method that adds or removes records enters their bytes into the [`Ledger`].
#[derive(Debug, Default)]
pub(super) struct Positions {
    /// Position at which the log begins. In the first record, entries up to the log's start lie before it.
    begin: u64,
    /// Position at which the log ends.
    end: u64,
    known: VecDeque<RecordPosition>,
}

impl Positions {
    /// Generation of the last record; `None` if there are no records.
    pub(super) fn newest(&self) -> Option<Generation> {
        self.known.back().map(|mark| mark.generation)
    }

    /// Size of the log's entries, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.end.saturating_sub(self.begin)
    }

    /// The known records that begin at `first` or later.
    pub(super) fn from(&self, first: LogIndex) -> impl Iterator<Item = &RecordPosition> {
        self.known.range(self.known.partition_point(|mark| mark.first < first)..)
    }

    /// The last known record that begins at `index` or before. The one that holds `index` is of the same generation.
    pub(super) fn at_or_before(&self, index: LogIndex) -> Option<RecordPosition> {
        self.known.partition_point(|mark| mark.first <= index).checked_sub(1).map(|at| self.known[at])
    }

    /// Appends a record that begins at index `first` and holds `bytes` bytes of entries.
    pub(super) fn push(&mut self, generation: Generation, first: LogIndex, bytes: u64, ledger: &mut Ledger) {
        if self.known.back().is_none_or(|mark| mark.generation != generation || self.end - mark.position >= STEP) {
            self.known.push_back(RecordPosition { generation, first, position: self.end });
        }
        self.end += bytes;
        ledger.store(generation, bytes);
    }

    /// Excludes the first `bytes` of the first record, which lie before the log's start.
    pub(super) fn skip(&mut self, bytes: u64) {
        self.begin += bytes;
    }

    /// Removes the records from `record` on.
    pub(super) fn truncate(&mut self, record: RecordPosition, ledger: &mut Ledger) {
        while let Some(mark) = self.known.pop_back_if(|mark| mark.first >= record.first) {
            ledger.release(mark.generation, self.end - mark.position);
            self.end = mark.position;
        }
        ledger.release(record.generation, self.end - record.position);
        self.end = record.position;
    }

    /// Removes the records before `record`. The log begins `before` bytes behind the beginning of that one.
    pub(super) fn begin(&mut self, record: RecordPosition, before: u64, ledger: &mut Ledger) {
        while let Some(mark) = self.known.pop_front_if(|mark| mark.first <= record.first) {
            let end = self.known.front().map_or(record.position, |next| next.position.min(record.position));
            ledger.release(mark.generation, end - mark.position);
        }
        self.known.push_front(record);
        // There may be many groups, and this log may never be as long again.
        self.known.shrink_to(4 * self.known.len());
        self.begin = record.position + before;
    }

    /// Removes everything.
    pub(super) fn clear(&mut self, ledger: &mut Ledger) {
        if let Some(&first) = self.known.front() {
            self.truncate(first, ledger);
        }
        *self = Positions::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(index: u64) -> u64 {
        1000 + index * 7
    }

    fn sum(from: u64, to: u64) -> u64 {
        (from..=to).map(size).sum()
    }

    /// Each record has one entry, and each generation 700 records.
    fn mark(index: u64) -> RecordPosition {
        RecordPosition { generation: Generation(index / 700), first: LogIndex(index), position: sum(1, index - 1) }
    }

    fn assert_needed(ledger: &Ledger, first: u64, last: u64) {
        for number in 0..9 {
            let expected = sum(first.max(number * 700), last.min(number * 700 + 699));
            assert_eq!(ledger.sum(Generation(number)..=Generation(number)).needed(), expected, "{number}");
        }
    }

    #[test]
    fn sizes_are_known_to_the_byte_from_a_few_positions() {
        let (mut positions, ledger) = (Positions::default(), &mut Ledger::default());
        (1..=5000).for_each(|index| positions.push(Generation(index / 700), LogIndex(index), size(index), ledger));
        assert_eq!(positions.bytes(), sum(1, 5000));
        assert!((10..100).contains(&positions.known.len()), "{}", positions.known.len());
        for first in [1, 2, 699, 700, 701, 2999] {
            let known = positions.at_or_before(LogIndex(first)).unwrap();
            assert_eq!((known, known.generation), (mark(known.first.0), mark(first).generation));
            assert!(sum(known.first.0, first - 1) < STEP);
            // Ten bytes of the record are not part of the log, but the whole record is needed.
            positions.begin(mark(first), 10, ledger);
            assert_eq!(positions.bytes(), sum(first, 5000) - 10);
            assert_eq!(positions.at_or_before(LogIndex(first)), Some(mark(first)));
            assert_needed(ledger, first, 5000);
        }
        for from in [5000, 4900, 3501] {
            positions.truncate(mark(from), ledger);
            assert_eq!(positions.bytes(), sum(2999, from - 1) - 10);
            assert_eq!(positions.newest(), Some(mark(from - 1).generation));
            assert_needed(ledger, 2999, from - 1);
        }
        positions.clear(ledger);
        assert_needed(ledger, 1, 0);
        positions.push(Generation(9), LogIndex(9000), 50, ledger);
        positions.skip(20);
        assert_eq!((positions.bytes(), positions.at_or_before(LogIndex(8999))), (30, None));
    }
}
