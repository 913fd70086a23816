//! What keys were at an earlier revision, from the index of their changes.

use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;

use super::layout::{Undo, by_key};
use super::scan::{SLICE_BYTES, SLICE_KEYS, SLICE_RECORDS, Scanner};
use super::work::Work;
use crate::backend::{Reach, Replaced, Source, Tag, ValueLocation};
use crate::base::error::KvError;
use crate::commands::{ChangeId, Field, KEY_WORK, Range, SEARCH_WORK};

/// Changes of one key that are stepped over, before a seek is cheaper.
const STEPS_PER_SEEK: usize = if cfg!(test) { 3 } else { 12 };
/// Neighbouring keys tend to have as many changes. So where keys in a row have needed a seek, only two in so many try
/// steps first.
const STEPS_ONE_IN: usize = if cfg!(test) { 4 } else { 16 };
/// Keys that are looked at together even for a very short page, since many of them may not have existed then.
const FEWEST_KEYS: usize = if cfg!(test) { 3 } else { 64 };

const UNDECODABLE: &str = "a key of its history cannot be decoded";
const MISSING: &str = "a change is missing in its history";

/// The keys at the beginning of a range that have changed since a revision, with their records then.
pub(super) struct Past {
    records: Vec<Replaced>,
    /// The key before which the list ends, if that is before the end of the range.
    pub(super) end: Option<Bytes>,
}

impl Past {
    pub(super) fn reaches(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }

    pub(super) fn starting_at(&self, start: &[u8]) -> &[Replaced] {
        &self.records[self.records.partition_point(|(key, _)| key[..] < *start)..]
    }
}

/// A key that has changed since a revision.
struct ChangedKey {
    key: Vec<u8>,
    /// Its first change after the revision.
    first_after: ChangeId,
    /// The change before that one, if the walk has seen it.
    last_before: Option<ChangeId>,
}

/// What a walk of the index has seen of the key at which it is.
#[derive(Default)]
struct Seen {
    /// The last change, unless the walk has jumped since.
    last: Option<ChangeId>,
    skipped: usize,
    has_changed: bool,
    has_jumped: bool,
}

impl<S: Source> Scanner<'_, S> {
    /// Where the changes from this revision on are.
    pub(super) fn reach_of(&self, revision: i64) -> Reach {
        if revision > self.flushed { Reach::Memory } else { Reach::Disk }
    }

    /// Whether the buffers alone show that a key which is absent now has been so since a revision.
    pub(super) fn is_absent_since(&self, key: &[u8], revision: i64) -> bool {
        self.reach_of(revision + 1) == Reach::Memory && !self.source.is_deleted_in_buffers(key)
    }

    /// A key's record at a revision. `present` is its newest record.
    pub(super) fn undone(
        &self,
        key: &[u8],
        present: Option<Vec<u8>>,
        revision: i64,
    ) -> Result<Option<Vec<u8>>, KvError> {
        let record = present.as_deref().map(|stored| self.source.record(stored)).transpose()?;
        let is_unchanged =
            || record.map_or_else(|| self.is_absent_since(key, revision), |record| record.mod_revision <= revision);
        if revision >= self.revision || is_unchanged() {
            return Ok(present);
        }
        let (start, end) = (by_key::at(key, revision + 1), by_key::after(key));
        let mut first = None;
        self.source.walk_index((&start, Some(&end)), self.reach_of(revision + 1), |name, number| {
            first = Some(self.change_id(name, number)?);
            Ok(Break(None))
        })?;
        match first {
            Some(change) => self.replaced_by(change),
            None if present.is_none() => Ok(None),
            None => Err(self.source.monitor().damaged(MISSING)),
        }
    }

    /// Finds the keys at the beginning of a range that have changed since the range's revision.
    pub(super) fn past(&self, range: &Range, work: &mut Work) -> Result<Past, KvError> {
        let (changed, mut end) = self.changed(range, work)?;
        let keeps_all = !range.has_filter() && (range.limit == 0 || range.is_in_key_order());
        let wants_values = range.needs_values() && (keeps_all || range.sort_by == Field::Value);
        let mut records = Vec::with_capacity(changed.len());
        let mut bytes = 0;
        for ChangedKey { key, first_after, last_before } in changed {
            if bytes >= SLICE_BYTES {
                end = Some(key);
                break;
            }
            // A put with a separate value has stored record and value together. Other changes have stored neither.
            let whole = match last_before.filter(|_| wants_values && records.len() < range.most_items()) {
                Some(change) => self.source.record_put_by(change)?,
                None => None,
            };
            let cached =
                whole.as_deref().map(|stored| self.source.record(stored)).transpose()?.and_then(ValueLocation::of);
            bytes += cached.map_or(0, |place| place.length as usize);
            let record = if whole.is_some() { whole } else { self.replaced_by(first_after)? };
            bytes += record.as_ref().map_or(0, Vec::len);
            records.push((key, record));
        }
        work.add(bytes as u64 + SEARCH_WORK * records.len() as u64);
        Ok(Past { records, end: end.map(Bytes::from) })
    }

    /// Walks the index. Also returns the key before which the walk has ended, unless that is the end of the range.
    fn changed(&self, range: &Range, work: &mut Work) -> Result<(Vec<ChangedKey>, Option<Vec<u8>>), KvError> {
        let (start, end) = (by_key::before(&range.keys.start), range.keys.bound().map(by_key::before));
        let page = if range.is_page() && !range.has_filter() { range.most_items() } else { usize::MAX };
        let most_keys = page.saturating_add(1).clamp(FEWEST_KEYS, SLICE_KEYS);
        let key_of = |name: &[u8]| by_key::key(name).ok_or_else(|| self.source.monitor().damaged(UNDECODABLE));
        let mut changed = Vec::new();
        let mut ended_at = None;
        let mut stem = Vec::new();
        let mut seen = Seen::default();
        let (mut keys, mut steps, mut seeks) = (0, 0, 0);
        let mut jumps_in_a_row = 0;
        let reach = self.reach_of(range.revision + 1);
        self.source.walk_index((&start, end.as_deref()), reach, |name, number| {
            let change = self.change_id(name, number)?;
            if by_key::stem(name) != stem {
                if keys >= most_keys || steps >= SLICE_RECORDS {
                    ended_at = Some(key_of(name)?);
                    return Ok(Break(None));
                }
                by_key::stem(name).clone_into(&mut stem);
                jumps_in_a_row = if seen.has_jumped { jumps_in_a_row + 1 } else { 0 };
                seen = Seen::default();
                keys += 1;
            }
            steps += 1;
            if !seen.has_changed && change.revision > range.revision {
                seen.has_changed = true;
                changed.push(ChangedKey { key: key_of(name)?, first_after: change, last_before: seen.last });
                return Ok(Continue(()));
            }
            seen.skipped += 1;
            let tries_steps = jumps_in_a_row % STEPS_ONE_IN < 2;
            // The change before the revision spares a lookup, so the first step is always made.
            if seen.skipped < if tries_steps { STEPS_PER_SEEK } else { 2 } {
                seen.last = Some(change);
                return Ok(Continue(()));
            }
            seen.last = None;
            seen.has_jumped = true;
            seeks += 1;
            let key = key_of(name)?;
            Ok(Break(Some(if seen.has_changed { by_key::after(&key) } else { by_key::at(&key, range.revision + 1) })))
        })?;
        work.add(KEY_WORK * steps as u64 + SEARCH_WORK * seeks);
        Ok((changed, ended_at))
    }

    /// Decodes an entry under [`Tag::ByKey`].
    fn change_id(&self, name: &[u8], number: &[u8]) -> Result<ChangeId, KvError> {
        let id = by_key::revision(name).zip(number.try_into().ok().map(u32::from_be_bytes));
        let (revision, number) = id.ok_or_else(|| self.source.monitor().damaged(UNDECODABLE))?;
        Ok(ChangeId { revision, number })
    }

    fn replaced_by(&self, change: ChangeId) -> Result<Option<Vec<u8>>, KvError> {
        let undo = self.source.tagged(Tag::Change, &change.encode())?;
        let undo = undo.as_deref().and_then(Undo::decode);
        Ok(undo.ok_or_else(|| self.source.monitor().damaged(MISSING))?.replaced.map(<[u8]>::to_vec))
    }
}
