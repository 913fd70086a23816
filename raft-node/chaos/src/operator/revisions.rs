//! Checks that no revision is acknowledged twice, and that revisions do not go back. No I/O.

use std::collections::BTreeMap;
use std::iter::successors;
use std::time::Instant;

/// Names writes whose revisions must rise: those in one cluster, or those of one client that moves between clusters.
pub(super) type Series = u64;

/// A write that was acknowledged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) revision: u64,
    pub(super) began: Instant,
    pub(super) ended: Instant,
}

/// All acknowledged writes. Series with a common ancestor are a line of descent, and share no revision.
#[derive(Default)]
pub(super) struct Revisions {
    parents: BTreeMap<Series, Series>,
    writes: BTreeMap<Series, Vec<Write>>,
}

impl Revisions {
    /// The series `child` goes on from `parent`.
    pub(super) fn descends(&mut self, child: Series, parent: Series) {
        if !self.ancestry(parent).any(|ancestor| ancestor == child) {
            self.parents.entry(child).or_insert(parent);
        }
    }

    /// The series itself, its parent, and so on.
    fn ancestry(&self, series: Series) -> impl Iterator<Item = Series> {
        successors(Some(series), |series| self.parents.get(series).copied())
    }

    /// Records a write. Fails with the name of the rule that it breaks, and the details.
    ///
    /// A write may be lower than an earlier one of a descendant, because former members serve until they hear of a
    /// recovery.
    pub(super) fn record(&mut self, series: Series, write: Write) -> Result<(), (&'static str, String)> {
        let verdict = self.check(series, write);
        self.writes.entry(series).or_default().push(write);
        verdict
    }

    fn check(&self, series: Series, write: Write) -> Result<(), (&'static str, String)> {
        let revision = write.revision;
        let root = self.ancestry(series).last();
        let line = self.writes.iter().filter(|(other, _)| self.ancestry(**other).last() == root);
        if line.flat_map(|(_, writes)| writes).any(|other| other.revision == revision) {
            return Err(("revision twice", format!("has acknowledged revision {revision} for a second write")));
        }
        let of_ancestry = self.ancestry(series).filter_map(|ancestor| self.writes.get(&ancestor)).flatten();
        let highest = of_ancestry.filter(|other| other.ended <= write.began).map(|other| other.revision).max();
        match highest.filter(|highest| *highest > revision) {
            Some(highest) => Err(("revision goes back", format!("has acknowledged {revision} after {highest}"))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The rule that the last write breaks. Each has a series, a revision, and the seconds of its beginning and its end.
    /// The series 2 and 3 descend from 1, and 4 from 2.
    fn broken(writes: &[(Series, u64, u64, u64)]) -> Option<&'static str> {
        let origin = Instant::now();
        let at = |second| origin + Duration::from_secs(second);
        let mut revisions = Revisions::default();
        for (child, parent) in [(2, 1), (3, 1), (4, 2)] {
            revisions.descends(child, parent);
        }
        let mut verdict = Ok(());
        for &(series, revision, began, ended) in writes {
            assert_eq!(verdict, Ok(()));
            verdict = revisions.record(series, Write { revision, began: at(began), ended: at(ended) });
        }
        verdict.err().map(|(rule, _)| rule)
    }

    #[test]
    fn a_line_of_descent_has_each_revision_once() {
        for (first, second) in [(1, 1), (1, 4), (4, 1), (3, 4)] {
            assert_eq!(broken(&[(first, 7, 0, 3), (second, 7, 1, 2)]), Some("revision twice"), "{first}, {second}");
        }
        assert_eq!(broken(&[(1, 7, 0, 1), (9, 7, 2, 3)]), None, "another line");
    }

    #[test]
    fn a_write_is_above_those_that_its_ancestry_had_acknowledged_before_it_began() {
        for (case, series, began, expected) in [
            ("the same series", 2, 2, Some("revision goes back")),
            ("a descendant", 4, 2, Some("revision goes back")),
            ("the writes overlap", 2, 0, None),
            ("a former member", 1, 2, None),
            ("another line", 9, 2, None),
        ] {
            assert_eq!(broken(&[(2, 26, 0, 1), (series, 7, began, 3)]), expected, "{case}");
        }
        assert_eq!(broken(&[(1, 26, 0, 1), (4, 7, 2, 3)]), Some("revision goes back"), "over two recoveries");
        assert_eq!(broken(&[(1, 26, 0, 1), (4, 27, 2, 3)]), None);
    }
}
