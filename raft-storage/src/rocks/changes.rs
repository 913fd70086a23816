//! Turns a batch of writes into one atomic batch of RocksDB.

use raft_core::{GroupId, LogId, LogIndex, Segment, SnapshotMeta};
use rocksdb::{ColumnFamily, DB, WriteBatch};

use super::bounds::Cut;
use super::meta::{self, LogStart, Tag};
use super::positions::RecordPosition;
use super::record::{self, Generation, Key, Record};
use super::scan::GroupState;
use super::waste::Ledger;
use super::{META, RECORDS, check_iterator, column, iterate};
use crate::error::StorageError;
use crate::fold::{Effect, pack};
use crate::outline;

/// What is carried over from one batch to the next.
pub(super) struct Head {
    /// That of new records.
    pub(super) generation: Generation,
    /// What the purger has not been told yet.
    pub(super) ledger: Ledger,
    /// Buffer in which records are built, kept to save an allocation for each.
    pub(super) scratch: Vec<u8>,
    /// Largest record, in bytes of packed entries.
    pub(super) record_limit: usize,
}

/// A stored record.
struct Located {
    mark: RecordPosition,
    /// Checksum of the record before it.
    prev: u32,
    entries: Segment,
}

/// A RocksDB batch under construction.
pub(super) struct Changes<'a> {
    db: &'a DB,
    records: &'a ColumnFamily,
    meta: &'a ColumnFamily,
    head: &'a mut Head,
    pub(super) batch: WriteBatch,
    /// Number of appended entries.
    pub(super) entries: u64,
}

impl<'a> Changes<'a> {
    /// With room for `capacity` bytes.
    pub(super) fn new(db: &'a DB, head: &'a mut Head, capacity: usize) -> Result<Self, StorageError> {
        let (records, meta) = (column(db, RECORDS)?, column(db, META)?);
        Ok(Changes { db, records, meta, head, batch: WriteBatch::with_capacity_bytes(capacity), entries: 0 })
    }

    /// Adds the net effect of a group's writes. Its stored log ends at `stored_last`.
    pub(super) fn add(
        &mut self,
        group: GroupId,
        state: &mut GroupState,
        stored_last: LogIndex,
        effect: Effect,
    ) -> Result<(), StorageError> {
        let cut = effect.cut.filter(|&from| from <= stored_last);
        let kept_last = cut.map_or(stored_last, LogIndex::prev);
        match effect.start {
            Some(start) if effect.replaced || kept_last <= start.last.index => {
                self.begin_anew(group, state, stored_last, start);
            }
            start => {
                // In this order: both read the database, which does not have the record yet that a truncation writes.
                if let Some(start) = start {
                    self.purge(group, state, start)?;
                }
                if let Some(from) = cut {
                    self.truncate(group, state, from)?;
                }
            }
        }
        let mut result = Ok(());
        pack(effect.segments, self.head.record_limit, |segments| {
            if result.is_ok() {
                result = self.put(group, state, segments);
                self.entries += segments.iter().map(|segment| segment.len() as u64).sum::<u64>();
            }
        });
        if let Some(hard_state) = effect.hard_state {
            let key = meta::key(group, Tag::HardState);
            self.batch.put_cf(self.meta, key, meta::encode_hard_state(&key, hard_state));
        }
        state.outline.bytes = state.positions.bytes();
        result
    }

    /// Appends a record to the group's log.
    fn put(&mut self, group: GroupId, state: &mut GroupState, segments: &[Segment]) -> Result<(), StorageError> {
        let Some(first) = segments.first().map(Segment::first_index) else { return Ok(()) };
        let Head { generation, ledger, scratch, .. } = self.head;
        let link = record::encode(scratch, group, first, state.link, segments);
        if u32::try_from(scratch.len()).is_err() {
            // RocksDB would silently leave it out.
            return Err(StorageError::engine("store an entry", format!("entry {first} has more than 4 GiB")));
        }
        let key = Key::new(*generation, group, first);
        debug_assert!(state.bounds.contain(key));
        self.batch.put_cf(self.records, key.encode(), &*scratch);
        state.positions.push(*generation, first, (scratch.len() - record::HEADER) as u64, ledger);
        state.link = link;
        Ok(())
    }

    /// Finds the stored record that holds the entry `index`, by a walk from the last known position.
    ///
    /// The boundaries of all records are not kept in memory: ten million small ones would take a quarter of a gigabyte.
    fn locate(&self, group: GroupId, state: &GroupState, index: LogIndex) -> Result<Located, StorageError> {
        let gap = |found| StorageError::Gap { group, expected: index, found };
        let mut mark = state.positions.at_or_before(index).ok_or(gap(LogIndex::ZERO))?;
        let [from, to] = [mark.first, index.next()].map(|first| Key::new(mark.generation, group, first));
        let mut iter = iterate(self.db, self.records, from..to);
        iter.seek_to_first();
        while let Some((key, value)) = iter.item() {
            let record = Record::parse(key, value)?;
            if record.first() != mark.first {
                return Err(StorageError::Gap { group, expected: mark.first, found: record.first() });
            }
            if record.last() >= index {
                return Ok(Located { mark, prev: record.prev, entries: record.segment()? });
            }
            mark = RecordPosition {
                first: record.last().next(),
                position: mark.position + record.body.len() as u64,
                ..mark
            };
            iter.next();
        }
        check_iterator(&iter)?;
        Err(gap(mark.first))
    }

    /// Sees to it that the group's next records are of a later generation than its stored ones, on which they will not
    /// follow. Only that tells the two apart: for a cut, and for a reader that has not heard of this write yet.
    fn set_apart(&mut self, state: &GroupState) {
        if state.positions.newest() == Some(self.head.generation) {
            self.head.generation = self.head.generation.next();
        }
    }

    /// Makes the records of earlier generations obsolete that begin at `from` or later.
    fn cut(&mut self, group: GroupId, state: &mut GroupState, from: LogIndex) {
        state.bounds.cut(Cut { before: self.head.generation, from });
        let key = meta::key(group, Tag::Cuts);
        self.batch.put_cf(self.meta, key, meta::encode_cuts(&key, &state.bounds.cuts));
    }

    /// Truncates the stored log at `from`, which must be in it. Earlier entries of the same record get a new one.
    fn truncate(&mut self, group: GroupId, state: &mut GroupState, from: LogIndex) -> Result<(), StorageError> {
        let Located { mark, prev, entries } = self.locate(group, state, from)?;
        self.set_apart(state);
        self.cut(group, state, mark.first);
        state.positions.truncate(mark, &mut self.head.ledger);
        state.link = prev;
        self.put(group, state, entries.slice(mark.first, from.prev()).as_slice())
    }

    /// Moves the start of the log to `start`, which lies within the stored log. Only whole records become obsolete: those
    /// before the one in which the log then begins.
    fn purge(&mut self, group: GroupId, state: &mut GroupState, start: SnapshotMeta) -> Result<(), StorageError> {
        let Located { mark, prev: link, entries } = self.locate(group, state, start.last.index.next())?;
        let first = mark.first;
        let before = entries.slice(first, start.last.index).map_or(0, |early| early.byte_len() as u64);
        state.positions.begin(mark, before, &mut self.head.ledger);
        state.bounds.first = first;
        self.put_start(group, &LogStart { id: start.last, link, first, membership: Some(start.membership) });
        Ok(())
    }

    /// Moves the start of the log to `start`. No stored entry remains; the last of them is `stored_last`.
    fn begin_anew(&mut self, group: GroupId, state: &mut GroupState, stored_last: LogIndex, start: SnapshotMeta) {
        let first = start.last.index.next();
        state.bounds.first = first;
        self.set_apart(state);
        if stored_last >= first {
            self.cut(group, state, first);
        }
        state.positions.clear(&mut self.head.ledger);
        // Ties the first record to this start: a record that was written after another one does not fit.
        state.link = start_link(start.last);
        let link = state.link;
        self.put_start(group, &LogStart { id: start.last, link, first, membership: Some(start.membership) });
    }

    fn put_start(&mut self, group: GroupId, start: &LogStart) {
        let key = meta::key(group, Tag::LogStart);
        self.batch.put_cf(self.meta, key, meta::encode_log_start(&key, start));
    }
}

/// The changes that delete a group, and mark it as deleted in its hard state. That makes all its records obsolete.
pub(super) fn deletion(meta: &ColumnFamily, group: GroupId) -> WriteBatch {
    let mut batch = WriteBatch::default();
    // The known peers stay: they belong to the node, whatever group they are stored under.
    batch.delete_cf(meta, meta::key(group, Tag::LogStart));
    batch.delete_cf(meta, meta::key(group, Tag::Cuts));
    batch.delete_cf(meta, meta::key(group, Tag::Founders));
    let key = meta::key(group, Tag::HardState);
    batch.put_cf(meta, key, meta::encode_hard_state(&key, outline::DELETED));
    batch
}

/// Checksum that the first record of a log names when the log begins after `id`, in place of a predecessor's.
fn start_link(id: LogId) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&id.term.0.to_be_bytes()), &id.index.0.to_be_bytes())
}
