//! What a buffer holds of history, under the [tags](crate::kv::db::layout) between the user's keys and the sessions.
//! Unlike the user's keys it is mostly read in order, so it is kept sorted.

use std::collections::BTreeMap;

use super::records::Change;
use super::{Changed, LARGE_VALUE_BYTES};

/// Memory that an entry takes besides its bytes, roughly.
const OVERHEAD: usize = 96;

#[derive(Debug, Default)]
pub(crate) struct Tagged {
    /// By tag and key. `None`: it was deleted.
    entries: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    bytes: usize,
    had_large_values: bool,
}

fn joined(tag: u8, key: &[u8]) -> Vec<u8> {
    [&[tag], key].concat()
}

impl Tagged {
    /// Sets a key, or deletes it.
    pub(crate) fn set(&mut self, tag: u8, key: &[u8], value: Option<Vec<u8>>) {
        let length = value.as_ref().map_or(0, Vec::len);
        self.had_large_values |= length >= LARGE_VALUE_BYTES;
        self.bytes += length;
        match self.entries.insert(joined(tag, key), value) {
            Some(old) => self.bytes -= old.map_or(0, |old| old.len()),
            None => self.bytes += key.len() + OVERHEAD,
        }
    }

    /// Deletes a key that is only ever set once. If that was here, the database need not hear of it.
    pub(crate) fn erase(&mut self, tag: u8, key: &[u8]) {
        match self.entries.remove(&joined(tag, key)) {
            Some(old) => self.bytes -= key.len() + OVERHEAD + old.map_or(0, |old| old.len()),
            None => self.set(tag, key, None),
        }
    }

    /// The change of a key, if it has one here.
    pub(crate) fn get(&self, tag: u8, key: &[u8]) -> Option<Change<'_>> {
        self.entries.get(&joined(tag, key)).map(Option::as_deref)
    }

    /// Whether the first change under a tag is a deletion.
    pub(crate) fn begins_with_delete(&self, tag: u8) -> bool {
        self.range(tag, &[], None).next().is_some_and(|(_, value)| value.is_none())
    }

    /// The changes under a tag from `start` on and before `end`, in order.
    pub(crate) fn range<'a>(
        &'a self,
        tag: u8,
        start: &[u8],
        end: Option<&'a [u8]>,
    ) -> impl Iterator<Item = Changed<'a>> {
        let rest = self.entries.range(joined(tag, start)..).map(|(key, value)| (key, value.as_deref()));
        rest.map_while(move |(key, value)| {
            let key = key.strip_prefix(&[tag]).filter(|key| end.is_none_or(|end| *key < end))?;
            Some((key, value))
        })
    }

    /// All changes in order, each with its tag as the first byte of the key.
    pub(crate) fn all(&self) -> impl Iterator<Item = Changed<'_>> {
        self.entries.iter().map(|(key, value)| (&key[..], value.as_deref()))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn had_large_values(&self) -> bool {
        self.had_large_values
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}
