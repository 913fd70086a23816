//! Leaving out what is compacted: this node removes it in its own time, and snapshots never have it.
//!
//! A change below the compaction mark goes together with the value that it has replaced.

use std::ops::ControlFlow::{Break, Continue};

use super::Mvcc;
use super::changes::decode;
use super::layout::{Undo, by_key};
use super::scan::{SLICE_BYTES, SLICE_KEYS};
use crate::backend::snapshot::Filter;
use crate::backend::{Backend, Reach, Record, Tag};
use crate::base::error::KvError;
use crate::commands::ChangeId;

/// The files are rewritten when a third of the store's size has been removed since the last time, and so many bytes.
const WORTH_FREEING: u64 = 1 << 20;
/// Deleted keys are cleared out of the files when there are so many, and one for so many bytes of their range.
const LEAST_DELETED: u64 = 1000;
const BYTES_PER_DELETED: u64 = 1 << 10;

/// How far this node has come with removing, and what the files still have of that.
#[derive(Debug, Default)]
pub(super) struct Sweeping {
    /// Before this change, it has removed everything.
    to: Option<ChangeId>,
    /// Bytes that were removed since the files were last rewritten.
    removed: u64,
    deleted: Option<DeletedKeys>,
}

/// The keys whose deletes were removed. Reads of their range pass over them until its files are rewritten.
#[derive(Debug)]
struct DeletedKeys {
    count: u64,
    first: Vec<u8>,
    last: Vec<u8>,
}

impl DeletedKeys {
    fn add(&mut self, key: &[u8]) {
        self.count += 1;
        if *key < *self.first {
            key.clone_into(&mut self.first);
        } else if *key > *self.last {
            key.clone_into(&mut self.last);
        }
    }

    fn are_many(&self, backend: &Backend) -> bool {
        self.count >= LEAST_DELETED && self.count * BYTES_PER_DELETED >= backend.size_of_keys(&self.first, &self.last)
    }
}

/// What a sweep leaves to do.
pub(crate) struct Swept {
    /// It should be asked for again.
    pub(crate) has_more: bool,
    /// The store should begin a flush. None is under way.
    pub(crate) wants_flush: bool,
}

impl Mvcc {
    /// Deletes the oldest changes through the active buffer. So no deletion is durable before the mark that allows it.
    pub(crate) fn sweep(&mut self, backend: &mut Backend, below: i64, frees_space: bool) -> Result<Swept, KvError> {
        let below = below.min(self.state.compacted);
        self.whole_from = self.whole_from.max(below);
        backend.poll_flush()?;
        // Deletions fill the buffer as writes do, but nothing else would slow them down.
        if backend.is_flushing() && backend.is_due(0) {
            return Ok(Swept { has_more: true, wants_flush: false });
        }
        let has_more = self.sweeping.remove_some(backend, below)?;
        backend.note_buffered();
        let Sweeping { removed, deleted, .. } = &self.sweeping;
        let frees_space = frees_space || *removed >= WORTH_FREEING.max(self.monitor.size() / 3);
        let clears_keys = !has_more && deleted.as_ref().is_some_and(|deleted| deleted.are_many(backend));
        if has_more || !(frees_space || clears_keys) {
            return Ok(Swept { has_more, wants_flush: backend.wants_flush() });
        }
        // Asked again until the deletions are in the database, and so are the writes that have made the values obsolete.
        if self.flushed_revision(backend) < below || backend.is_deleting_first(Tag::Change) {
            return Ok(Swept { has_more: true, wants_flush: !backend.is_flushing() });
        }
        if let Some(deleted) = self.sweeping.deleted.take_if(|_| clears_keys) {
            backend.clear_deleted_keys(&deleted.first, &deleted.last);
        }
        if frees_space {
            self.sweeping.removed = 0;
            backend.reclaim_space();
        }
        Ok(Swept { has_more: false, wants_flush: backend.wants_flush() })
    }
}

impl Sweeping {
    /// Returns whether there are more changes `below` this revision.
    fn remove_some(&mut self, backend: &mut Backend, below: i64) -> Result<bool, KvError> {
        let (start, end) = (self.to.unwrap_or(ChangeId::first_of(0)), ChangeId::first_of(below));
        let (mut old, mut bytes) = (Vec::new(), 0);
        let visit = |name: &[u8], stored: &[u8]| {
            let (id, undo) = decode(backend, name, stored)?;
            if old.len() >= SLICE_KEYS / 4 || bytes >= SLICE_BYTES {
                return Ok(Break(id));
            }
            let replaced = backend.decode(undo.replaced)?.unwrap_or_default();
            bytes += stored.len();
            self.removed += (stored.len() + replaced.value_len() - replaced.inline_value().len()) as u64;
            if undo.is_delete {
                let none = || DeletedKeys { count: 0, first: undo.key.to_vec(), last: undo.key.to_vec() };
                self.deleted.get_or_insert_with(none).add(undo.key);
            }
            old.push((id, by_key::at(undo.key, id.revision), replaced.value_id()));
            Ok(Continue(()))
        };
        let next = backend.walk_tag(Tag::Change, (&start.encode(), Some(&end.encode())), Reach::Disk, visit)?;
        for (change, by_key, replaced) in old {
            backend.set_tagged(Tag::Change, &change.encode(), None);
            backend.set_tagged(Tag::ByKey, &by_key, None);
            if let Some(value) = replaced {
                backend.set_tagged(Tag::Value, &value.encode(), None);
            }
        }
        self.to = Some(next.unwrap_or(end.max(start)));
        Ok(next.is_some())
    }
}

/// Leaves out of a snapshot what a sweep would remove below this revision. So all replicas make the same one.
pub(crate) fn compacted_filter(compacted: i64) -> Filter {
    // The changes come before the values. There are only those that this node has not removed yet.
    let mut replaced = Vec::new();
    let mut is_sorted = false;
    Box::new(move |tag, key, stored| match tag {
        Tag::Change if ChangeId::decode(key).is_some_and(|change| change.revision < compacted) => {
            let record = Undo::decode(stored).and_then(|undo| Record::decode(undo.replaced?));
            replaced.extend(record.and_then(Record::value_id).map(ChangeId::encode));
            false
        }
        Tag::ByKey => by_key::revision(key).is_none_or(|revision| revision >= compacted),
        Tag::Value => {
            if !std::mem::replace(&mut is_sorted, true) {
                replaced.sort_unstable();
            }
            replaced.binary_search_by(|id| id[..].cmp(key)).is_err()
        }
        Tag::Change | Tag::Leased | Tag::Meta => true,
    })
}
