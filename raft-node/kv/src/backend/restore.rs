//! Replacing the state by a snapshot, and clearing away the spaces that do not count.

use std::sync::Arc;

use raft_core::{GroupId, LogId, LogIndex, Membership, SnapshotMeta, Term};
use rocksdb::{DB, WriteBatch};

use super::{Backend, CLUSTER_ID_KEY, MARKS_KEY, STATE_KEY, StagedFiles};
use crate::base::error::KvError;
use crate::base::identity::{HISTORY, MARKS, RESTORED, SEPARATE_VALUES};
use crate::buffer::Buffer;
use crate::db::layout::{META, PREFIX, applied_entry, group_key, write_options};
use crate::db::open::{encode_identity, identity_key};

/// Key of the record that says which space counts, and which snapshot the state came from.
const RESTORED_KEY: [u8; PREFIX] = [0, 0, 0, 0, 0, 0, 0, 0, b'r'];

impl Backend {
    /// The snapshot that the state was restored from, if any.
    pub(crate) fn restored(&self) -> Option<&SnapshotMeta> {
        self.restored.as_ref()
    }

    /// Replaces the state by a snapshot that was made into files. The old one stays on the disk until
    /// [`clear_after_restore`](Self::clear_after_restore).
    pub(crate) fn restore(&mut self, meta: &SnapshotMeta, (space, files): StagedFiles) -> Result<(), KvError> {
        self.finish_flush()?;
        self.views.outdate();
        files.ingest_anywhere(&self.db).map_err(|error| error.of_store(&self.dir, "restoring"))?;
        self.switch(space, meta)?;
        // From here on the new state counts, and nothing of the old one must be written any more.
        self.views.leave_active(self.active.bytes());
        self.active = Buffer::default();
        self.note_buffered();
        self.recent.expire();
        self.written_records.expire();
        // Views of the old state keep the old cache, which stays empty.
        self.value_cache.set_limit(0);
        self.value_cache = Arc::default();
        self.fit_value_cache();
        self.replay_bytes = 0;
        self.cut_is_wanted = false;
        self.space = space;
        self.restored = Some(meta.clone());
        self.flushed = meta.last.index;
        Ok(())
    }

    /// Makes the state count as restored from a snapshot of itself that ends with `meta`. All of it must be flushed.
    pub(crate) fn skip_to(&mut self, meta: &SnapshotMeta) -> Result<(), KvError> {
        self.switch(self.space, meta)?;
        self.restored = Some(meta.clone());
        self.flushed = meta.last.index;
        Ok(())
    }

    /// Deletes the state that was replaced.
    pub(crate) fn clear_after_restore(&self) -> Result<(), KvError> {
        // Only when the tombstones are in a file does RocksDB give back the room of the old state, which the next
        // snapshot may need.
        let cleared = clear_other_spaces(&self.db, self.space).and_then(|()| self.db.flush());
        self.collector.sweep_before(self.space);
        cleared.map_err(|e| self.database("clearing away", e))
    }

    /// Deletes what a crash during or after a restore has left.
    pub(crate) fn clear_after_open(&self) -> Result<(), KvError> {
        // In this order: dropping a file may remove a tombstone, but not the data that it deletes. Clearing deletes
        // such data again.
        drop_files_of_other_spaces(&self.db, self.space)
            .and_then(|()| clear_other_spaces(&self.db, self.space))
            .map_err(|e| self.database("clearing away", e))?;
        if self.restored.is_some() {
            // The node may have stopped before that was done.
            self.collector.sweep_before(self.space);
        }
        Ok(())
    }

    /// Makes `space` the one that counts, durably. One batch says so, together with the applied index.
    ///
    /// There is no write-ahead log, so what is flushed after the data is durable after them. The directory's format is
    /// raised, since an older version could not know which space counts.
    pub(super) fn switch(&self, space: GroupId, meta: &SnapshotMeta) -> Result<(), KvError> {
        let mut batch = WriteBatch::default();
        let (key, value) = applied_entry(space, meta.last);
        batch.put(key, value);
        batch.put(RESTORED_KEY, encode_restored(space, meta));
        let failed = |e| self.database("switching to what was restored", e);
        let mut format = self.format()?.max(RESTORED);
        for (key, needed) in [(STATE_KEY, HISTORY), (CLUSTER_ID_KEY, SEPARATE_VALUES), (MARKS_KEY, MARKS)] {
            if self.db.get_pinned([&group_key(space, META), key].concat()).map_err(failed)?.is_some() {
                format = format.max(needed);
            }
        }
        batch.put(identity_key(), encode_identity(&self.identity, format));
        self.db.write_opt(batch, &write_options()).map_err(failed)?;
        self.db.flush().map_err(failed)
    }

    pub(super) fn read_space(&self) -> Result<(GroupId, Option<SnapshotMeta>), KvError> {
        match self.db.get_pinned(RESTORED_KEY).map_err(|e| self.database("reading where it came from", e))? {
            None => Ok((GroupId::FIRST, None)),
            Some(value) => match decode_restored(&value) {
                Some((space, meta)) => Ok((space, Some(meta))),
                None => Err(self.damaged("where it came from cannot be decoded")),
            },
        }
    }
}

fn encode_restored(space: GroupId, meta: &SnapshotMeta) -> Vec<u8> {
    let mut value = space.0.to_be_bytes().to_vec();
    value.extend_from_slice(&meta.last.term.0.to_be_bytes());
    value.extend_from_slice(&meta.last.index.0.to_be_bytes());
    value.extend_from_slice(&meta.membership.encode());
    value
}

fn decode_restored(value: &[u8]) -> Option<(GroupId, SnapshotMeta)> {
    let (space, rest) = value.split_first_chunk()?;
    let (term, rest) = rest.split_first_chunk()?;
    let (index, rest) = rest.split_first_chunk()?;
    let last = LogId::new(Term(u64::from_be_bytes(*term)), LogIndex(u64::from_be_bytes(*index)));
    let membership = Membership::decode(rest).ok()?;
    Some((GroupId(u64::from_be_bytes(*space)), SnapshotMeta { last, membership }))
}

/// Deletes all spaces that do not count: the state before the last [switch](Backend::switch), or a restore that a crash ended.
fn clear_other_spaces(db: &DB, space: GroupId) -> Result<(), rocksdb::Error> {
    let mut batch = WriteBatch::default();
    let mut iter = db.raw_iterator();
    // Space 0 is no space: its keys are about the store as a whole.
    iter.seek(1u64.to_be_bytes());
    while let Some(found) = iter.key().and_then(|key| key.first_chunk::<8>()).map(|bytes| u64::from_be_bytes(*bytes)) {
        if found != space.0 {
            clear(&mut batch, GroupId(found));
        }
        let Some(next) = found.checked_add(1) else { break };
        iter.seek(next.to_be_bytes());
    }
    iter.status()?;
    if batch.is_empty() { Ok(()) } else { db.write_opt(batch, &write_options()) }
}

/// Removes the files that hold only data of spaces that do not count. Otherwise they would stay until a compaction.
fn drop_files_of_other_spaces(db: &DB, space: GroupId) -> Result<(), rocksdb::Error> {
    db.delete_file_in_range(1u64.to_be_bytes(), space.0.to_be_bytes())?;
    match space.0.checked_add(1) {
        Some(next) => db.delete_file_in_range(next.to_be_bytes(), [u8::MAX; 8]),
        None => Ok(()),
    }
}

fn clear(batch: &mut WriteBatch, space: GroupId) {
    batch.delete_range(group_key(space, 0), group_key(space, u8::MAX));
}
