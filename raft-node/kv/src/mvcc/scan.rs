//! Finding the keys of a range at a revision, a slice at a time. Separate values are left to the caller.

use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;

use super::past::Past;
use super::work::Work;
use crate::backend::{Record, Source, ValueLocation};
use crate::base::error::KvError;
use crate::commands::{Field, KEY_WORK, KeyValue, Range, SEARCH_WORK};

/// Keys and bytes that one slice looks at, at most: the work of a millisecond or two. Tests cross many slices.
pub(super) const SLICE_KEYS: usize = if cfg!(test) { 8 } else { 2048 };
pub(super) const SLICE_BYTES: usize = 2 << 20;
/// The same for records that it only passes.
pub(super) const SLICE_RECORDS: usize = if cfg!(test) { 12 } else { 8192 };

/// Reads keys from a source, at any revision that this node has not removed.
pub(super) struct Scanner<'a, S> {
    pub(super) source: &'a S,
    /// The newest revision of the source.
    pub(super) revision: i64,
    /// Later revisions are only in the buffers.
    pub(super) flushed: i64,
}

/// A key that was found.
pub(super) struct Item {
    pub(super) key_value: KeyValue,
    /// Where its value is, if that is needed and has not been read yet.
    pub(super) place: Option<ValueLocation>,
}

/// The beginning of a range.
#[derive(Default)]
pub(super) struct RangeHead {
    /// The keys that pass the filter.
    pub(super) items: Vec<Item>,
    /// The keys in the slice, whatever the filter.
    pub(super) count: u64,
    /// Where the next slice begins, if there is one.
    pub(super) next: Option<Bytes>,
}

/// A slice that is being filled.
struct Filling<'a> {
    range: &'a Range,
    found: RangeHead,
    /// Of the records that were passed.
    bytes: usize,
    /// The items that have a place, the bytes of all their values, and those of the longest.
    separate: usize,
    separate_bytes: usize,
    longest: usize,
    /// The work that the request has left.
    work_left: u64,
}

/// The most values of a slice that have to be read, however many items it has.
pub(super) fn most_values(range: &Range) -> usize {
    if range.sort_by == Field::Value { usize::MAX } else { range.most_items() }
}

impl<'a> Filling<'a> {
    fn new(range: &'a Range, work_left: u64) -> Self {
        Filling { range, found: RangeHead::default(), bytes: 0, separate: 0, separate_bytes: 0, longest: 0, work_left }
    }

    fn add(&mut self, key: &[u8], record: Record<'_>) {
        self.found.count += 1;
        self.bytes += key.len() + record.inline_value().len();
        if !self.range.admits(record.create_revision, record.mod_revision) {
            return;
        }
        let needs_value = self.range.needs_values();
        let value = if needs_value { Bytes::copy_from_slice(record.inline_value()) } else { Bytes::new() };
        let place = ValueLocation::of(record).filter(|_| needs_value);
        if place.is_some() {
            self.separate += 1;
            self.separate_bytes += record.value_len();
            self.longest = self.longest.max(record.value_len());
        }
        self.found.items.push(Item { key_value: record.to_key_value(key, value), place });
    }

    /// The work of passing its records.
    fn work(&self) -> u64 {
        self.bytes as u64 + KEY_WORK * self.found.count
    }

    fn is_full(&self) -> bool {
        let RangeHead { items, count, .. } = &self.found;
        // One key beyond the limit shows that there are more.
        let is_enough = self.range.is_page() && items.len() as u64 > self.range.limit;
        let values = self.separate.min(most_values(self.range));
        let value_bytes = self.separate_bytes.min(self.longest.saturating_mul(values));
        is_enough
            || *count >= SLICE_RECORDS as u64
            || items.len() >= SLICE_KEYS
            || self.bytes + value_bytes >= SLICE_BYTES
            || self.work() + SEARCH_WORK * values as u64 + value_bytes as u64 > self.work_left
    }
}

/// The work of reading the values at these places.
pub(super) fn work_of(places: &[ValueLocation]) -> u64 {
    places.iter().map(|place| SEARCH_WORK + u64::from(place.length)).sum()
}

pub(super) fn places_of(items: &[Item]) -> Vec<ValueLocation> {
    items.iter().filter_map(|item| item.place).collect()
}

impl<S: Source> Scanner<'_, S> {
    /// The revision at which a range is read.
    pub(super) fn revision_of(&self, range: &Range) -> i64 {
        if range.revision > 0 { range.revision } else { self.revision }
    }

    /// Finds the beginning of a range whose revision has been checked. `past` keeps what a slice has found out about
    /// the keys of the next slice; it is `None` at first.
    pub(super) fn scan(&self, range: &Range, past: &mut Option<Past>, work: &mut Work) -> Result<RangeHead, KvError> {
        let (keys, revision) = (&range.keys, self.revision_of(range));
        let mut slice = Filling::new(range, work.left().unwrap_or(0));
        let visit = |key: &[u8], stored: &[u8]| {
            if slice.is_full() {
                return Ok(Break(Bytes::copy_from_slice(key)));
            }
            slice.add(key, self.source.record(stored)?);
            Ok(Continue(()))
        };
        let next = if keys.is_one() {
            let present = self.source.stored(&keys.start)?;
            // An old record is found through the present one, which may be far longer.
            let passed = present.as_ref().filter(|_| revision < self.revision).map_or(0, Vec::len);
            work.add(SEARCH_WORK + passed as u64);
            if let Some(stored) = self.undone(&keys.start, present, revision)? {
                slice.add(&keys.start, self.source.record(&stored)?);
            }
            None
        } else if keys.is_empty() {
            None
        } else if revision < self.revision {
            let known = match past.take().filter(|past| past.reaches(&keys.start)) {
                Some(known) => known,
                None => self.past(range, work)?,
            };
            let known = past.insert(known);
            let bounds = (&keys.start[..], known.end.as_deref().or(keys.bound()));
            work.add(SEARCH_WORK);
            self.source.walk_keys(bounds, known.starting_at(&keys.start), visit)?.or(known.end.clone())
        } else {
            work.walk(self.source, (&keys.start, keys.bound()), visit)?
        };
        work.add(slice.work());
        Ok(RangeHead { next, ..slice.found })
    }

    /// Gives these items their values, which are read together.
    pub(super) fn load(&self, items: &mut [Item]) -> Result<(), KvError> {
        let values = self.source.values(&places_of(items))?;
        for (item, value) in items.iter_mut().filter(|item| item.place.is_some()).zip(values) {
            item.key_value.value = Bytes::copy_from_slice(value.bytes());
            item.place = None;
        }
        Ok(())
    }
}
