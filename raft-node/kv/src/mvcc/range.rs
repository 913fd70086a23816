//! Reading keys at a revision.

use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;

use super::layout::{Undo, by_key};
use super::work::Work;
use super::{Mvcc, Stop};
use crate::backend::{Backend, Bounds, Reach, Record, Tag, Value};
use crate::base::error::KvError;
use crate::commands::{ChangeId, Failure, Field, KEY_WORK, KeyValue, Range, SEARCH_WORK, Slice, check_revision};

/// Keys and bytes that one slice looks at, at most: the work of a millisecond or two. Tests cross many slices.
pub(super) const SLICE_KEYS: usize = if cfg!(test) { 8 } else { 2048 };
pub(super) const SLICE_BYTES: usize = 2 << 20;
/// The same for records that it only passes.
pub(super) const SLICE_RECORDS: usize = if cfg!(test) { 12 } else { 8192 };
/// Changes of one key that are stepped over, before a seek is cheaper.
const STEPS_PER_SEEK: usize = if cfg!(test) { 2 } else { 32 };

/// The keys that have changed since a revision, with their records then.
struct Past {
    records: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The key before which the list ends, if that is before the end of the range.
    end: Option<Vec<u8>>,
}

/// The keys of a slice, whose separate values are read at the end: only those that the limit leaves.
struct Found<'a> {
    range: &'a Range,
    count: u64,
    items: Vec<KeyValue>,
    /// The position of each item that lacks its value, and where that is.
    separate: Vec<(usize, Value<'static>)>,
    /// Of the records that were passed.
    bytes: usize,
    /// Of all separate values, and of the longest.
    separate_bytes: usize,
    longest: usize,
}

impl<'a> Found<'a> {
    fn new(range: &'a Range) -> Self {
        Found { range, count: 0, items: Vec::new(), separate: Vec::new(), bytes: 0, separate_bytes: 0, longest: 0 }
    }

    fn add(&mut self, key: &[u8], record: Record<'_>) {
        self.count += 1;
        self.bytes += key.len() + record.inline_value().len();
        if !self.range.admits(record.create_revision, record.mod_revision) {
            return;
        }
        let value = match record.value {
            _ if !self.range.needs_values() => Bytes::new(),
            Value::Inline(value) => Bytes::copy_from_slice(value),
            Value::Separate { number, length } => {
                self.separate.push((self.items.len(), Value::Separate { number, length }));
                self.separate_bytes += record.value_len();
                self.longest = self.longest.max(record.value_len());
                Bytes::new()
            }
        };
        self.items.push(record.to_key_value(key, value));
    }

    /// The most values that have to be read, however many items there are.
    fn most_values(&self) -> usize {
        let limit = usize::try_from(self.range.limit).ok();
        limit.filter(|limit| *limit > 0 && self.range.sort_by != Field::Value).unwrap_or(usize::MAX)
    }

    fn is_full(&self) -> bool {
        let Found { range, count, items, .. } = self;
        // One key beyond the limit shows that there are more.
        let is_enough = range.limit > 0 && range.is_in_key_order() && items.len() as u64 > range.limit;
        let bytes = self.bytes + self.separate_bytes.min(self.longest.saturating_mul(self.most_values()));
        is_enough || *count >= SLICE_RECORDS as u64 || items.len() >= SLICE_KEYS || bytes >= SLICE_BYTES
    }

    fn finish(mut self, backend: &Backend, revision: i64, work: &mut Work) -> Result<Slice, KvError> {
        if !self.separate.is_empty() && self.items.len() > self.most_values() {
            let mut kept: Vec<_> = (0..self.items.len()).collect();
            kept.sort_by(|a, b| self.range.compare(&self.items[*a], &self.items[*b]));
            kept.truncate(self.most_values());
            kept.sort_unstable();
            self.separate.retain(|(at, _)| kept.binary_search(at).is_ok());
        }
        for (at, value) in self.separate {
            let item = &mut self.items[at];
            item.value = backend.value(Record { mod_revision: item.mod_revision, value, ..Record::default() })?;
            work.add(SEARCH_WORK + item.value.len() as u64);
        }
        work.add(self.bytes as u64 + KEY_WORK * self.count);
        Ok(Slice { revision, items: self.items, count: self.count, next: None })
    }
}

impl Mvcc {
    /// Reads one key at the current revision. `None`: that is beyond `reach`.
    pub(super) fn present_key(
        &self,
        backend: &mut Backend,
        range: &Range,
        reach: Reach,
    ) -> Result<Option<Slice>, KvError> {
        let (key, mut found) = (&range.keys.start, Found::new(range));
        let add = |record: Option<Record<'_>>| record.into_iter().for_each(|record| found.add(key, record));
        let read = if range.needs_values() {
            backend.read(key, reach, add)?
        } else {
            backend.look_up_record(key, reach, true, add)?
        };
        let Found { count, items, .. } = found;
        Ok(read.map(|()| Slice { revision: self.state.revision, items, count, next: None }))
    }

    pub(super) fn checked_slice(
        &self,
        backend: &Backend,
        range: &Range,
        continues: bool,
        work: &mut Work,
    ) -> Result<Slice, Stop> {
        let oldest = if continues { self.whole_from } else { self.state.compacted };
        if range.revision > 0 {
            self.check_revision(range.revision, oldest)?;
        }
        Ok(self.query_slice(backend, range, work)?)
    }

    /// A slice of a long transaction, and its work. All deleted keys count, since the next slice may pass them again.
    pub(super) fn txn_slice(&self, backend: &Backend, range: &Range) -> Result<(Slice, u64), Stop> {
        let mut work = Work::unlimited();
        let slice = self.checked_slice(backend, range, true, &mut work)?;
        Ok((slice, work.done_with_gaps()))
    }

    pub(super) fn check_revision(&self, revision: i64, oldest: i64) -> Result<(), Failure> {
        check_revision(revision, oldest, self.state.revision)
    }

    /// Reads the beginning of a range whose revision has been checked.
    pub(super) fn slice(&self, backend: &Backend, range: &Range, work: &mut Work) -> Result<Slice, KvError> {
        let (keys, current) = (&range.keys, self.state.revision);
        let revision = if range.revision > 0 { range.revision } else { current };
        let mut found = Found::new(range);
        if keys.is_one() {
            let stored = self.stored_at(backend, &keys.start, revision)?;
            backend.decode(stored.as_deref())?.inspect(|record| found.add(&keys.start, *record));
            // An old record is found through the present one, which may be far longer.
            let present = if revision < current { backend.stored(&keys.start)? } else { None };
            work.add(SEARCH_WORK + present.map_or(0, |present| present.len()) as u64);
            return found.finish(backend, revision, work);
        }
        if keys.is_empty() {
            return found.finish(backend, revision, work);
        }
        let visit = |key: &[u8], stored: &[u8]| {
            if found.is_full() {
                return Ok(Break(key.to_vec()));
            }
            found.add(key, backend.record(stored)?);
            Ok(Continue(()))
        };
        let next = if revision < current {
            let Past { records, end } = self.past(backend, (&keys.start, keys.bound()), revision, work)?;
            backend.walk_keys((&keys.start, end.as_deref().or(keys.bound())), &records, visit)?.or(end)
        } else {
            work.walk(backend, (&keys.start, keys.bound()), visit)?
        };
        Ok(Slice { next: next.map(Into::into), ..found.finish(backend, revision, work)? })
    }

    /// A key's record at a revision that this node has not removed.
    pub(super) fn stored_at(&self, backend: &Backend, key: &[u8], revision: i64) -> Result<Option<Vec<u8>>, KvError> {
        let stored = backend.stored(key)?;
        let is_unchanged = backend.decode(stored.as_deref())?.is_some_and(|record| record.mod_revision <= revision);
        if is_unchanged || revision >= self.state.revision {
            return Ok(stored);
        }
        let (start, end) = (by_key::at(key, revision + 1), by_key::after(key));
        let first = |name: &[u8], number: &[u8]| change_id(backend, name, number).map(Break);
        match backend.walk_tag(Tag::ByKey, (&start, Some(&end)), self.reach_of(backend, revision + 1), first)? {
            Some(change) => replaced_by(backend, change),
            None if stored.is_none() => Ok(None),
            None => Err(backend.damaged("a change is missing in its history")),
        }
    }

    /// Finds the keys at the beginning of a range that have changed since `revision`.
    fn past(
        &self,
        backend: &Backend,
        (start, end): Bounds<'_>,
        revision: i64,
        work: &mut Work,
    ) -> Result<Past, KvError> {
        let (mut past, end) = (Past { records: Vec::new(), end: None }, end.map(by_key::before));
        let (mut from, mut last) = (Some(by_key::before(start)), Vec::new());
        let (mut steps, mut bytes) = (0, 0);
        while let Some(start) = from {
            let mut skipped = 0;
            let visit = |name: &[u8], number: &[u8]| {
                let change = change_id(backend, name, number)?;
                let key = by_key::key(name).ok_or_else(|| backend.damaged("a key of its history cannot be decoded"))?;
                if key != last {
                    if steps >= SLICE_KEYS || bytes >= SLICE_BYTES {
                        past.end = Some(key);
                        return Ok(Break(None));
                    }
                    (last, skipped) = (key, 0);
                }
                steps += 1;
                let is_known = past.records.last().is_some_and(|(known, _)| *known == last);
                if !is_known && change.revision > revision {
                    let replaced = replaced_by(backend, change)?;
                    bytes += replaced.as_ref().map_or(0, Vec::len);
                    past.records.push((last.clone(), replaced));
                    return Ok(Continue(()));
                }
                skipped += 1;
                if skipped < STEPS_PER_SEEK {
                    return Ok(Continue(()));
                }
                Ok(Break(Some(if is_known { by_key::after(&last) } else { by_key::at(&last, revision + 1) })))
            };
            from = backend
                .walk_tag(Tag::ByKey, (&start, end.as_deref()), self.reach_of(backend, revision + 1), visit)?
                .flatten();
            work.add(SEARCH_WORK);
        }
        work.add(bytes as u64 + KEY_WORK * steps as u64 + SEARCH_WORK * past.records.len() as u64);
        Ok(past)
    }

    /// Where the changes from this revision on are.
    pub(super) fn reach_of(&self, backend: &Backend, revision: i64) -> Reach {
        if revision > self.flushed_revision(backend) { Reach::Memory } else { Reach::Disk }
    }
}

/// Decodes an entry under [`Tag::ByKey`].
fn change_id(backend: &Backend, name: &[u8], number: &[u8]) -> Result<ChangeId, KvError> {
    let id = by_key::revision(name).zip(number.try_into().ok().map(u32::from_be_bytes));
    let (revision, number) = id.ok_or_else(|| backend.damaged("a key of its history cannot be decoded"))?;
    Ok(ChangeId { revision, number })
}

fn replaced_by(backend: &Backend, change: ChangeId) -> Result<Option<Vec<u8>>, KvError> {
    let undo = backend.tagged(Tag::Change, &change.encode())?;
    let undo = undo.as_deref().and_then(Undo::decode);
    Ok(undo.ok_or_else(|| backend.damaged("a change is missing in its history"))?.replaced.map(<[u8]>::to_vec))
}
