//! Reading keys at a revision.

use std::ops::ControlFlow::{Break, Continue};

use super::layout::{ChangeId, Undo, by_key};
use super::work::Work;
use super::{Mvcc, Stop};
use crate::kv::backend::{Backend, Bounds, Reach, Record, Tag};
use crate::kv::base::error::KvError;
use crate::kv::history::{Failure, Field, KEY_WORK, Range, SEARCH_WORK, Slice};

/// Keys and bytes that one slice looks at, at most: the work of a millisecond or two. Tests cross many slices.
pub(super) const SLICE_KEYS: usize = if cfg!(test) { 8 } else { 2048 };
pub(super) const SLICE_BYTES: usize = 2 << 20;
/// Changes of one key that are stepped over, before a seek is cheaper.
const STEPS_PER_SEEK: usize = if cfg!(test) { 2 } else { 32 };

/// The keys that have changed since a revision, with their records then.
struct Past {
    records: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The key before which the list ends, if that is before the end of the range.
    end: Option<Vec<u8>>,
}

fn add(slice: &mut Slice, range: &Range, key: &[u8], record: Record<'_>) {
    slice.count += 1;
    if range.admits(record.create_revision, record.mod_revision) {
        let value = if range.keys_only && range.sort_by != Field::Value { &[] } else { record.value };
        slice.items.push(Record { value, ..record }.with_key(key));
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
        let mut slice = Slice { revision: self.state.revision, ..Slice::default() };
        let key = &range.keys.start;
        let read = backend
            .look_up_record(key, reach, true, |found| found.map(|record| add(&mut slice, range, key, record)))?;
        Ok(read.map(|_| slice))
    }

    pub(super) fn checked_slice(&self, backend: &mut Backend, range: &Range, continues: bool) -> Result<Slice, Stop> {
        let oldest = if continues { self.whole_from } else { self.state.compacted };
        if range.revision > 0 {
            self.check_revision(range.revision, oldest)?;
        }
        Ok(self.slice(backend, range, &mut Work::unlimited())?)
    }

    pub(super) fn check_revision(&self, revision: i64, oldest: i64) -> Result<(), Failure> {
        match revision {
            _ if revision > self.state.revision => Err(Failure::FutureRevision),
            _ if revision < oldest => Err(Failure::Compacted),
            _ => Ok(()),
        }
    }

    /// Reads the beginning of a range whose revision has been checked.
    pub(super) fn slice(&self, backend: &mut Backend, range: &Range, work: &mut Work) -> Result<Slice, KvError> {
        let (keys, current) = (&range.keys, self.state.revision);
        let revision = if range.revision > 0 { range.revision } else { current };
        let mut slice = Slice { revision, ..Slice::default() };
        if keys.is_one() {
            let stored = self.stored_at(backend, &keys.start, revision)?;
            backend.decode(stored.as_deref())?.inspect(|record| add(&mut slice, range, &keys.start, *record));
            // An old record is found through the present one, which may be far longer.
            let present = if revision < current { backend.stored(&keys.start)? } else { None };
            work.add(SEARCH_WORK + stored.iter().chain(&present).map(Vec::len).sum::<usize>() as u64);
            return Ok(slice);
        }
        if keys.is_empty() {
            return Ok(slice);
        }
        let mut bytes = 0;
        let is_limited = range.limit > 0 && range.is_in_key_order();
        let visit = |key: &[u8], stored: &[u8]| {
            // One key beyond the limit shows that there are more.
            let is_enough = is_limited && slice.items.len() as u64 > range.limit;
            if is_enough || slice.count >= SLICE_KEYS as u64 || bytes >= SLICE_BYTES {
                return Ok(Break(key.to_vec()));
            }
            bytes += key.len() + stored.len();
            add(&mut slice, range, key, backend.record(stored)?);
            Ok(Continue(()))
        };
        let next = if revision < current {
            let Past { records, end } = self.past(backend, (&keys.start, keys.bound()), revision, work)?;
            backend.walk_keys((&keys.start, end.as_deref().or(keys.bound())), &records, visit)?.or(end)
        } else {
            work.walk(backend, (&keys.start, keys.bound()), visit)?
        };
        work.add(bytes as u64 + KEY_WORK * slice.count);
        slice.next = next.map(Into::into);
        Ok(slice)
    }

    /// A key's record at a revision that this node has not removed.
    pub(super) fn stored_at(
        &self,
        backend: &mut Backend,
        key: &[u8],
        revision: i64,
    ) -> Result<Option<Vec<u8>>, KvError> {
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
