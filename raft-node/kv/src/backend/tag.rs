//! The keys that history keeps beside the user's.

use super::lookup::is_out_of_reach;
use super::{Backend, Reach};
use crate::base::error::KvError;
use crate::buffer::records::BufferedChange;
use crate::db::layout::{BY_KEY, CHANGE, LEASED, META, VALUE};

/// A sorted map of its own, which is flushed, cut and restored together with the user's keys. The
/// [layout](crate::db::layout) says what each holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Tag {
    Change = CHANGE,
    Leased = LEASED,
    Meta = META,
    ByKey = BY_KEY,
    Value = VALUE,
}

/// The key of history's state under [`Tag::Meta`]. A snapshot that has it needs a directory that allows history.
pub(crate) const STATE_KEY: &[u8] = b"s";
/// The key of the cluster id under [`Tag::Meta`]. A snapshot that has it needs a directory that allows separate values.
pub(crate) const CLUSTER_ID_KEY: &[u8] = b"c";
/// The key of the records of members under [`Tag::Meta`].
pub(crate) const MEMBERS_KEY: &[u8] = b"u";
/// The key of the [marks](crate::commands::Marks) under [`Tag::Meta`]. A snapshot that has it needs format 5.
pub(crate) const MARKS_KEY: &[u8] = b"x";

impl Tag {
    /// In order. The sessions lie before the last.
    pub(super) const ALL: [Tag; 5] = [Tag::Change, Tag::Leased, Tag::Meta, Tag::ByKey, Tag::Value];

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
        Ok(self.find_tagged(tag, key, Reach::Disk, |value| value.map(<[u8]>::to_vec))?.flatten())
    }

    /// Returns what `found` makes of that value. `None`: it is beyond `reach`.
    pub(super) fn find_tagged<T>(
        &self,
        tag: Tag,
        key: &[u8],
        reach: Reach,
        found: impl FnOnce(Option<&[u8]>) -> T,
    ) -> Result<Option<T>, KvError> {
        if let Some(change) = self.buffered(tag, key) {
            return Ok(Some(found(change)));
        }
        match self.db.get_pinned_opt(self.stored_key(tag.byte(), key), self.read_options(reach)) {
            Ok(stored) => Ok(Some(found(stored.as_deref()))),
            Err(error) if reach == Reach::Memory && is_out_of_reach(&error) => Ok(None),
            Err(error) => Err(self.database("reading a key", error)),
        }
    }

    /// The newest change of a key under a tag, if it is in one of the buffers.
    pub(super) fn buffered(&self, tag: Tag, key: &[u8]) -> Option<BufferedChange<'_>> {
        self.active.tagged.get(tag.byte(), key).or_else(|| self.flushing.as_ref()?.tagged.get(tag.byte(), key))
    }

    /// Sets a key under a tag, or deletes it.
    #[inline]
    pub(crate) fn set_tagged(&mut self, tag: Tag, key: &[u8], value: Option<Vec<u8>>) {
        self.active.tagged.set(tag.byte(), key, value);
    }

    /// Sets a key under a tag that has never had a value. That is much cheaper. The value comes in parts.
    #[inline]
    pub(crate) fn append_tagged(&mut self, tag: Tag, key: &[u8], value: &[&[u8]]) {
        self.active.tagged.append(tag.byte(), key, value);
    }

    /// Whether a deletion of the first keys under a tag has yet to reach the database.
    pub(crate) fn is_deleting_first(&self, tag: Tag) -> bool {
        self.active.tagged.begins_with_delete(tag.byte())
            || self.flushing.as_ref().is_some_and(|buffer| buffer.tagged.begins_with_delete(tag.byte()))
    }
}
