//! Changes in the order of their revisions: those that the store has just made, and those in its history.

use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;

use super::layout::Undo;
use super::scan::{SLICE_BYTES, SLICE_KEYS, SLICE_RECORDS};
use super::{Mvcc, Stop};
use crate::backend::{Backend, Record, Source, Tag};
use crate::base::error::KvError;
use crate::base::feed::{BATCH_BYTES, Batch, Detail};
use crate::commands::{Change, ChangeId, ChangeSlice, Changes, Failure, KeyRange, KeySet, KeyValue};

/// Bytes of changes after which a slice ends with the revision. At twice as many, it ends at once.
const ANSWER_BYTES: usize = 256 << 10;

fn deleted(key: &[u8], revision: i64) -> KeyValue {
    KeyValue { key: Bytes::copy_from_slice(key), mod_revision: revision, ..KeyValue::default() }
}

impl Mvcc {
    /// Collects the changes of the entries that follow, if somebody watches.
    pub(crate) fn begin_batch(&mut self) {
        if self.is_on() {
            let from = self.state.revision + 1;
            let wanted = self.monitor.feed().wanted();
            self.batch = wanted.map(|detail| Batch { from, next: from, detail, changes: Vec::new(), bytes: 0 });
        }
    }

    /// Adds a change of the current revision to the batch. `new` has an inline value.
    pub(super) fn collect(
        &mut self,
        backend: &Backend,
        key: &[u8],
        old: Option<Record<'_>>,
        new: Option<Record<'_>>,
    ) -> Result<(), KvError> {
        let Some(batch) = &mut self.batch else { return Ok(()) };
        let current = new.map(|new| backend.key_value(key, new)).transpose()?;
        let old = old.filter(|_| batch.detail == Detail::WithPrevious);
        let change = Change {
            current: current.unwrap_or_else(|| deleted(key, self.state.revision)),
            previous: old.map(|old| backend.key_value(key, old)).transpose()?,
        };
        batch.bytes += change.bytes();
        batch.changes.push(change);
        if batch.bytes > BATCH_BYTES {
            self.batch = None;
        }
        Ok(())
    }

    pub(super) fn feed_batch(&mut self) {
        let next = self.state.revision + 1;
        if let Some(batch) = self.batch.take().filter(|batch| batch.from < next) {
            self.monitor.feed().push(Batch { next, ..batch });
        }
    }

    /// Like [`change_slice`](Self::change_slice), but with whole revisions. Without the previous values, the limits on a
    /// transaction and on a lease bound one.
    pub(super) fn changes(&self, backend: &Backend, keys: &KeyRange, from: i64) -> Result<Changes, Stop> {
        let keys = [keys].into_iter().collect();
        let mut slice = self.change_slice(backend, &keys, ChangeId::first_of(from), false)?;
        while slice.is_partial() {
            let ChangeSlice { changes, next } = self.change_slice(backend, &keys, slice.next, false)?;
            slice.changes.extend(changes);
            slice.next = next;
        }
        Ok(Changes { changes: slice.changes, next: slice.next.revision })
    }

    /// Reads the first changes of these keys, from one on.
    pub(super) fn change_slice(
        &self,
        backend: &Backend,
        keys: &KeySet,
        from: ChangeId,
        with_previous: bool,
    ) -> Result<ChangeSlice, Stop> {
        if from.revision < self.whole_from {
            return Err(Failure::Compacted.into());
        }
        let mut changes = Vec::new();
        let (mut steps, mut seen, mut kept) = (0, 0, 0);
        let visit = |name: &[u8], stored: &[u8]| {
            let (id, undo) = decode(backend, name, stored)?;
            let fill = (steps / SLICE_RECORDS).max(seen / SLICE_BYTES);
            let fill = fill.max(changes.len() / SLICE_KEYS).max(kept / ANSWER_BYTES);
            if fill >= 2 || id.number == 0 && (fill >= 1 || from.number > 0) {
                return Ok(Break(id));
            }
            steps += 1;
            seen += stored.len();
            if keys.contains(undo.key) {
                let change = self.change_of(backend, id, undo, with_previous)?;
                kept += change.bytes();
                changes.push(change);
            }
            Ok(Continue(()))
        };
        let reach = self.scanner(backend).reach_of(from.revision);
        let next = backend.walk_tag(Tag::Change, (&from.encode(), None), reach, visit)?;
        let mut next = next.unwrap_or(ChangeId::first_of(self.state.revision + 1).max(from));
        if next.revision > from.revision {
            next.number = 0;
            changes.truncate(changes.partition_point(|change| change.current.mod_revision < next.revision));
        }
        Ok(ChangeSlice { changes, next })
    }

    fn change_of(
        &self,
        backend: &Backend,
        id: ChangeId,
        undo: Undo<'_>,
        with_previous: bool,
    ) -> Result<Change, KvError> {
        let previous = backend.decode(undo.replaced.filter(|_| with_previous))?;
        let previous = previous.map(|record| backend.key_value(undo.key, record)).transpose()?;
        if undo.is_delete {
            return Ok(Change { current: deleted(undo.key, id.revision), previous });
        }
        if self.is_upgraded()
            && let Some(current) = backend.put_by(id, undo.key)?
        {
            return Ok(Change { current, previous });
        }
        let stored = self.scanner(backend).undone(undo.key, Source::stored(backend, undo.key)?, id.revision)?;
        let record = backend.decode(stored.as_deref())?.filter(|record| record.mod_revision == id.revision);
        let record = record.ok_or_else(|| backend.damaged("a value is missing in its history"))?;
        Ok(Change { current: backend.key_value(undo.key, record)?, previous })
    }
}

/// Decodes an entry under [`Tag::Change`].
pub(super) fn decode<'a>(backend: &Backend, name: &[u8], stored: &'a [u8]) -> Result<(ChangeId, Undo<'a>), KvError> {
    ChangeId::decode(name).zip(Undo::decode(stored)).ok_or_else(|| backend.damaged("a change cannot be decoded"))
}
