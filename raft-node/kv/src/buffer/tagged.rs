//! What a buffer holds of history, under the [tags](crate::db::layout) beside the user's keys and the sessions.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use super::list::List;
use super::records::BufferedChange;
use super::{Changed, LARGE_VALUE_BYTES, newest};

/// Memory that an entry of a map takes besides its bytes, roughly.
const OVERHEAD: usize = 96;

/// The changes under one tag. Those that were `set` count before those that were `appended`.
#[derive(Debug, Default)]
struct Section {
    /// `None`: the key was deleted.
    set: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    appended: List,
}

#[derive(Debug, Default)]
pub(crate) struct Tagged {
    sections: BTreeMap<u8, Section>,
    /// Of all that was set.
    set_bytes: usize,
    had_large_values: bool,
}

fn present<'a>((key, value): (&'a [u8], &'a [u8])) -> Changed<'a> {
    (key, Some(value))
}

fn borrowed<'a>((key, value): (&'a Vec<u8>, &'a Option<Vec<u8>>)) -> Changed<'a> {
    (key, value.as_deref())
}

impl Tagged {
    /// An empty one to follow this one.
    pub(super) fn next(&self) -> Self {
        let next = |section: &Section| Section { set: BTreeMap::new(), appended: section.appended.next() };
        Tagged { sections: self.sections.iter().map(|(tag, it)| (*tag, next(it))).collect(), ..Tagged::default() }
    }

    /// Sets a key, or deletes it.
    pub(crate) fn set(&mut self, tag: u8, key: &[u8], value: Option<Vec<u8>>) {
        self.set_bytes += value.as_ref().map_or(0, Vec::len);
        match self.sections.entry(tag).or_default().set.insert(key.to_vec(), value) {
            Some(old) => self.set_bytes -= old.map_or(0, |old| old.len()),
            None => self.set_bytes += key.len() + OVERHEAD,
        }
    }

    /// Sets a key that has never had a value. That is much cheaper. The value comes in parts.
    pub(crate) fn append(&mut self, tag: u8, key: &[u8], value: &[&[u8]]) {
        self.had_large_values |= value.iter().map(|part| part.len()).sum::<usize>() >= LARGE_VALUE_BYTES;
        self.sections.entry(tag).or_default().appended.append(key, value);
    }

    /// The change of a key, if it has one here.
    pub(crate) fn get(&self, tag: u8, key: &[u8]) -> Option<BufferedChange<'_>> {
        let section = self.sections.get(&tag)?;
        section.set.get(key).map(Option::as_deref).or_else(|| section.appended.get(key).map(Some))
    }

    /// Whether the first key that was set under a tag was deleted.
    pub(crate) fn begins_with_delete(&self, tag: u8) -> bool {
        self.sections.get(&tag).and_then(|section| section.set.values().next()).is_some_and(Option::is_none)
    }

    /// The changes under a tag from `start` on and before `end`, in order.
    pub(crate) fn range<'a>(
        &'a self,
        tag: u8,
        start: &[u8],
        end: Option<&'a [u8]>,
    ) -> impl Iterator<Item = Changed<'a>> {
        let rest = self.sections.get(&tag).map(|section| {
            let set = section.set.range::<[u8], _>((Included(start), Unbounded));
            newest(set.map(borrowed), section.appended.starting_at(start).map(present))
        });
        rest.into_iter().flatten().take_while(move |(key, _)| end.is_none_or(|end| *key < end))
    }

    /// All changes under a tag, in order.
    pub(crate) fn in_order(&self, tag: u8) -> impl Iterator<Item = Changed<'_>> {
        let section = self.sections.get(&tag).into_iter();
        section.flat_map(|it| newest(it.set.iter().map(borrowed), it.appended.in_order().map(present)))
    }

    /// All that was appended under a tag, also what has been deleted since.
    pub(crate) fn list(&self, tag: u8) -> Option<&List> {
        self.sections.get(&tag).map(|section| &section.appended)
    }

    /// The first key that was appended under a tag, and the bytes of all.
    pub(crate) fn appended(&self, tag: u8) -> Option<(&[u8], usize)> {
        let list = self.list(tag)?;
        Some((list.first_key()?, list.bytes()))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.set_bytes + self.sections.values().map(|section| section.appended.bytes()).sum::<usize>()
    }

    pub(crate) fn had_large_values(&self) -> bool {
        self.had_large_values
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes() == 0
    }
}
