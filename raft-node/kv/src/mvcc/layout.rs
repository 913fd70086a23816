//! The bytes of what history keeps about a change: see the [layout](crate::db::layout).

/// What is stored for a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Undo<'a> {
    pub(crate) is_delete: bool,
    pub(crate) key: &'a [u8],
    /// The key's record before, as it was stored.
    pub(crate) replaced: Option<&'a [u8]>,
}

impl<'a> Undo<'a> {
    /// The bytes before the key and the replaced record.
    pub(crate) fn header(self) -> [u8; 3] {
        let [high, low] = (self.key.len() as u16).to_be_bytes();
        [self.is_delete.into(), high, low]
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let [kind @ (0 | 1), high, low, rest @ ..] = bytes else { return None };
        let (key, replaced) = rest.split_at_checked(u16::from_be_bytes([*high, *low]).into())?;
        Some(Undo { is_delete: *kind == 1, key, replaced: (!replaced.is_empty()).then_some(replaced) })
    }
}

/// Keys of the index that lists the changes of each user's key. They sort by that key, and then by revision.
pub(crate) mod by_key {
    /// Ends a user's key, in which each zero is followed by 0xff.
    const END: [u8; 2] = [0, 1];

    fn escape(key: &[u8], bytes: &mut Vec<u8>) {
        if !key.contains(&0) {
            return bytes.extend_from_slice(key);
        }
        for &byte in key {
            bytes.push(byte);
            if byte == 0 {
                bytes.push(u8::MAX);
            }
        }
    }

    /// Comes before the changes of `key`, and after those of all keys before it.
    pub(crate) fn before(key: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        escape(key, &mut bytes);
        bytes
    }

    pub(crate) fn at(key: &[u8], revision: i64) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(key.len() + END.len() + size_of::<i64>());
        write_at(key, revision, &mut bytes);
        bytes
    }

    /// Replaces `bytes` by what [`at`] returns.
    pub(crate) fn write_at(key: &[u8], revision: i64, bytes: &mut Vec<u8>) {
        bytes.clear();
        escape(key, bytes);
        bytes.extend_from_slice(&END);
        bytes.extend_from_slice(&revision.to_be_bytes());
    }

    /// Comes after the changes of `key`, and before those of all keys after it.
    pub(crate) fn after(key: &[u8]) -> Vec<u8> {
        at(key, -1)
    }

    /// The part of an entry's name that all changes of its key have in common.
    pub(crate) fn stem(bytes: &[u8]) -> &[u8] {
        &bytes[..bytes.len().saturating_sub(size_of::<i64>())]
    }

    pub(crate) fn revision(bytes: &[u8]) -> Option<i64> {
        bytes.last_chunk().map(|revision| i64::from_be_bytes(*revision))
    }

    pub(crate) fn key(bytes: &[u8]) -> Option<Vec<u8>> {
        let mut escaped = bytes.split_last_chunk::<8>()?.0.strip_suffix(&END)?.iter();
        let mut key = Vec::with_capacity(escaped.len());
        while let Some(&byte) = escaped.next() {
            (byte != 0 || escaped.next() == Some(&u8::MAX)).then(|| key.push(byte))?;
        }
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_sort_by_key_and_then_by_revision() {
        let keys: [&[u8]; 8] = [b"\0", b"\0\0", b"\0\x01", b"\0\xff", b"a", b"a\0", b"a\x01", b"\xff"];
        let places =
            |key: &[u8]| [by_key::before(key), by_key::at(key, 1), by_key::at(key, i64::MAX), by_key::after(key)];
        assert!(keys.into_iter().flat_map(places).is_sorted_by(|a, b| a < b));
        for key in keys {
            let bytes = by_key::at(key, 7);
            assert_eq!((by_key::key(&bytes).as_deref(), by_key::revision(&bytes)), (Some(key), Some(7)));
        }
    }
}
