//! Reading the changes in the order of their revisions, and removing those that are compacted.

use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;

use super::layout::{ChangeId, Undo, by_key};
use super::range::{SLICE_BYTES, SLICE_KEYS};
use super::{Mvcc, Stop};
use crate::kv::backend::{Backend, Reach, Tag};
use crate::kv::base::error::KvError;
use crate::kv::history::{Change, Changes, Failure, KeyRange, KeyValue};

/// Bytes of changes after which an answer ends with the revision.
const ANSWER_BYTES: usize = 256 << 10;
/// Most changes that are read on the thread of the node's loop.
const PROMPT_CHANGES: usize = 64;
/// The files are rewritten when a third of the store's size has been removed since the last time, and so many bytes.
const WORTH_FREEING: u64 = 1 << 20;

/// What a sweep leaves to do.
pub(super) struct Swept {
    /// It should be asked for again.
    pub(super) has_more: bool,
    /// The store should begin a flush. None is under way.
    pub(super) wants_flush: bool,
}

impl Mvcc {
    /// Whether the changes from this revision on are few and short, and in memory.
    pub(super) fn is_recent(&self, backend: &Backend, from: i64) -> bool {
        let start = ChangeId::first_of(from).encode();
        let mut bytes = 0;
        !backend.is_flushing()
            && self.reach_of(backend, from) == Reach::Memory
            && backend.buffered_lengths(Tag::Change, &start).enumerate().all(|(number, length)| {
                bytes += length;
                number < PROMPT_CHANGES && bytes <= ANSWER_BYTES
            })
    }

    pub(super) fn changes(&self, backend: &mut Backend, keys: &KeyRange, from: i64) -> Result<Changes, Stop> {
        if from < self.whole_from {
            return Err(Failure::Compacted.into());
        }
        let (mut found, mut last, mut steps, mut seen, mut kept) = (Vec::new(), 0, 0, 0, 0);
        let start = ChangeId::first_of(from).encode();
        let next = backend.walk_tag(Tag::Change, (&start, None), self.reach_of(backend, from), |name, stored| {
            let (id, undo) = undo(backend, name, stored)?;
            if id.revision != last && (steps >= SLICE_KEYS || seen >= SLICE_BYTES || kept >= ANSWER_BYTES) {
                return Ok(Break(id.revision));
            }
            (last, steps, seen) = (id.revision, steps + 1, seen + stored.len());
            if keys.contains(undo.key) {
                let previous = backend.decode(undo.replaced)?.map(|record| record.with_key(undo.key));
                let current =
                    KeyValue { key: Bytes::copy_from_slice(undo.key), mod_revision: last, ..KeyValue::default() };
                kept += stored.len();
                found.push((Change { current, previous }, undo.is_delete));
            }
            Ok(Continue(()))
        })?;
        let mut answer = Changes { changes: Vec::new(), next: next.unwrap_or((self.state.revision + 1).max(from)) };
        let (mut last, mut bytes) = (0, 0);
        for (mut change, is_delete) in found {
            let KeyValue { key, mod_revision, .. } = &change.current;
            // Only now are the sizes of the new values known.
            if *mod_revision != last && bytes >= ANSWER_BYTES {
                answer.next = *mod_revision;
                break;
            }
            last = *mod_revision;
            if !is_delete {
                let stored = self.stored_at(backend, key, last)?;
                let record = backend.decode(stored.as_deref())?.filter(|record| record.mod_revision == last);
                change.current =
                    record.ok_or_else(|| backend.damaged("a value is missing in its history"))?.with_key(key);
            }
            bytes += change.bytes();
            answer.changes.push(change);
        }
        Ok(answer)
    }

    /// Deletes the oldest changes through the active buffer. So no deletion is durable before the mark that allows it.
    pub(super) fn sweep(&mut self, backend: &mut Backend, below: i64, frees_space: bool) -> Result<Swept, KvError> {
        let below = below.min(self.state.compacted);
        self.whole_from = self.whole_from.max(below);
        backend.poll_flush()?;
        // Deletions fill the buffer as writes do, but nothing else would slow them down.
        if backend.is_flushing() && backend.is_due(0) {
            return Ok(Swept { has_more: true, wants_flush: false });
        }
        let (start, end) = (self.swept_to.unwrap_or(ChangeId::first_of(0)), ChangeId::first_of(below));
        let (mut old, mut bytes) = (Vec::new(), 0);
        let next =
            backend.walk_tag(Tag::Change, (&start.encode(), Some(&end.encode())), Reach::Disk, |name, stored| {
                let (id, undo) = undo(backend, name, stored)?;
                if old.len() >= SLICE_KEYS / 4 || bytes >= SLICE_BYTES {
                    return Ok(Break(id));
                }
                bytes += stored.len();
                old.push((id.encode(), by_key::at(undo.key, id.revision)));
                Ok(Continue(()))
            })?;
        for (change, by_key) in &old {
            backend.erase_tagged(Tag::Change, change);
            backend.erase_tagged(Tag::ByKey, by_key);
        }
        self.swept_to = next.or((end.revision > start.revision).then_some(end)).or(self.swept_to);
        self.removed += bytes as u64;
        backend.note_buffered();
        let frees_space = frees_space || self.removed >= WORTH_FREEING.max(self.monitor.size() / 3);
        if next.is_some() || !frees_space {
            return Ok(Swept { has_more: next.is_some(), wants_flush: backend.wants_flush() });
        }
        // Asked again until the deletions are in the database, and so are the writes that have made the values obsolete.
        let is_pending = self.flushed_revision(backend) < below || backend.is_deleting_first(Tag::Change);
        if !is_pending {
            self.removed = 0;
            backend.reclaim_space();
        }
        let wants_flush = backend.wants_flush() || (is_pending && !backend.is_flushing());
        Ok(Swept { has_more: is_pending, wants_flush })
    }
}

fn undo<'a>(backend: &Backend, name: &[u8], stored: &'a [u8]) -> Result<(ChangeId, Undo<'a>), KvError> {
    ChangeId::decode(name).zip(Undo::decode(stored)).ok_or_else(|| backend.damaged("a change cannot be decoded"))
}
