//! Reading the changes in the order of their revisions, and removing those that are compacted.

use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;
use raft_core::GroupId;

use super::Stop;
use super::range::{SLICE_BYTES, SLICE_KEYS};
use crate::kv::KvStore;
use crate::kv::base::error::KvError;
use crate::kv::buffer::Buffer;
use crate::kv::db::layout::{BY_KEY, CHANGE};
use crate::kv::db::record::{ChangeId, Undo, by_key};
use crate::kv::history::{Change, Changes, Failure, KeyRange, KeyValue};
use crate::kv::store::lookup::Reach;

/// Bytes of changes after which an answer ends with the revision.
const ANSWER_BYTES: usize = 256 << 10;
/// Most changes that are read on the thread of the node's loop.
const PROMPT_CHANGES: usize = 64;
/// The files are rewritten when a third of the store's size has been removed since the last time, and so many bytes.
const WORTH_FREEING: u64 = 1 << 20;

impl KvStore {
    /// Whether the changes from this revision on are few and short, and in memory.
    pub(super) fn is_recent(&self, from: i64) -> bool {
        let start = ChangeId::first_of(from).encode();
        let mut bytes = 0;
        self.flushing.is_none()
            && self.reach_of(from) == Reach::Memory
            && self.active.tagged.range(CHANGE, &start, None).enumerate().all(|(number, (_, stored))| {
                bytes += stored.map_or(0, <[u8]>::len);
                number < PROMPT_CHANGES && bytes <= ANSWER_BYTES
            })
    }

    pub(super) fn changes(&mut self, keys: &KeyRange, from: i64) -> Result<Changes, Stop> {
        if from < self.history.whole_from {
            return Err(Failure::Compacted.into());
        }
        let (mut found, mut last, mut steps, mut seen, mut kept) = (Vec::new(), 0, 0, 0, 0);
        let start = ChangeId::first_of(from).encode();
        let next = self.walk_tag(CHANGE, (&start, None), self.reach_of(from), |name, stored| {
            let (id, undo) = self.undo(name, stored)?;
            if id.revision != last && (steps >= SLICE_KEYS || seen >= SLICE_BYTES || kept >= ANSWER_BYTES) {
                return Ok(Break(id.revision));
            }
            (last, steps, seen) = (id.revision, steps + 1, seen + stored.len());
            if keys.contains(undo.key) {
                let previous = self.decode(undo.replaced)?.map(|record| record.with_key(undo.key));
                let current =
                    KeyValue { key: Bytes::copy_from_slice(undo.key), mod_revision: last, ..KeyValue::default() };
                kept += stored.len();
                found.push((Change { current, previous }, undo.is_delete));
            }
            Ok(Continue(()))
        })?;
        let mut answer =
            Changes { changes: Vec::new(), next: next.unwrap_or((self.history.state.revision + 1).max(from)) };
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
                let stored = self.stored_at(key, last)?;
                let record = self.decode(stored.as_deref())?.filter(|record| record.mod_revision == last);
                change.current = record.ok_or_else(|| self.damaged("a value is missing in its history"))?.with_key(key);
            }
            bytes += change.bytes();
            answer.changes.push(change);
        }
        Ok(answer)
    }

    /// Deletes the oldest changes through the active buffer. So no deletion is durable before the mark that allows it.
    pub(super) fn sweep(&mut self, below: i64, frees_space: bool) -> Result<bool, Stop> {
        let below = below.min(self.history.state.compacted);
        self.history.whole_from = self.history.whole_from.max(below);
        self.poll_flush()?;
        // Deletions fill the buffer as writes do, but nothing else would slow them down.
        if self.flushing.is_some() && self.is_due(0) {
            return Ok(true);
        }
        let (start, end) = (self.history.swept_to.unwrap_or(ChangeId::first_of(0)), ChangeId::first_of(below));
        let (mut old, mut bytes) = (Vec::new(), 0);
        let next = self.walk_tag(CHANGE, (&start.encode(), Some(&end.encode())), Reach::Disk, |name, stored| {
            let (id, undo) = self.undo(name, stored)?;
            if old.len() >= SLICE_KEYS / 4 || bytes >= SLICE_BYTES {
                return Ok(Break(id));
            }
            bytes += stored.len();
            old.push((id.encode(), by_key::at(undo.key, id.revision)));
            Ok(Continue(()))
        })?;
        for (change, by_key) in &old {
            self.active.tagged.erase(CHANGE, change);
            self.active.tagged.erase(BY_KEY, by_key);
        }
        self.history.swept_to = next.or((end.revision > start.revision).then_some(end)).or(self.history.swept_to);
        self.history.removed += bytes as u64;
        self.note_buffered();
        self.flush_if_due();
        let frees_space = frees_space || self.history.removed >= WORTH_FREEING.max(self.monitor.size() / 3);
        if next.is_some() || !frees_space {
            return Ok(next.is_some());
        }
        // Asked again until the deletions are in the database, and so are the writes that have made the values obsolete.
        let has_deletions = |buffer: &Buffer| buffer.tagged.begins_with_delete(CHANGE);
        let is_pending = self.history.stored_revision < below
            || has_deletions(&self.active)
            || self.flushing.as_deref().is_some_and(has_deletions);
        if !is_pending {
            self.history.removed = 0;
            self.collector.sweep_before(GroupId(self.space.0.saturating_add(1)));
        } else if self.flushing.is_none() {
            self.begin_flush();
        }
        Ok(is_pending)
    }

    fn undo<'a>(&self, name: &[u8], stored: &'a [u8]) -> Result<(ChangeId, Undo<'a>), KvError> {
        ChangeId::decode(name).zip(Undo::decode(stored)).ok_or_else(|| self.damaged("a change cannot be decoded"))
    }
}
