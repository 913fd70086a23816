//! Counts the obsolete bytes of each generation, and decides which files are deleted or rewritten. No I/O.

use std::collections::BTreeMap;
use std::ops::{Add, RangeInclusive};

use super::record::Generation;

/// Consecutive generations.
pub(super) type GenerationRange = RangeInclusive<Generation>;

/// Obsolete records may take as much room as the needed ones, and as this many write buffers.
const SPARE_BUFFERS: u64 = 4;
/// A file of which less than this part of a write buffer is needed is merged with a neighbour that is rewritten. Otherwise
/// a group that is seldom written to would leave a tiny file in each generation.
const SMALL_PART: u64 = 16;

/// Bytes of entries in whole records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    stored: u64,
    obsolete: u64,
}

impl Usage {
    pub(super) fn needed(self) -> u64 {
        self.stored - self.obsolete
    }
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        Usage { stored: self.stored + other.stored, obsolete: self.obsolete + other.obsolete }
    }
}

/// What is to be done with the files of some generations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Job {
    /// No record in them is needed.
    Delete(GenerationRange),
    /// The needed records are copied to a new file, under the same keys.
    Rewrite(GenerationRange),
}

/// The usage of each generation; or, at the writer, what is still to be [added](Self::absorb) to that.
///
/// Invariant of the sum: the needed bytes of a generation are exactly those of its records that belong to a log. Files are
/// deleted on the strength of that. The obsolete bytes may be too many, since RocksDB also compacts by itself.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    generations: BTreeMap<Generation, Usage>,
    released: u64,
}

impl Ledger {
    pub(super) fn store(&mut self, generation: Generation, bytes: u64) {
        self.generations.entry(generation).or_default().stored += bytes;
    }

    /// Notes that records have become obsolete.
    pub(super) fn release(&mut self, generation: Generation, bytes: u64) {
        self.generations.entry(generation).or_default().obsolete += bytes;
        self.released += bytes;
    }

    /// All bytes that were passed to [`release`](Self::release).
    pub(super) fn released(&self) -> u64 {
        self.released
    }

    pub(super) fn absorb(&mut self, changes: Ledger) {
        for (generation, change) in changes.generations {
            let usage = self.generations.entry(generation).or_default();
            *usage = *usage + change;
        }
    }

    pub(super) fn sum(&self, span: GenerationRange) -> Usage {
        self.generations.range(span).fold(Usage::default(), |sum, (_, usage)| sum + *usage)
    }

    /// Notes that these generations have no obsolete records any more.
    pub(super) fn cleaned(&mut self, span: GenerationRange) {
        let is_gone = |_: &Generation, usage: &mut Usage| {
            *usage = Usage { stored: usage.needed(), obsolete: 0 };
            usage.stored == 0
        };
        self.generations.extract_if(span, is_gone).for_each(drop);
    }

    /// Forgets generations that are in none of these files any more. A compaction drops what is obsolete when it begins,
    /// which may be before the ledger has heard of that.
    pub(super) fn forget_gaps(&mut self, files: Vec<GenerationRange>) {
        let mut next = Generation::default();
        for span in join(files) {
            self.generations.extract_if(next..*span.start(), |_, usage| usage.needed() == 0).for_each(drop);
            next = span.end().next();
        }
    }

    /// What is to be done now: all deletions, and one rewrite at most. `files` has the generations of each sorted file.
    /// The ledger must be complete for the generations before `current`; later ones are left alone.
    ///
    /// A file is rewritten only while more is obsolete than needed, and then the one with the least needed part: less
    /// than half. So, small neighbours aside, fewer bytes are ever copied than were appended.
    pub(super) fn plan(&self, files: Vec<GenerationRange>, current: Generation, buffer_bytes: u64) -> Vec<Job> {
        let closed = join(files).into_iter().filter(|span| *span.end() < current);
        let (unused, used): (Vec<_>, Vec<_>) =
            closed.map(|span| (span.clone(), self.sum(span))).partition(|(_, usage)| usage.needed() == 0);
        let deletions = unused.into_iter().map(|(span, _)| Job::Delete(span));
        deletions.chain(worth_rewriting(&used, buffer_bytes).map(Job::Rewrite)).collect()
    }
}

/// Sorts spans, and joins those that share a generation.
fn join(mut spans: Vec<GenerationRange>) -> Vec<GenerationRange> {
    spans.sort_by_key(|span| *span.start());
    spans.dedup_by(|next, joined| {
        let overlaps = next.start() <= joined.end();
        if overlaps {
            *joined = *joined.start()..=*joined.end().max(next.end());
        }
        overlaps
    });
    spans
}

fn worth_rewriting(files: &[(GenerationRange, Usage)], buffer_bytes: u64) -> Option<GenerationRange> {
    let all = files.iter().fold(Usage::default(), |sum, (_, usage)| sum + *usage);
    if all.obsolete.saturating_sub(all.needed()) <= buffer_bytes.saturating_mul(SPARE_BUFFERS) {
        return None;
    }
    let share = |at: &usize| files[*at].1.needed() as f64 / files[*at].1.stored as f64;
    let best = (0..files.len()).min_by(|a, b| share(a).total_cmp(&share(b)))?;
    let if_small = |at: Option<usize>| {
        let neighbour = at.and_then(|at| files.get(at));
        &neighbour.filter(|(_, usage)| usage.needed() < buffer_bytes / SMALL_PART).unwrap_or(&files[best]).0
    };
    Some(*if_small(best.checked_sub(1)).start()..=*if_small(Some(best + 1)).end())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUFFER: u64 = 1600;

    fn span(first: u64, last: u64) -> GenerationRange {
        Generation(first)..=Generation(last)
    }

    /// Generations from 0 on, each a full buffer of which so many bytes are needed.
    fn ledger(needed: &[u64]) -> Ledger {
        let mut ledger = Ledger::default();
        for (generation, needed) in (0..).map(Generation).zip(needed) {
            ledger.store(generation, BUFFER);
            ledger.release(generation, BUFFER - needed);
        }
        ledger
    }

    /// With a file for each generation.
    fn plan(needed: &[u64]) -> Vec<Job> {
        ledger(needed).plan((0..needed.len() as u64).map(|n| span(n, n)).collect(), Generation(99), BUFFER)
    }

    #[test]
    fn a_file_is_deleted_when_not_a_byte_of_it_is_needed() {
        assert_eq!(plan(&[1, 0, 1600, 0]), [Job::Delete(span(1, 1)), Job::Delete(span(3, 3))]);
    }

    #[test]
    fn files_that_share_a_generation_are_judged_together() {
        let files = vec![span(4, 5), span(1, 1), span(0, 2), span(3, 4)];
        assert_eq!(ledger(&[0, 0, 0, 0, 0, 1]).plan(files, Generation(6), BUFFER), [Job::Delete(span(0, 2))]);
    }

    /// The writer may have filled and flushed them since it last reported.
    #[test]
    fn generations_that_were_not_over_are_left_alone() {
        let files = vec![span(0, 0), span(1, 2), span(3, 3)];
        assert_eq!(ledger(&[0, 0, 0]).plan(files, Generation(2), BUFFER), [Job::Delete(span(0, 0))]);
    }

    #[test]
    fn the_emptiest_file_is_rewritten_when_most_is_obsolete() {
        assert_eq!(plan(&[800; 50]), []);
        assert_eq!(plan(&[1; 4]), []);
        assert_eq!(plan(&[200, 200, 100, 200, 200, 200]), [Job::Rewrite(span(2, 2))]);
        assert_eq!(plan(&[99, 99, 50, 100, 200, 200]), [Job::Rewrite(span(1, 2))]);
        assert_eq!(plan(&[50, 99, 99, 100, 200, 200]), [Job::Rewrite(span(0, 1))]);
    }

    #[test]
    fn generations_between_the_files_are_forgotten_but_not_those_that_wait_for_their_flush() {
        let mut ledger = ledger(&[0; 6]);
        ledger.forget_gaps(vec![span(4, 4), span(1, 1), span(2, 2)]);
        assert!(ledger.generations.into_keys().eq([1, 2, 4, 5].map(Generation)));
    }

    #[test]
    fn cleaning_leaves_what_is_needed() {
        let mut ledger = ledger(&[7, 0, 9]);
        ledger.cleaned(span(0, 1));
        assert_eq!(ledger.sum(span(0, 1)), Usage { stored: 7, obsolete: 0 });
        assert_eq!((ledger.generations.len(), ledger.sum(span(2, 2)).obsolete), (2, BUFFER - 9));
    }
}
