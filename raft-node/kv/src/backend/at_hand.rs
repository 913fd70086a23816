//! Whether a read would take only microseconds and need no disk, so that the node's loop may do it.
//!
//! No answer here is certain: a block may leave RocksDB's cache before it is read.

use std::cell::Cell;
use std::ops::ControlFlow::{Break, Continue};

use rocksdb::ReadTier;

use super::walk::{options_before, stored_end, walk};
use super::{Backend, Bounds, Reach, Record, Tag};
use crate::buffer::{Changed, newest};
use crate::db::layout::DATA;

/// Longest value that is copied in microseconds, in bytes.
pub(crate) const SHORT_VALUE: usize = 16 << 10;
/// Most deleted keys that a walk passes in the buffers, and in a row in the database.
const MOST_DELETED: usize = 64;
/// Most keys of an excerpt that is copied in microseconds, and their most bytes.
const EXCERPT_KEYS: usize = 256;
const EXCERPT_BYTES: usize = 256 << 10;

impl Backend {
    /// Whether a key can be found without a look at the disk.
    pub(crate) fn is_key_at_hand(&self, key: &[u8]) -> bool {
        self.is_known_and(key, |_| true)
    }

    /// Whether history can copy a key's record in microseconds, and `with_value` also a value that is separate.
    pub(crate) fn is_short_and_cached(&self, key: &[u8], with_value: bool) -> bool {
        self.is_known_and(key, |record| record.is_none_or(|record| self.is_record_at_hand(record, with_value)))
    }

    /// The same for a record that has been found.
    pub(crate) fn is_record_at_hand(&self, record: Record<'_>, with_value: bool) -> bool {
        match record.value_id() {
            Some(_) if !with_value || record.value_len() == 0 => true,
            _ if record.value_len() > SHORT_VALUE => false,
            // A value that is in RocksDB's cache has been read, and so is likely to be in ours.
            Some(id) => self.value_cache.get(id).is_some() || self.buffered(Tag::Value, &id.encode()).is_some(),
            None => true,
        }
    }

    /// Whether it is known without the disk what record a key has, if any, and that `suits`.
    pub(crate) fn is_known_and(&self, key: &[u8], suits: impl FnOnce(Option<Record<'_>>) -> bool) -> bool {
        if let Some(change) = self.changed(key) {
            return suits(change.and_then(Record::decode));
        }
        if let Some(known) = self.known(key) {
            return suits(known.value().and_then(|(first, rest)| Record::of_parts(first, rest)));
        }
        let found = self.db.get_pinned_opt(self.stored_key(DATA, key), self.read_options(Reach::Memory));
        found.is_ok_and(|stored| suits(stored.as_deref().and_then(Record::decode)))
    }

    /// Whether the user's keys of a range can be walked without the disk, and each record `suits`. That must also
    /// limit their number.
    pub(crate) fn are_keys_at_hand(&self, (start, end): Bounds<'_>, mut suits: impl FnMut(Record<'_>) -> bool) -> bool {
        if !self.active.is_quick_to_scan() || self.flushing.as_ref().is_some_and(|buffer| !buffer.is_quick_to_scan()) {
            return false;
        }
        let older = self.flushing.iter().flat_map(|buffer| buffer.range(start, end));
        let changes = newest(self.active.range(start, end), older);
        self.is_walk_at_hand(DATA, (start, end), changes, |_, stored| Record::decode(stored).is_some_and(&mut suits))
    }

    /// The same for the keys of a lease.
    pub(crate) fn are_leased_at_hand(&self, bounds: Bounds<'_>, mut suits: impl FnMut(&[u8]) -> bool) -> bool {
        let tag = Tag::Leased.byte();
        self.is_walk_at_hand(tag, bounds, self.tagged_changes(tag, bounds), |name, _| suits(name))
    }

    /// Whether an [excerpt](Self::excerpt) of these ranges of keys is made in microseconds.
    pub(crate) fn is_excerpt_short<'a>(&'a self, mut keys: impl Iterator<Item = Bounds<'a>>) -> bool {
        let (mut count, mut bytes) = (0, 0);
        let mut fits = |(key, change): Changed<'_>| {
            count += 1;
            bytes += key.len() + change.map_or(0, <[u8]>::len);
            count <= EXCERPT_KEYS && bytes <= EXCERPT_BYTES
        };
        keys.all(|(start, end)| self.active.is_quick_to_scan() && self.active.range(start, end).all(&mut fits))
    }

    fn is_walk_at_hand<'a>(
        &self,
        tag: u8,
        (start, end): Bounds<'_>,
        changes: impl Iterator<Item = Changed<'a>>,
        mut suits: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> bool {
        let deleted = Cell::new(0);
        let changes = changes.take_while(|(_, change)| {
            deleted.set(deleted.get() + usize::from(change.is_none()));
            deleted.get() <= MOST_DELETED
        });
        let mut options = options_before(stored_end(self.space, tag, end));
        options.set_read_tier(ReadTier::BlockCache);
        options.set_max_skippable_internal_keys(MOST_DELETED as u64);
        let mut stored = self.db.raw_iterator_opt(options);
        stored.seek(self.stored_key(tag, start));
        let ended = walk(changes, &mut stored, |key, value| if suits(key, value) { Continue(()) } else { Break(()) });
        matches!(ended, Ok(None)) && deleted.get() <= MOST_DELETED
    }
}
