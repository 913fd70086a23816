//! The bytes of a key's record: see the [layout](crate::db::layout).

use bytes::Bytes;
use smallvec::SmallVec;

use crate::commands::{ChangeId, KeyValue};

/// Set in the revision of a record that has a create revision, a version and a lease.
const LONG: u64 = 1 << 63;
/// Set in the revision of a record whose value is [separate](Value::Separate).
const SEPARATE: u64 = 1 << 62;

/// What is stored for a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) mod_revision: i64,
    pub(crate) create_revision: i64,
    pub(crate) version: i64,
    pub(crate) lease: i64,
    pub(crate) value: Value<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Value<'a> {
    Inline(&'a [u8]),
    /// It is stored once, under the change that has put it. That has this number within the record's revision.
    Separate {
        number: u32,
        length: u32,
    },
}

impl Default for Value<'_> {
    fn default() -> Self {
        Value::Inline(&[])
    }
}

/// The bytes of a record between its first number and its inline value.
pub(crate) type Numbers = SmallVec<u8, 32>;

impl<'a> Record<'a> {
    pub(crate) fn decode(stored: &'a [u8]) -> Option<Self> {
        let (first, rest) = stored.split_first_chunk()?;
        Self::of_parts(u64::from_be_bytes(*first), rest)
    }

    /// Decodes the first number of a record, and the bytes behind it.
    #[inline]
    pub(crate) fn of_parts(first: u64, mut rest: &'a [u8]) -> Option<Self> {
        let mod_revision = (first & !(LONG | SEPARATE)).cast_signed();
        let [mut create_revision, mut version, mut lease] = [mod_revision, 1, 0];
        if first & LONG != 0 {
            let numbers;
            (numbers, rest) = rest.split_first_chunk::<24>()?;
            [create_revision, version, lease] = [0, 1, 2].map(|at| i64::from_be_bytes(numbers.as_chunks().0[at]));
        }
        let value = match rest.as_chunks() {
            _ if first & SEPARATE == 0 => Value::Inline(rest),
            ([number, length], []) => {
                Value::Separate { number: u32::from_be_bytes(*number), length: u32::from_be_bytes(*length) }
            }
            _ => return None,
        };
        Some(Record { mod_revision, create_revision, version, lease, value })
    }

    /// The first number, the further ones, and the [inline value](Self::inline_value).
    pub(crate) fn to_parts(self) -> (u64, Numbers, &'a [u8]) {
        let Record { mod_revision, create_revision, version, lease, value } = self;
        let (mut first, mut numbers) = (mod_revision.cast_unsigned(), Numbers::new());
        if (create_revision, version, lease) != (mod_revision, 1, 0) {
            first |= LONG;
            numbers.extend_from_slice_copy([create_revision, version, lease].map(i64::to_be_bytes).as_flattened());
        }
        if let Value::Separate { number, length } = value {
            first |= SEPARATE;
            numbers.extend_from_slice_copy([number, length].map(u32::to_be_bytes).as_flattened());
        }
        (first, numbers, self.inline_value())
    }

    /// The bytes of the value that are read and copied with the record: none if it is separate.
    pub(crate) fn inline_value(self) -> &'a [u8] {
        match self.value {
            Value::Inline(value) => value,
            Value::Separate { .. } => &[],
        }
    }

    pub(crate) fn value_len(self) -> usize {
        match self.value {
            Value::Inline(value) => value.len(),
            Value::Separate { length, .. } => length as usize,
        }
    }

    /// Where its value is, if that is separate.
    pub(crate) fn value_id(self) -> Option<ChangeId> {
        match self.value {
            Value::Inline(_) => None,
            Value::Separate { number, .. } => Some(ChangeId { revision: self.mod_revision, number }),
        }
    }

    pub(crate) fn to_key_value(self, key: &[u8], value: Bytes) -> KeyValue {
        let Record { mod_revision, create_revision, version, lease, .. } = self;
        KeyValue { key: Bytes::copy_from_slice(key), value, create_revision, mod_revision, version, lease }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Directories and snapshots hold these bytes: a change here is a change of format.
    #[test]
    fn the_encoding_is_fixed() {
        let value = Value::Inline(b"value");
        let short = Record { mod_revision: 7, create_revision: 7, version: 1, lease: 0, value };
        let long = Record { create_revision: 2, version: 3, lease: -1, ..short };
        let numbers = b"\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\xff\xff\xff\xff\xff\xff\xff\xff";
        let (separate, place) = (Value::Separate { number: 4, length: 5 }, b"\0\0\0\x04\0\0\0\x05");
        let cases: [(Record<'_>, &[&[u8]]); 4] = [
            (short, &[b"\0\0\0\0\0\0\0\x07value"]),
            (long, &[b"\x80\0\0\0\0\0\0\x07", numbers, b"value"]),
            (Record { value: separate, ..short }, &[b"\x40\0\0\0\0\0\0\x07", place]),
            (Record { value: separate, ..long }, &[b"\xc0\0\0\0\0\0\0\x07", numbers, place]),
        ];
        for (record, expected) in cases {
            let (first, numbers, value) = record.to_parts();
            let stored = [&first.to_be_bytes(), &numbers[..], value].concat();
            assert_eq!((&stored, Record::decode(&stored)), (&expected.concat(), Some(record)));
        }
        for first in [LONG, SEPARATE] {
            assert_eq!(Record::of_parts(first | 7, b"short"), None);
        }
    }
}
