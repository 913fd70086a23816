//! Ranges of keys, and how the slices in which they are read add up to one reply.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Failure;
use super::sharing::shared_or_copied;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    pub key: Bytes,
    #[serde(deserialize_with = "shared_or_copied")]
    pub value: Bytes,
    pub create_revision: i64,
    pub mod_revision: i64,
    /// The number of puts since the key was created.
    pub version: i64,
    /// 0: none.
    pub lease: i64,
}

impl KeyValue {
    /// What a key counts for in limits, besides its bytes.
    pub const OVERHEAD: usize = 96;

    /// Memory that it takes, roughly. No encoding of it in a reply is longer.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.len() + Self::OVERHEAD
    }

    /// Continues a checksum of a sequence of keys.
    pub fn checksum(&self, sum: u32) -> u32 {
        self.checksum_with(&self.value, sum)
    }

    /// The same, as if the key had this value.
    pub fn checksum_with(&self, value: &[u8], sum: u32) -> u32 {
        let lengths = [self.key.len(), value.len()].map(|length| (length as u64).to_be_bytes());
        let numbers = [self.create_revision, self.mod_revision, self.version, self.lease].map(i64::to_be_bytes);
        let parts = [lengths.as_flattened(), numbers.as_flattened(), &self.key, value];
        parts.into_iter().fold(sum, crc32c::crc32c_append)
    }
}

/// The keys from `start` on and before `end`. An empty `end` stands for the one key `start`, and a zero byte for no end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    pub start: Bytes,
    pub end: Bytes,
}

/// With a higher limit it is cheaper to read all values than to ask for each by itself.
const MAX_DEFERRED: u64 = 1024;

const ZERO: Bytes = Bytes::from_static(&[0]);

impl KeyRange {
    pub const ALL: KeyRange = KeyRange { start: ZERO, end: ZERO };

    pub fn one(key: impl Into<Bytes>) -> Self {
        KeyRange { start: key.into(), end: Bytes::new() }
    }

    pub fn prefix(prefix: &[u8]) -> Self {
        let end = prefix.iter().rposition(|byte| *byte < u8::MAX).map(|at| [&prefix[..at], &[prefix[at] + 1]].concat());
        let start = if prefix.is_empty() { ZERO } else { Bytes::copy_from_slice(prefix) };
        KeyRange { start, end: end.map_or(ZERO, Bytes::from) }
    }

    pub fn is_one(&self) -> bool {
        self.end.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        !self.contains(&self.start)
    }

    /// The first key behind a range that is not [one key](Self::is_one), if there is any.
    pub fn bound(&self) -> Option<&[u8]> {
        (self.end != ZERO).then_some(&self.end)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_one() {
            key == self.start
        } else {
            key >= &self.start[..] && self.bound().is_none_or(|end| key < end)
        }
    }

    /// The part of a range that comes after `key`.
    #[must_use]
    pub fn after(&self, key: &[u8]) -> Self {
        KeyRange { start: [key, &[0]].concat().into(), end: self.end.clone() }
    }
}

/// What keys are sorted or compared by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Field {
    #[default]
    Key,
    Version,
    CreateRevision,
    ModRevision,
    Value,
    Lease,
}

impl Field {
    pub(crate) fn compare(self, a: &KeyValue, b: &KeyValue) -> Ordering {
        match self {
            Field::Key => a.key.cmp(&b.key),
            Field::Version => a.version.cmp(&b.version),
            Field::CreateRevision => a.create_revision.cmp(&b.create_revision),
            Field::ModRevision => a.mod_revision.cmp(&b.mod_revision),
            Field::Value => a.value.cmp(&b.value),
            Field::Lease => a.lease.cmp(&b.lease),
        }
    }
}

/// A read. The keys are filtered, then sorted, then limited. Keys that sort alike stay in their own order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub keys: KeyRange,
    /// 0 or less: the current one.
    pub revision: i64,
    /// 0: none.
    pub limit: u64,
    pub sort_by: Field,
    pub descending: bool,
    pub keys_only: bool,
    pub count_only: bool,
    /// Least and greatest value; 0: any.
    pub mod_revisions: [i64; 2],
    pub create_revisions: [i64; 2],
}

impl Range {
    pub fn of(keys: KeyRange) -> Self {
        Range { keys, ..Range::default() }
    }

    pub fn is_in_key_order(&self) -> bool {
        self.sort_by == Field::Key && !self.descending
    }

    pub fn has_filter(&self) -> bool {
        [self.mod_revisions, self.create_revisions] != [[0; 2]; 2]
    }

    /// The most keys of the reply.
    pub(crate) fn most_items(&self) -> usize {
        usize::try_from(self.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
    }

    /// Whether the reply has the first keys that pass the filter, and leaves out the rest.
    pub fn is_page(&self) -> bool {
        self.limit > 0 && self.is_in_key_order()
    }

    /// Whether the reply has values, or depends on them.
    pub(crate) fn needs_values(&self) -> bool {
        !self.count_only && (!self.keys_only || self.sort_by == Field::Value)
    }

    /// Whether a [`Reading`] first finds out which keys the limit leaves, and then reads their values one by one.
    pub(crate) fn defers_values(&self) -> bool {
        let is_sorted_otherwise = !self.is_in_key_order() && self.sort_by != Field::Value;
        self.needs_values() && is_sorted_otherwise && (1..=MAX_DEFERRED).contains(&self.limit)
    }

    /// The order of the reply. A stable sort by it keeps keys that sort alike in their own order.
    pub(crate) fn compare(&self, a: &KeyValue, b: &KeyValue) -> Ordering {
        if self.descending { self.sort_by.compare(b, a) } else { self.sort_by.compare(a, b) }
    }

    pub(crate) fn admits(&self, create_revision: i64, mod_revision: i64) -> bool {
        let is_within =
            |revision, [least, most]: [i64; 2]| (least == 0 || revision >= least) && (most == 0 || revision <= most);
        !self.count_only
            && is_within(mod_revision, self.mod_revisions)
            && is_within(create_revision, self.create_revisions)
    }
}

/// Checks that a read's revision is among those from the `oldest` to the `current` one.
pub(crate) fn check_revision(revision: i64, oldest: i64, current: i64) -> Result<(), Failure> {
    match revision {
        _ if revision > current => Err(Failure::FutureRevision),
        _ if revision < oldest => Err(Failure::Compacted),
        _ => Ok(()),
    }
}

/// As much of a range as can be read without holding up writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slice {
    /// The revision that was read.
    pub revision: i64,
    /// The keys that pass the filter, in their own order. Those that the limit is going to cut off may lack their values.
    pub items: Vec<KeyValue>,
    /// The keys in the slice, whatever the filter.
    pub count: u64,
    /// Where the next slice begins, if there is one.
    pub next: Option<Bytes>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeReply {
    pub items: Vec<KeyValue>,
    /// Whether the limit has left out keys.
    pub more: bool,
    /// The keys in the whole range, whatever filter and limit.
    pub count: u64,
}

/// A range that is being read, slice by slice, at one revision.
#[derive(Debug)]
pub struct Reading {
    limit: usize,
    /// The rest of the range.
    rest: Range,
    is_done: bool,
    reply: RangeReply,
    bytes: usize,
    /// The keys from this one on were read without their values.
    deferred_from: Option<Bytes>,
    /// After the last slice: the positions of the items that lack their values, and the read for each.
    lacking: Vec<(usize, Range)>,
}

impl Reading {
    pub fn new(range: Range) -> Self {
        let limit = range.most_items();
        let reply = RangeReply::default();
        Reading { limit, rest: range, is_done: false, reply, bytes: 0, deferred_from: None, lacking: Vec::new() }
    }

    /// What to ask for next; `None` at the end.
    pub fn rest(&self) -> Option<&Range> {
        if self.is_done { self.lacking.last().map(|(_, read)| read) } else { Some(&self.rest) }
    }

    pub fn add(&mut self, slice: Slice) {
        if let Some((at, _)) = self.lacking.pop() {
            let value = slice.items.into_iter().next().unwrap_or_default().value;
            self.bytes += value.len();
            self.reply.items[at].value = value;
            return;
        }
        self.add_keys(slice);
        if !self.is_done && self.rest.defers_values() {
            self.rest.keys_only = true;
            self.deferred_from = Some(self.rest.keys.start.clone());
        } else if let Some(first) = self.deferred_from.take_if(|_| self.is_done) {
            self.rest.keys_only = false;
            let read = |key: &Bytes| Range { revision: self.rest.revision, ..Range::of(KeyRange::one(key.clone())) };
            let lacking = self.reply.items.iter().enumerate().filter(|(_, item)| item.key >= first);
            self.lacking = lacking.map(|(at, item)| (at, read(&item.key))).collect();
        }
    }

    fn add_keys(&mut self, Slice { revision, items, count, next }: Slice) {
        let Reading { limit, rest, reply, bytes, .. } = self;
        *bytes += items.iter().map(KeyValue::bytes).sum::<usize>();
        reply.count += count;
        reply.items.extend(items);
        if reply.items.len() > *limit {
            sort(rest, &mut reply.items);
            *bytes -= reply.items.drain(*limit..).map(|item| item.bytes()).sum::<usize>();
            (reply.more, rest.count_only) = (true, rest.is_in_key_order());
        } else if rest.limit > 0 && rest.is_in_key_order() {
            rest.limit = (*limit - reply.items.len()).max(1) as u64;
        }
        (rest.revision, self.is_done) = (revision, next.is_none());
        rest.keys.start = next.unwrap_or_default();
    }

    /// The [work](super::MAX_WORK) of sorting the keys that are kept, which is done again with each slice.
    pub(crate) fn sorting_work(&self) -> u64 {
        let sorts = self.rest.limit > 0 && !self.rest.is_in_key_order();
        if sorts { (self.reply.items.len() * KeyValue::OVERHEAD) as u64 } else { 0 }
    }

    /// Memory that the keys take so far.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn finish(mut self) -> RangeReply {
        sort(&self.rest, &mut self.reply.items);
        if self.rest.keys_only {
            self.reply.items.iter_mut().for_each(|item| item.value.clear());
        }
        self.reply
    }
}

fn sort(range: &Range, items: &mut [KeyValue]) {
    if !range.is_in_key_order() {
        items.sort_by(|a, b| range.compare(a, b));
    }
}
