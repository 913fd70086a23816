//! Ranges in which a request has found only deleted keys, so that it need not pass these again.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use rocksdb::{DB, DBRawIterator, ErrorKind};

use super::Backend;
use super::walk::{Bounds, Cursor, Visited, deleted_keys_passed, options_before, passed_in_buffers};
use crate::MAX_KEY_BYTES;
use crate::base::error::KvError;
use crate::db::layout::{DATA, group_key};

/// Deleted keys in a row from which it is cheaper to search for the key behind them.
const LONG_RUN: u64 = if cfg!(test) { 2 } else { 128 };
/// Comes after every key.
const BEHIND_ALL: &[u8] = &[u8::MAX; MAX_KEY_BYTES + 1];

/// The gaps that the walks of one request have found. It must not outlive its request.
#[derive(Debug, Default)]
pub(crate) struct KnownGaps {
    /// Where the store has no keys, and its buffers have many deleted ones.
    gaps: Gaps,
    /// Where the database has no keys, and many deleted ones. The buffers may have keys there.
    gaps_in_database: Gaps,
    searches: u64,
    deleted_keys: u64,
}

impl KnownGaps {
    /// How often the walks have searched the database.
    pub(crate) fn searches(&self) -> u64 {
        self.searches
    }

    /// The [deleted keys](deleted_keys_passed) that the walks have passed to find the gaps.
    pub(crate) fn deleted_keys(&self) -> u64 {
        self.deleted_keys
    }

    /// Must be called for each key that the request puts.
    pub(crate) fn has_put(&mut self, key: &[u8]) {
        self.gaps.fill(key);
    }
}

impl Backend {
    /// Like [`walk_keys`](Self::walk_keys) for the present keys. It passes over the `known` gaps, and adds those that it
    /// finds.
    pub(crate) fn walk_present<B>(
        &self,
        known: &mut KnownGaps,
        (start, end): Bounds<'_>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        let end = end.map_or(BEHIND_ALL, |end| end.min(BEHIND_ALL));
        let stored_key = |key: &[u8]| [&group_key(self.space, DATA), key].concat();
        let KnownGaps { gaps, gaps_in_database, searches, deleted_keys } = known;
        let mut from = gaps.skip(start).to_vec();
        while from[..] < *end {
            let next_gap = gaps.next(&from).filter(|gap| *gap < end);
            let (until, ends_at_gap) = (next_gap.unwrap_or(end).to_vec(), next_gap.is_some());
            let mut passed = passed_in_buffers();
            let mut run_length = || {
                let before = std::mem::replace(&mut passed, passed_in_buffers());
                passed - before
            };
            // There is no key from here up to where the walk is.
            let mut run_start = from.clone();
            let mut stored = GapCursor::new(&self.db, gaps_in_database, stored_key(&from), stored_key(&until));
            let ended = self.walk_keys_with((&from, Some(&until)), &mut stored, |key, record| {
                let length = run_length();
                if length >= LONG_RUN {
                    gaps.add(run_start.clone(), key.to_vec());
                    *deleted_keys += length;
                }
                run_start.clear();
                run_start.extend_from_slice(key);
                run_start.push(0);
                visit(key, record)
            })?;
            *searches += stored.searches;
            *deleted_keys += stored.in_new_gaps;
            if ended.is_some() {
                return Ok(ended);
            }
            // Joins gaps that have no key between them. Otherwise each later walk would need a search for each.
            let length = run_length();
            if length >= LONG_RUN || ends_at_gap {
                gaps.add(run_start, until.clone());
                *deleted_keys += length;
            }
            from = gaps.skip(&until).to_vec();
        }
        Ok(None)
    }
}

/// Ranges that have no keys: the end of each by its start. They neither overlap nor touch.
#[derive(Debug, Default)]
struct Gaps(BTreeMap<Vec<u8>, Vec<u8>>);

impl Gaps {
    /// The last gap that begins at this key or before.
    fn last_up_to(&self, key: &[u8]) -> Option<(&Vec<u8>, &Vec<u8>)> {
        self.0.range::<[u8], _>((Unbounded, Included(key))).next_back()
    }

    /// The first key from this one on that is in no gap.
    fn skip<'a>(&'a self, key: &'a [u8]) -> &'a [u8] {
        self.last_up_to(key).map_or(key, |(_, end)| key.max(end))
    }

    /// Where the next gap after this key begins.
    fn next(&self, key: &[u8]) -> Option<&[u8]> {
        self.0.range::<[u8], _>((Excluded(key), Unbounded)).next().map(|(start, _)| &start[..])
    }

    /// Adds a range that overlaps no gap.
    fn add(&mut self, start: Vec<u8>, end: Vec<u8>) {
        if start < end {
            let end = self.0.remove(&end).unwrap_or(end);
            let joined = self.last_up_to(&start).filter(|(_, before)| **before == start);
            let start = joined.map_or(start, |(earlier, _)| earlier.clone());
            self.0.insert(start, end);
        }
    }

    /// Takes a key out of its gap, if it is in one.
    fn fill(&mut self, key: &[u8]) {
        let Some((start, end)) = self.last_up_to(key).filter(|(_, end)| key < end.as_slice()) else { return };
        let (start, end) = (start.clone(), end.clone());
        self.0.remove(&start);
        self.add(start, key.to_vec());
        self.add([key, &[0]].concat(), end);
    }
}

/// Goes through the database, and searches its way past long runs of deleted keys that are known as gaps.
///
/// A buffer may reach the database meanwhile. That changes only keys for which the buffer counts anyway.
struct GapCursor<'a> {
    db: &'a DB,
    gaps: &'a mut Gaps,
    end: Vec<u8>,
    /// Gives up in a long run.
    iterator: DBRawIterator<'a>,
    /// The first key that the iterator has not passed for certain.
    from: Vec<u8>,
    failure: Option<rocksdb::Error>,
    searches: u64,
    /// The deleted keys in the gaps that it has added.
    in_new_gaps: u64,
}

/// An iterator at the first key from `start` on. It passes so many deleted keys in a row at most; 0: any number.
fn search<'a>(db: &'a DB, start: &[u8], end: &[u8], most_deleted: u64) -> DBRawIterator<'a> {
    let mut options = options_before(end);
    options.set_max_skippable_internal_keys(most_deleted);
    let mut iterator = db.raw_iterator_opt(options);
    iterator.seek(start);
    iterator
}

impl<'a> GapCursor<'a> {
    /// The bounds and the gaps are keys of the database.
    fn new(db: &'a DB, gaps: &'a mut Gaps, from: Vec<u8>, end: Vec<u8>) -> Self {
        let iterator = search(db, &from, &end, LONG_RUN);
        let mut cursor = GapCursor { db, gaps, end, iterator, from, failure: None, searches: 1, in_new_gaps: 0 };
        cursor.leave_run();
        cursor
    }

    fn has_given_up(&self) -> bool {
        !self.iterator.valid() && self.iterator.status().is_err_and(|error| error.kind() == ErrorKind::Incomplete)
    }

    fn leave_run(&mut self) {
        while self.has_given_up() && self.failure.is_none() {
            self.failure = self.find_next_key().err();
            self.iterator = search(self.db, (&self.from).min(&self.end), &self.end, LONG_RUN);
            self.searches += 1;
        }
    }

    /// Moves `from` to the next key or to the end. All before that becomes one gap.
    fn find_next_key(&mut self) -> Result<(), rocksdb::Error> {
        loop {
            self.from = self.gaps.skip(&self.from).to_vec();
            if self.from >= self.end {
                return Ok(());
            }
            let until = self.gaps.next(&self.from).map_or(&self.end[..], |gap| gap.min(&self.end)).to_vec();
            let before = deleted_keys_passed();
            let found = search(self.db, &self.from, &until, 0);
            found.status()?;
            self.searches += 1;
            self.in_new_gaps += deleted_keys_passed() - before;
            let reached = found.key().map_or(until, <[u8]>::to_vec);
            self.gaps.add(std::mem::replace(&mut self.from, reached.clone()), reached);
            if found.valid() {
                return Ok(());
            }
        }
    }
}

impl Cursor for GapCursor<'_> {
    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.iterator.item().filter(|_| self.failure.is_none())
    }

    fn status(&self) -> Result<(), rocksdb::Error> {
        self.failure.clone().map_or_else(|| self.iterator.status(), Err)
    }

    fn advance(&mut self) {
        self.from.clear();
        self.from.extend_from_slice(self.iterator.key().unwrap_or_default());
        self.from.push(0);
        self.iterator.next();
        self.leave_run();
    }
}
