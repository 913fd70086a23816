//! The union of some ranges of keys.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;

use super::KeyRange;

/// The key before which a range ends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    Before(Bytes),
    Never,
}

impl End {
    pub(crate) fn of(keys: &KeyRange) -> Self {
        match keys.bound() {
            _ if keys.is_one() => End::Before(keys.after(&keys.start).start),
            Some(_) => End::Before(keys.end.clone()),
            None => End::Never,
        }
    }

    pub(crate) fn key(&self) -> Option<&[u8]> {
        match self {
            End::Before(end) => Some(end),
            End::Never => None,
        }
    }

    fn is_after(&self, key: &[u8]) -> bool {
        self.key().is_none_or(|end| key < end)
    }
}

/// The end of each range by its start. The ranges do not overlap.
#[derive(Debug, Default)]
pub(crate) struct KeySet(BTreeMap<Bytes, End>);

impl KeySet {
    pub(crate) fn insert(&mut self, keys: &KeyRange) {
        if keys.is_empty() {
            return;
        }
        let mut end = End::of(keys);
        let start = self.start_of(&keys.start).unwrap_or(&keys.start).clone();
        while let Some(covered) = self.0.range(start.clone()..).next().map(|(next, _)| next.clone())
            && end.is_after(&covered)
            && let Some(other) = self.0.remove(&covered)
        {
            end = end.max(other);
        }
        self.0.insert(start, end);
    }

    /// The start of the range that has this key.
    fn start_of(&self, key: &[u8]) -> Option<&Bytes> {
        let (start, end) = self.0.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        end.is_after(key).then_some(start)
    }

    /// The end of the range that has this key.
    pub(crate) fn end_of(&self, key: &[u8]) -> Option<&End> {
        let (_, end) = self.0.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        end.is_after(key).then_some(end)
    }

    /// The first key of each range, and the key before which it ends. They ascend.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.0.iter().map(|(start, end)| (&start[..], end.key()))
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.start_of(key).is_some()
    }
}

impl<'a> FromIterator<&'a KeyRange> for KeySet {
    fn from_iter<I: IntoIterator<Item = &'a KeyRange>>(ranges: I) -> Self {
        let mut set = KeySet::default();
        ranges.into_iter().for_each(|keys| set.insert(keys));
        set
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(0..4u8, 0..3).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn it_has_the_keys_of_its_ranges(ranges in prop::collection::vec((key(), key()), 0..6), key in key()) {
            let ranges: Vec<_> = ranges.into_iter().map(|(start, end)| KeyRange { start, end }).collect();
            let set: KeySet = ranges.iter().collect();
            prop_assert_eq!(set.contains(&key), ranges.iter().any(|keys| keys.contains(&key)));
        }
    }
}
