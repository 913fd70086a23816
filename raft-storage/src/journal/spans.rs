//! What a replay has seen of a log's entries, so that it need not read them a second time for the log's outline.

use raft_core::{EntryKind, LogId, LogIndex, Segment};

/// Consecutive entries of one term, none of which is a membership: an outline needs to know no more about them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    first: LogIndex,
    last: LogId,
}

/// The spans of one log. Entries that lie in none have to be read again, so it is always safe to forget spans.
///
/// Invariants: spans are in order, and do not overlap. From the log's start on, the [index](super::index) has locations
/// with exactly the entries of a span, and no other location begins within it.
#[derive(Debug, Default)]
pub(super) struct Spans(Vec<Span>);

impl Spans {
    /// Notes verified entries that were appended to the log.
    pub(super) fn append(&mut self, entries: &Segment) {
        let (first, last) = (entries.first_index(), LogId::new(entries.last_term(), entries.last_index()));
        // Entries overlap only in a damaged journal. Reading them again shows that.
        if self.0.last().is_some_and(|span| span.last.index >= first) {
            self.forget();
        }
        if entries.first_term() != last.term || entries.of_kind(EntryKind::Membership).next().is_some() {
            return;
        }
        match self.0.last_mut() {
            Some(span) if span.last == LogId::new(last.term, first.prev()) => span.last = last,
            _ => self.0.push(Span { first, last }),
        }
    }

    /// Notes that the entries from `from` on were removed.
    pub(super) fn truncate(&mut self, from: LogIndex) {
        self.0.truncate(self.0.partition_point(|span| span.first < from));
        if let Some(span) = self.0.last_mut() {
            span.last.index = span.last.index.min(from.prev());
        }
    }

    pub(super) fn forget(&mut self) {
        self.0.clear();
    }

    /// The last entry of the span in which `index` lies, if there is one.
    pub(super) fn end_of(&self, index: LogIndex) -> Option<LogId> {
        let span = self.0.get(self.0.partition_point(|span| span.last.index < index))?;
        (span.first <= index).then_some(span.last)
    }
}

#[cfg(test)]
mod tests {
    use raft_core::Term;

    use super::*;

    fn entries(first: u64, count: usize, term: u64, kind: EntryKind) -> Segment {
        Segment::pack(LogIndex(first), Term(term), kind, &vec![b"x"; count]).expect("there are entries")
    }

    /// The spans after appends, each given as its first index, number of entries, and term.
    fn after(appends: &[(u64, usize, u64)]) -> Spans {
        let mut spans = Spans::default();
        for &(first, count, term) in appends {
            spans.append(&entries(first, count, term, EntryKind::Command));
        }
        spans
    }

    /// Where the span of each of the entries 1 to 8 ends; 0 if it lies in none.
    fn ends(spans: &Spans) -> [u64; 8] {
        std::array::from_fn(|at| spans.end_of(LogIndex(at as u64 + 1)).map_or(0, |last| last.index.0))
    }

    #[test]
    fn a_span_ends_at_a_gap_and_with_its_term() {
        let spans = after(&[(1, 2, 1), (3, 1, 1), (4, 2, 2), (7, 1, 2)]);
        assert_eq!(ends(&spans), [3, 3, 3, 5, 5, 0, 7, 0]);
        assert_eq!(spans.end_of(LogIndex(4)), Some(LogId::new(Term(2), LogIndex(5))));
    }

    #[test]
    fn memberships_and_pieces_of_several_terms_lie_in_no_span() {
        let mut spans = after(&[(1, 2, 1)]);
        spans.append(&entries(3, 1, 1, EntryKind::Membership));
        spans.append(&entries(4, 1, 1, EntryKind::NoOp));
        let mixed = [entries(5, 1, 1, EntryKind::Command).bytes(), entries(6, 1, 2, EntryKind::Command).bytes()];
        spans.append(&Segment::unpack(LogIndex(5), mixed.concat().into()).unwrap().unwrap());
        spans.append(&entries(7, 1, 2, EntryKind::Command));
        assert_eq!(ends(&spans), [2, 2, 0, 4, 0, 0, 7, 0]);
    }

    #[test]
    fn entries_that_were_removed_or_overlap_are_forgotten() {
        let mut spans = after(&[(1, 4, 1), (5, 4, 2)]);
        spans.truncate(LogIndex(9));
        assert_eq!(ends(&spans), [4, 4, 4, 4, 8, 8, 8, 8]);
        spans.truncate(LogIndex(5));
        assert_eq!(ends(&spans), [4, 4, 4, 4, 0, 0, 0, 0]);
        spans.truncate(LogIndex(3));
        assert_eq!(ends(&spans), [2, 2, 0, 0, 0, 0, 0, 0]);
        assert_eq!(ends(&after(&[(1, 4, 1), (4, 2, 1)])), [0, 0, 0, 5, 5, 0, 0, 0]);
    }
}
