//! Ranges in which a request has found only deleted keys, so that it need not pass these again.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use rocksdb::{DB, DBRawIterator, ErrorKind, ReadOptions};

use crate::kv::store::scan::{Cursor, deleted_keys_passed};

/// Deleted keys in a row from which it is cheaper to search for the key behind them.
pub(super) const LONG_RUN: u64 = if cfg!(test) { 2 } else { 128 };

/// Ranges that have no keys: the end of each by its start. They neither overlap nor touch.
#[derive(Debug, Default)]
pub(super) struct Gaps(BTreeMap<Vec<u8>, Vec<u8>>);

impl Gaps {
    /// The last gap that begins at this key or before.
    fn last_up_to(&self, key: &[u8]) -> Option<(&Vec<u8>, &Vec<u8>)> {
        self.0.range::<[u8], _>((Unbounded, Included(key))).next_back()
    }

    /// The first key from this one on that is in no gap.
    pub(super) fn skip<'a>(&'a self, key: &'a [u8]) -> &'a [u8] {
        self.last_up_to(key).map_or(key, |(_, end)| key.max(end))
    }

    /// Where the next gap after this key begins.
    pub(super) fn next(&self, key: &[u8]) -> Option<&[u8]> {
        self.0.range::<[u8], _>((Excluded(key), Unbounded)).next().map(|(start, _)| &start[..])
    }

    /// Adds a range that overlaps no gap.
    pub(super) fn add(&mut self, start: Vec<u8>, end: Vec<u8>) {
        if start < end {
            let end = self.0.remove(&end).unwrap_or(end);
            let joined = self.last_up_to(&start).filter(|(_, before)| **before == start);
            let start = joined.map_or(start, |(earlier, _)| earlier.clone());
            self.0.insert(start, end);
        }
    }

    /// Takes a key out of its gap, if it is in one.
    pub(super) fn fill(&mut self, key: &[u8]) {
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
pub(super) struct GapCursor<'a> {
    db: &'a DB,
    gaps: &'a mut Gaps,
    end: Vec<u8>,
    /// Gives up in a long run.
    iterator: DBRawIterator<'a>,
    /// The first key that the iterator has not passed for certain.
    from: Vec<u8>,
    failure: Option<rocksdb::Error>,
    pub(super) searches: u64,
    /// The deleted keys in the gaps that it has added.
    pub(super) in_new_gaps: u64,
}

/// An iterator at the first key from `start` on. It passes so many deleted keys in a row at most; 0: any number.
fn search<'a>(db: &'a DB, start: &[u8], end: &[u8], most_deleted: u64) -> DBRawIterator<'a> {
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound(end);
    options.set_max_skippable_internal_keys(most_deleted);
    let mut iterator = db.raw_iterator_opt(options);
    iterator.seek(start);
    iterator
}

impl<'a> GapCursor<'a> {
    /// The bounds and the gaps are keys of the database.
    pub(super) fn new(db: &'a DB, gaps: &'a mut Gaps, from: Vec<u8>, end: Vec<u8>) -> Self {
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
