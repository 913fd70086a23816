//! Which of a group's stored records belong to its log.
//!
//! No write deletes or overwrites a record: that would put an old key into the newest file, which would then overlap all
//! files since. A write only narrows the bounds, and what lies outside of them is [removed later](super::purge).

use raft_core::LogIndex;

use super::record::{Generation, Key};

/// Beyond every index.
const NO_END: LogIndex = LogIndex(u64::MAX);

/// A truncation: records of generations `before` this one are obsolete if they begin at `from` or later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cut {
    pub(crate) before: Generation,
    pub(crate) from: LogIndex,
}

impl Cut {
    /// Whether this may come after `earlier` in a list of cuts.
    pub(crate) fn follows(self, earlier: Cut) -> bool {
        earlier.before <= self.before && earlier.from < self.from
    }
}

/// Invariants: each cut [follows](Cut::follows) the one before it. A key that is out of bounds stays so for ever, and no
/// record is written under such a key. So whoever goes by an old copy keeps too much, but never too little.
///
/// The exception is a group that [returns](super::vacated), whose new generations are within bounds again. That does no
/// harm: a compaction takes its copy after it has chosen its files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    /// The index under which the first record of the log is stored, or will be.
    pub(super) first: LogIndex,
    pub(super) cuts: Vec<Cut>,
}

impl Default for Bounds {
    fn default() -> Self {
        Bounds { first: LogIndex(1), cuts: Vec::new() }
    }
}

impl Bounds {
    /// Those of a deleted group.
    pub(super) const NOTHING: Bounds = Bounds { first: NO_END, cuts: Vec::new() };

    pub(super) fn contain(&self, key: Key) -> bool {
        (self.first..self.end(key.generation)).contains(&key.first)
    }

    /// The index from which on the records of a generation are obsolete.
    pub(super) fn end(&self, generation: Generation) -> LogIndex {
        let later = self.cuts.partition_point(|cut| cut.before <= generation);
        self.cuts.get(later).map_or(NO_END, |cut| cut.from)
    }

    /// Adds the newest cut, and forgets those that exclude nothing else any more.
    pub(super) fn cut(&mut self, cut: Cut) {
        while self.cuts.pop_if(|earlier| earlier.from >= cut.from).is_some() {}
        debug_assert!(self.cuts.last().is_none_or(|earlier| cut.follows(*earlier)));
        self.cuts.push(cut);
        // Each of these excludes all that is older, so the newest of them is enough.
        let passed = self.cuts.partition_point(|cut| cut.from <= self.first);
        self.cuts.drain(..passed.saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use raft_core::GroupId;

    use super::*;

    proptest! {
        #[test]
        fn the_cuts_that_are_kept_exclude_what_all_cuts_do(steps in prop::collection::vec((0..3u64, 0..8u64), 1..12)) {
            let (mut bounds, mut all) = (Bounds::default(), Vec::new());
            for (generation, (purged, kept)) in (1..).zip(steps) {
                bounds.first = bounds.first + purged;
                let cut = Cut { before: Generation(generation), from: bounds.first + kept };
                bounds.cut(cut);
                all.push(cut);
                prop_assert!(bounds.cuts.iter().skip(1).all(|cut| cut.from > bounds.first));
                for (generation, first) in (0..13).flat_map(|generation| (0..35).map(move |first| (generation, first))) {
                    let key = Key::new(Generation(generation), GroupId(1), LogIndex(first));
                    let is_cut = all.iter().any(|cut| key.generation < cut.before && key.first >= cut.from);
                    prop_assert_eq!(bounds.contain(key), key.first >= bounds.first && !is_cut);
                }
            }
        }
    }
}
