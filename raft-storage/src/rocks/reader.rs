//! Reads entries, while another thread writes.

use std::sync::Arc;

use raft_core::{Entries, GroupId, LogIndex, Segment};
use rocksdb::{DB, DBRawIterator};

use super::begun::Begun;
use super::buffer::Stall;
use super::catalog::{Catalog, Run};
use super::record::{Key, Record};
use super::{RECORDS, check_iterator, column, iterate, read_error};
use crate::error::StorageError;
use crate::storage::{CollectedEntries, StorageReader};

/// Reader of a [`RocksStorage`](crate::RocksStorage). Each call sees one consistent state of the log.
#[derive(Clone)]
pub struct RocksReader {
    db: Arc<DB>,
    catalog: Arc<Catalog>,
    begun: Arc<Begun>,
    stall: Arc<Stall>,
}

/// State of the RocksDB database. Anything but the default deserves an alarm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Flushes and compactions that failed since the storage was opened. The next write may fail, too.
    pub background_errors: u64,
    /// Whether writes stand still because flushes or compactions do not keep up.
    pub write_stopped: bool,
}

impl RocksReader {
    pub(super) fn new(db: Arc<DB>, catalog: Arc<Catalog>, begun: Arc<Begun>, stall: Arc<Stall>) -> Self {
        RocksReader { db, catalog, begun, stall }
    }

    pub(crate) fn scrub_files(&self, pace: super::Pace<'_>) -> Result<(), StorageError> {
        super::scrub_database(&self.db, pace)
    }

    /// Asks RocksDB for the state of the database. Takes microseconds; ask every few seconds.
    ///
    /// # Errors
    /// RocksDB does not answer.
    pub fn health(&self) -> Result<Health, StorageError> {
        let property = |name: &str| match self.db.property_int_value(name) {
            Ok(value) => Ok(value.unwrap_or_default()),
            Err(error) => Err(read_error("the log", error)),
        };
        Ok(Health {
            background_errors: property("rocksdb.background-errors")?,
            write_stopped: self.stall.has_stopped_writes() || property("rocksdb.is-write-stopped")? != 0,
        })
    }
}

impl StorageReader for RocksReader {
    fn entries(
        &self,
        group: GroupId,
        first: LogIndex,
        last: LogIndex,
        max_bytes: usize,
    ) -> Result<Entries, StorageError> {
        // Should the start move while we read, we see either what was there before, or a log that begins later.
        let start = self.catalog.read().get(&group).map_or(LogIndex::ZERO, |listing| listing.start);
        if first <= start || first > last {
            return Ok(Entries::new());
        }
        let (era, kept) = self.begun.take(group, first);
        // Says whether more is wanted. A record of which something is left is kept.
        let take = |found: &mut CollectedEntries, record: Segment| {
            let wants_more = found.take(&record)?;
            if found.entries.last_index() < Some(record.last_index()) {
                self.begun.keep(era, group, record);
            }
            Ok::<_, StorageError>(wants_more)
        };
        // A kept record is of use only if it has all that is wanted: together with later ones from the database it might
        // not be one state of the log.
        if let Some(record) = kept {
            let mut found = CollectedEntries::new(group, first, last, max_bytes);
            if !take(&mut found, record)? {
                return Ok(found.entries);
            }
        }
        let mut found = CollectedEntries::new(group, first, last, max_bytes);
        let catalog = self.catalog.read();
        let listing = catalog.get(&group).filter(|listing| listing.start < first);
        let runs = listing.map_or_default(|listing| listing.runs(first, last));
        if let (Some(oldest), Some(newest)) = (runs.first(), runs.last()) {
            let keys = Key::new(oldest.generation, group, oldest.first)..Key::new(newest.generation, group, newest.end);
            let iter = iterate(&self.db, column(&self.db, RECORDS)?, keys);
            drop(catalog);
            walk(iter, group, &runs, first, |record| take(&mut found, record))?;
        }
        Ok(found.entries)
    }
}

/// Verifies the records of `runs` from the one with the entry `first` on, and hands them to `take` while it wants more.
fn walk(
    mut iter: DBRawIterator<'_>,
    group: GroupId,
    runs: &[Run],
    first: LogIndex,
    mut take: impl FnMut(Segment) -> Result<bool, StorageError>,
) -> Result<(), StorageError> {
    let mut before: Option<(LogIndex, u32)> = None;
    for run in runs {
        let key = |index| Key::new(run.generation, group, index).encode();
        let (begin, end) = (key(run.first), key(run.end));
        if first > run.first {
            iter.seek_for_prev(key(first));
        } else {
            iter.seek(begin);
        }
        while let Some((key, value)) = iter.item().filter(|(key, _)| **key < end[..]) {
            let record = Record::parse(key, value)?;
            let (next, link) = before.unwrap_or((first.min(record.first()), record.prev));
            record.follows(next, link)?;
            before = Some((record.last().next(), record.link));
            // If the log ends before `first`, this is its last record. If there is another one all the same, `follows`
            // reports the gap.
            if record.last() >= first && !take(record.segment()?)? {
                return Ok(());
            }
            // The next record is another group's, and may be large.
            if record.last().next() == run.end {
                break;
            }
            iter.next();
        }
        check_iterator(&iter)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::error::RecordDamage;
    use raft_core::{EntryKind, HardState, LogId, Membership, NodeId, SnapshotMeta, Term, Write, WriteSeq};

    use super::super::{Identity, Options, RocksStorage};
    use super::*;
    use crate::storage::Storage;

    const GROUP: GroupId = GroupId(1);

    /// Appends `count` entries of 18 bytes, headers included.
    fn append(first: u64, count: usize, term: u64) -> Write {
        let segment = Segment::pack(LogIndex(first), Term(term), EntryKind::Command, &vec!["x"; count]).unwrap();
        let hard_state = Some(HardState { current_term: Term(term), voted_for: None });
        Write { seq: WriteSeq(term), hard_state, log_start: None, truncate_from: None, entries: segment.into() }
    }

    /// A log with one record of a thousand entries.
    fn one_record(dir: &std::path::Path) -> RocksStorage {
        let mut storage = RocksStorage::open(dir, &Identity::new("test", NodeId(1)), &Options::default()).unwrap();
        storage.write(&[(GROUP, append(1, 1000, 1))]).unwrap();
        storage
    }

    /// Otherwise a follower that is throttled to 64 KB at a time would have a record of 1 MiB read 17 times.
    #[test]
    fn a_large_record_is_read_once_for_its_parts_and_a_read_goes_on_beyond_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut storage = one_record(dir.path());
        storage.write(&[(GROUP, append(1001, 1000, 1))]).unwrap();
        let reader = storage.reader();
        let parts = [1, 401, 801, 1201].map(|at| reader.entries(GROUP, LogIndex(at), LogIndex::MAX, 7200).unwrap());
        assert_eq!(parts.each_ref().map(|part| part.last_index().unwrap().0), [400, 800, 1200, 1600]);
        for [front, back] in [[0, 1], [2, 3]] {
            let (front, back) = (parts[front].segments().last().unwrap(), &parts[back].segments()[0]);
            assert_eq!(front.bytes().as_ptr_range().end, back.bytes().as_ptr(), "both are parts of one buffer");
        }
    }

    #[test]
    fn a_record_that_was_read_in_part_is_not_delivered_once_it_has_left_the_log() {
        let terms_after = |change: &dyn Fn(&mut RocksStorage)| -> Vec<u64> {
            let dir = tempfile::tempdir().unwrap();
            let mut storage = one_record(dir.path());
            let reader = storage.reader();
            reader.entries(GROUP, LogIndex(1), LogIndex(400), usize::MAX).unwrap();
            change(&mut storage);
            let rest = reader.entries(GROUP, LogIndex(500), LogIndex(501), usize::MAX).unwrap();
            rest.iter().map(|entry| entry.term.0).collect()
        };
        let after = |write: Write| terms_after(&|storage| storage.write(&[(GROUP, write.clone())]).unwrap());
        let start = |term, index| {
            let last = LogId::new(Term(term), LogIndex(index));
            Some(SnapshotMeta { last, membership: Membership::of_voters([NodeId(1)]) })
        };
        assert_eq!(after(Write { truncate_from: Some(LogIndex(501)), ..append(501, 1, 2) }), [1, 2]);
        assert_eq!(after(Write { log_start: start(2, 499), ..append(500, 2, 2) }), [2, 2]);
        assert_eq!(after(Write { log_start: start(1, 500), ..append(1001, 1, 2) }), [0; 0]);
        assert_eq!(terms_after(&|storage| assert!(storage.delete(GROUP).unwrap())), [0; 0]);
    }

    #[test]
    fn what_breaks_under_a_reader_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let me = Identity::new("test", NodeId(1));
        let mut storage = RocksStorage::open(dir.path(), &me, &Options::default()).unwrap();
        for first in [1, 3, 5] {
            let segment = Segment::pack(LogIndex(first), Term(1), EntryKind::Command, &["a", "b"]).unwrap();
            let hard_state = Some(HardState { current_term: Term(1), voted_for: None });
            let write = Write {
                seq: WriteSeq(first),
                hard_state,
                log_start: None,
                truncate_from: None,
                entries: segment.into(),
            };
            storage.write(&[(GroupId(1), write)]).unwrap();
        }
        let reader = storage.reader();
        let read = |first| reader.entries(GroupId(1), LogIndex(first), LogIndex::MAX, usize::MAX);
        assert_eq!((read(1).unwrap().len(), read(4).unwrap().len(), read(7).unwrap().len()), (6, 3, 0));

        let log = column(&storage.db, RECORDS).unwrap();
        let key = Key::new(storage.head.generation, GroupId(1), LogIndex(3)).encode();
        let mut value = storage.db.get_cf(log, key).unwrap().unwrap();
        *value.last_mut().unwrap() ^= 1;
        storage.db.put_cf(log, key, &value).unwrap();
        for first in 1..=4 {
            assert!(
                matches!(read(first), Err(StorageError::Record { what: RecordDamage::Checksum { .. }, .. })),
                "{first}"
            );
        }
        storage.db.delete_cf(log, key).unwrap();
        for first in 1..=4 {
            assert!(matches!(read(first), Err(StorageError::Gap { .. })), "{first}");
        }
        assert_eq!((read(5).unwrap().len(), read(7).unwrap().len()), (2, 0));
        assert_eq!(reader.health().unwrap(), Health::default());
    }
}
