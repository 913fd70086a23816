//! The keys that history keeps beside the user's.

use super::Backend;
use crate::kv::base::error::KvError;
use crate::kv::db::layout::{BY_KEY, CHANGE, LEASED, META};

/// A sorted map of its own, which is flushed, cut and restored together with the user's keys. The
/// [layout](crate::kv::db::layout) says what each holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Tag {
    Change = CHANGE,
    Leased = LEASED,
    Meta = META,
    ByKey = BY_KEY,
}

/// The key of history's state under [`Tag::Meta`]. A snapshot that has it needs a directory that allows history.
pub(crate) const STATE_KEY: &[u8] = b"s";

impl Tag {
    /// In order. They lie between the user's keys and the sessions.
    pub(super) const ALL: [Tag; 4] = [Tag::Change, Tag::Leased, Tag::Meta, Tag::ByKey];

    /// Stands for the tag in the database and in snapshots.
    pub(crate) fn byte(self) -> u8 {
        self as u8
    }

    pub(crate) fn of(byte: u8) -> Option<Tag> {
        Tag::ALL.into_iter().find(|tag| tag.byte() == byte)
    }
}

impl Backend {
    /// The value of a key under a tag.
    pub(crate) fn tagged(&self, tag: Tag, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        let tag = tag.byte();
        match self.active.tagged.get(tag, key).or_else(|| self.flushing.as_ref()?.tagged.get(tag, key)) {
            Some(change) => Ok(change.map(<[u8]>::to_vec)),
            None => self.in_database(tag, key),
        }
    }

    /// Sets a key under a tag, or deletes it.
    #[inline]
    pub(crate) fn set_tagged(&mut self, tag: Tag, key: &[u8], value: Option<Vec<u8>>) {
        self.active.tagged.set(tag.byte(), key, value);
    }

    /// Deletes a key that is only ever set once. If that has not been written out, the database never hears of it.
    pub(crate) fn erase_tagged(&mut self, tag: Tag, key: &[u8]) {
        self.active.tagged.erase(tag.byte(), key);
    }

    /// The lengths of the values that were set under a tag since the last flush began, from the key `start` on. A
    /// deletion has length 0.
    pub(crate) fn buffered_lengths(&self, tag: Tag, start: &[u8]) -> impl Iterator<Item = usize> {
        self.active.tagged.range(tag.byte(), start, None).map(|(_, value)| value.map_or(0, <[u8]>::len))
    }

    /// Whether a deletion of the first keys under a tag has yet to reach the database.
    pub(crate) fn is_deleting_first(&self, tag: Tag) -> bool {
        self.active.tagged.begins_with_delete(tag.byte())
            || self.flushing.as_ref().is_some_and(|buffer| buffer.tagged.begins_with_delete(tag.byte()))
    }
}
