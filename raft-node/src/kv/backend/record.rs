//! The bytes of a key's record: see the [layout](crate::kv::db::layout).

use bytes::Bytes;

use crate::kv::history::KeyValue;

/// Set in the revision of a record that has a create revision, a version and a lease.
const LONG: u64 = 1 << 63;

/// What is stored for a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) mod_revision: i64,
    pub(crate) create_revision: i64,
    pub(crate) version: i64,
    pub(crate) lease: i64,
    pub(crate) value: &'a [u8],
}

impl<'a> Record<'a> {
    pub(crate) fn decode(stored: &'a [u8]) -> Option<Self> {
        let (first, rest) = stored.split_first_chunk()?;
        Self::of_parts(u64::from_be_bytes(*first), rest)
    }

    /// Decodes the first number of a record, and the bytes behind it.
    #[inline]
    pub(crate) fn of_parts(first: u64, rest: &'a [u8]) -> Option<Self> {
        let mod_revision = (first & !LONG).cast_signed();
        if first & LONG == 0 {
            return Some(Record { mod_revision, create_revision: mod_revision, version: 1, lease: 0, value: rest });
        }
        let (numbers, value) = rest.split_first_chunk::<24>()?;
        let [create_revision, version, lease] = [0, 1, 2].map(|at| i64::from_be_bytes(numbers.as_chunks().0[at]));
        Some(Record { mod_revision, create_revision, version, lease, value })
    }

    /// Returns the first number, and puts the bytes behind it into `rest`.
    pub(crate) fn to_parts(self, rest: &mut Vec<u8>) -> u64 {
        let Record { mod_revision, create_revision, version, lease, value } = self;
        let is_long = (create_revision, version, lease) != (mod_revision, 1, 0);
        rest.clear();
        if is_long {
            rest.extend_from_slice([create_revision, version, lease].map(i64::to_be_bytes).as_flattened());
        }
        rest.extend_from_slice(value);
        mod_revision.cast_unsigned() | if is_long { LONG } else { 0 }
    }

    pub(crate) fn with_key(self, key: &[u8]) -> KeyValue {
        let Record { mod_revision, create_revision, version, lease, value } = self;
        let [key, value] = [key, value].map(Bytes::copy_from_slice);
        KeyValue { key, value, create_revision, mod_revision, version, lease }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_from_before_history_was_created_at_its_revision() {
        let old = Record::decode(b"\0\0\0\0\0\0\0\x07value").unwrap();
        assert_eq!(old, Record { mod_revision: 7, create_revision: 7, version: 1, lease: 0, value: b"value" });
        for (record, length) in [(old, 5), (Record { lease: -1, ..old }, 29)] {
            let mut rest = Vec::new();
            let first = record.to_parts(&mut rest);
            assert_eq!((Record::of_parts(first, &rest), rest.len()), (Some(record), length));
        }
        assert_eq!(Record::of_parts(LONG | 7, b"short"), None);
    }
}
