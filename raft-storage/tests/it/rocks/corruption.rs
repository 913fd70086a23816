//! Whatever happens to the files, a log is either whole or refused.

mod full;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use raft_core::{
    EntryKind, GroupId, HardState, LogId, LogIndex, Membership, NodeId, Segment, SnapshotMeta, Term, Write,
};
use raft_storage::{RecordDamage, RecoveredLog, Storage, StorageError, StorageReader};
use rocksdb::{DB, IteratorMode, Options, WriteBatch};

use crate::support::{GROUP, append, copy_dir, forget_mark, open, payloads};

/// The column family of the records.
const RECORDS: &str = "default";

/// Three records: entries 1 and 2, 3 and 4, 5.
fn three_records(dir: &Path) {
    let mut storage = open(dir).unwrap();
    storage.write(&[append(1, 1, &[b"one", b"two"])]).unwrap();
    storage.write(&[append(3, 2, &[b"three", b"four"])]).unwrap();
    storage.write(&[append(5, 3, &[b"five"])]).unwrap();
}

/// Opens the RocksDB database itself, bypassing the storage.
fn raw(dir: &Path) -> DB {
    DB::open_cf(&Options::default(), dir, [RECORDS, "meta"]).unwrap()
}

/// In the generation with which a new directory begins.
fn key(group: u64, first: u64) -> Vec<u8> {
    [1, group, first].map(u64::to_be_bytes).concat()
}

fn values(db: &DB, family: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    let family = db.cf_handle(family).unwrap();
    db.iterator_cf(family, IteratorMode::Start).map(|item| item.map(|(k, v)| (k.into(), v.into())).unwrap()).collect()
}

fn put(db: &DB, family: &str, key: &[u8], value: &[u8]) {
    db.put_cf(db.cf_handle(family).unwrap(), key, value).unwrap();
}

fn delete(db: &DB, family: &str, key: &[u8]) {
    db.delete_cf(db.cf_handle(family).unwrap(), key).unwrap();
}

#[test]
fn a_missing_record_is_refused() {
    for (first, next) in [(1, 3), (3, 5)] {
        let dir = tempfile::tempdir().unwrap();
        three_records(dir.path());
        delete(&raw(dir.path()), RECORDS, &key(1, first));
        let error = open(dir.path()).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("group 1: the log has a gap: expected a record at index {first}, found the next at {next}")
        );
    }
}

#[test]
fn a_foreign_record_is_refused() {
    // The same indices, written by another history: every checksum of its own is right.
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    three_records(dir.path());
    let mut storage = open(other.path()).unwrap();
    storage.write(&[append(1, 1, &[b"one", b"TWO"])]).unwrap();
    storage.write(&[append(3, 2, &[b"three", b"four"])]).unwrap();
    drop(storage);
    let foreign = values(&raw(other.path()), RECORDS);
    for (key, value) in &foreign {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        put(&raw(copy.path()), RECORDS, key, value);
        let error = open(copy.path()).unwrap_err();
        assert!(matches!(error, StorageError::Record { what: RecordDamage::Chain { .. }, .. }), "{error}");
    }
    // Moved to another group or index, it fails its own checksum.
    for key in [key(2, 1), key(1, 6)] {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        put(&raw(copy.path()), RECORDS, &key, &foreign[0].1);
        let error = open(copy.path()).unwrap_err();
        assert!(matches!(error, StorageError::Record { what: RecordDamage::Checksum { .. }, .. }), "{error}");
    }
}

#[test]
fn a_lost_hard_state_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    three_records(dir.path());
    let hard_state = [&1u64.to_be_bytes()[..], &[1]].concat();
    delete(&raw(dir.path()), "meta", &hard_state);
    let error = open(dir.path()).unwrap_err();
    assert_eq!(
        error.to_string(),
        "group 1: the hard state is corrupt: it has term 0, but the log has entries of term 1"
    );
}

#[test]
fn unknown_keys_and_newer_formats_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    three_records(dir.path());
    let refuse = |family: &str, key: &[u8], value: &[u8]| {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        put(&raw(copy.path()), family, key, value);
        open(copy.path()).unwrap_err()
    };
    assert!(matches!(refuse(RECORDS, b"odd", b""), StorageError::Damaged { .. }));
    assert!(matches!(refuse("meta", b"odd", b""), StorageError::Damaged { .. }));

    let identity = [&0u64.to_be_bytes()[..], &[0xF0]].concat();
    let mut value = values(&raw(dir.path()), "meta").into_iter().find(|(key, _)| *key == identity).unwrap().1;
    value.truncate(value.len() - 4);
    value[3] = 3;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&identity), &value);
    value.extend_from_slice(&crc.to_be_bytes());
    let error = refuse("meta", &identity, &value);
    assert!(matches!(error, StorageError::NewerFormat { found: 3, supported: 2, .. }), "{error}");
}

#[test]
fn a_log_may_begin_behind_a_purged_prefix() {
    // A log start in format 1: the log begins with a whole record, and there is no membership.
    let dir = tempfile::tempdir().unwrap();
    three_records(dir.path());
    let db = raw(dir.path());
    let link = values(&db, RECORDS)[0].1[9..13].to_vec();
    let start_key = [&1u64.to_be_bytes()[..], &[2]].concat();
    let mut start = [&[1u8][..], &2u64.to_be_bytes(), &1u64.to_be_bytes(), &link].concat();
    let crc = crc32c::crc32c_append(crc32c::crc32c(&start_key), &start);
    start.extend_from_slice(&crc.to_be_bytes());
    let mut batch = WriteBatch::default();
    batch.put_cf(db.cf_handle("meta").unwrap(), &start_key, &start);
    batch.delete_cf(db.cf_handle(RECORDS).unwrap(), key(1, 1));
    db.write(batch).unwrap();
    drop(db);
    let mut storage = open(dir.path()).unwrap();
    let recovered = storage.recover(GROUP).unwrap();
    assert_eq!((recovered.log_start.index, recovered.log_start.term), (LogIndex(2), Term(1)));
    assert_eq!((recovered.last_index, recovered.runs.len()), (LogIndex(5), 2));
    let read = |first| storage.reader().entries(GROUP, LogIndex(first), LogIndex::MAX, usize::MAX).unwrap().len();
    assert_eq!((read(1), read(2), read(3)), (0, 0, 3));
}

/// The log begins after entry 3, which lies within a record. The record before that has left the disk.
fn begun(dir: &Path) {
    three_records(dir);
    let mut storage = open(dir).unwrap();
    let membership = Membership::of_voters([1, 2, 3].map(NodeId));
    let last = LogId::new(Term(2), LogIndex(3));
    let (group, write) = append(6, 3, &[]);
    storage.write(&[(group, Write { log_start: Some(SnapshotMeta { last, membership }), ..write })]).unwrap();
    drop(storage);
    delete(&raw(dir), RECORDS, &key(1, 1));
}

#[test]
fn a_damaged_start_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    begun(dir.path());
    let key = [&1u64.to_be_bytes()[..], &[2]].concat();
    let good = values(&raw(dir.path()), "meta").into_iter().find(|(found, _)| *found == key).unwrap().1;
    for at in [0, 1, 8, 9, 16, 17, 20, 21, 28, 29, 40, good.len() - 1] {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        put(&raw(dir.path()), "meta", &key, &bad);
        let error = open(dir.path()).unwrap_err();
        assert!(matches!(error, StorageError::Damaged { .. }), "byte {at}: {error}");
    }
    // Without it the log has a gap at its beginning.
    delete(&raw(dir.path()), "meta", &key);
    assert!(matches!(open(dir.path()).unwrap_err(), StorageError::Gap { .. }));
    put(&raw(dir.path()), "meta", &key, &good);
    let recovered = open(dir.path()).unwrap().recover(GROUP).unwrap();
    assert_eq!((recovered.log_start.index, recovered.last_index), (LogIndex(3), LogIndex(5)));
}

#[test]
fn the_record_in_which_the_log_begins_must_be_the_one_that_was_there() {
    let dir = tempfile::tempdir().unwrap();
    begun(dir.path());
    let db = raw(dir.path());
    assert_eq!(values(&db, RECORDS).iter().map(|(key, _)| key.clone()).collect::<Vec<_>>(), [key(1, 3), key(1, 5)]);
    let first = values(&db, RECORDS)[0].1.clone();
    drop(db);
    delete(&raw(dir.path()), RECORDS, &key(1, 3));
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(error, StorageError::Gap { expected: LogIndex(3), found: LogIndex(5), .. }), "{error}");
    // The same entries after another history.
    let other = tempfile::tempdir().unwrap();
    let mut storage = open(other.path()).unwrap();
    storage.write(&[append(1, 1, &[b"one", b"TWO"])]).unwrap();
    storage.write(&[append(3, 2, &[b"three", b"four"])]).unwrap();
    drop(storage);
    let foreign = values(&raw(other.path()), RECORDS)[1].1.clone();
    put(&raw(dir.path()), RECORDS, &key(1, 3), &foreign);
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(error, StorageError::Record { what: RecordDamage::Chain { .. }, .. }), "{error}");
    // Records before the start of the log are ignored, whatever they hold: they wait to be deleted.
    put(&raw(dir.path()), RECORDS, &key(1, 3), &first);
    put(&raw(dir.path()), RECORDS, &key(1, 1), b"rest");
    let mut storage = open(dir.path()).unwrap();
    assert_eq!(storage.recover(GROUP).unwrap().log_start.index, LogIndex(3));
    let read = |first| storage.reader().entries(GROUP, LogIndex(first), LogIndex::MAX, usize::MAX).unwrap().len();
    assert_eq!([1, 2, 3, 4, 5].map(read), [0, 0, 0, 2, 1]);
}

#[test]
fn a_hard_state_that_is_older_than_the_start_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    begun(dir.path());
    let mut storage = open(dir.path()).unwrap();
    let last = LogId::new(Term(3), LogIndex(70));
    let (group, write) = append(6, 3, &[]);
    let log_start = Some(SnapshotMeta { last, membership: Membership::default() });
    storage.write(&[(group, Write { log_start, ..write })]).unwrap();
    drop(storage);
    delete(&raw(dir.path()), "meta", &[&1u64.to_be_bytes()[..], &[1]].concat());
    let error = open(dir.path()).unwrap_err();
    assert_eq!(error.to_string(), "group 1: the hard state is corrupt: it has term 0, but the log begins in term 3");
}

#[test]
fn an_entry_that_should_hold_a_membership_and_does_not_is_refused() {
    // Only a defect can write such an entry, with the right checksums. It must be found when the log is opened, and not
    // when the core needs the membership.
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    three_records(dir.path());
    let db = raw(dir.path());
    let prev = values(&db, RECORDS)[2].1[9..13].to_vec();
    let entry = Segment::pack(LogIndex(6), Term(3), EntryKind::Membership, &[b"nobody"]).unwrap().bytes();
    let mut record = [&[1u8, 0, 0, 0, 1][..], &prev].concat();
    let crc = crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(&key(1, 6)[8..]), &record), &entry);
    record.extend_from_slice(&crc.to_be_bytes());
    record.extend_from_slice(&entry);
    put(&db, RECORDS, &key(1, 6), &record);
    drop(db);
    let error = open(dir.path()).unwrap_err();
    assert_eq!(
        error.to_string(),
        "group 1: the record at index 6 is corrupt: entry 6 holds no membership: format 110 of a membership is not known; a newer version may have written it"
    );
    // And the store does not write it.
    let mut storage = open(other.path()).unwrap();
    let (group, write) = append(1, 1, &[]);
    let entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Membership, &[b"nobody"]).unwrap().into();
    assert!(matches!(storage.write(&[(group, Write { entries, ..write })]), Err(StorageError::BadWrite { .. })));
}

/// The write-ahead log that is written to: the newest. RocksDB may still have to delete older ones.
fn wal(dir: &Path) -> PathBuf {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).max().unwrap()
}

/// Twelve synced writes in one write-ahead log; some overwrite, so that a half-applied batch would show. Returns the payloads after
/// each write (from the log's start on), and the length of the write-ahead log at that moment.
fn history(dir: &Path) -> Vec<(Vec<Vec<u8>>, u64)> {
    let mut storage = open(dir).unwrap();
    let wal = wal(dir);
    let mut states = vec![(Vec::new(), fs::metadata(&wal).unwrap().len())];
    let mut model: Vec<Vec<u8>> = Vec::new();
    for term in 1..=12u64 {
        let first = (model.len() as u64 + 1).saturating_sub(term % 3).max(1);
        let payloads: Vec<Vec<u8>> = (0..3).map(|n| format!("{term}.{n}").into_bytes().repeat(9)).collect();
        let slices: Vec<&[u8]> = payloads.iter().map(Vec::as_slice).collect();
        let (group, mut write) = append(first, term, &slices);
        write.truncate_from = Some(LogIndex(first));
        storage.write(&[(group, write)]).unwrap();
        model.truncate(first as usize - 1);
        model.extend(payloads);
        states.push((model.clone(), fs::metadata(&wal).unwrap().len()));
    }
    drop(storage);
    forget_mark(dir);
    states
}

/// The same for the MANIFEST, which says which files there are.
#[test]
fn a_manifest_of_which_the_last_page_never_arrived_opens_again() {
    let dir = tempfile::tempdir().unwrap();
    three_records(dir.path());
    let db = raw(dir.path());
    // A compaction would remove files while they are copied.
    db.set_options_cf(db.cf_handle("meta").unwrap(), &[("disable_auto_compactions", "true")]).unwrap();
    let manifest = dir.path().join(fs::read_to_string(dir.path().join("CURRENT")).unwrap().trim());
    let page = loop {
        let before = fs::metadata(&manifest).unwrap().len();
        put(&db, "meta", b"\xff", b"x");
        delete(&db, "meta", b"\xff");
        db.flush_cf(db.cf_handle("meta").unwrap()).unwrap();
        let after = fs::metadata(&manifest).unwrap().len();
        let page = after / 4096 * 4096;
        // A record with its head on the page before, and more than a few bytes on this one.
        if before + 7 < page && page + 16 <= after {
            break page as usize;
        }
    };
    let copy = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), copy.path());
    drop(db);
    let file = copy.path().join(manifest.file_name().unwrap());
    let mut bytes = fs::read(&file).unwrap();
    bytes[page..].fill(0);
    fs::write(&file, &bytes).unwrap();
    let mut storage = open(copy.path()).unwrap();
    assert_eq!(
        storage.recover(GROUP).unwrap().last_index,
        open(dir.path()).unwrap().recover(GROUP).unwrap().last_index
    );
}

#[test]
fn a_killed_process_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    for index in 1..=40u64 {
        storage.write(&[append(index, 1, &[index.to_string().as_bytes()])]).unwrap();
        if index % 8 == 0 {
            let copy = tempfile::tempdir().unwrap();
            copy_dir(dir.path(), copy.path());
            assert_eq!(payloads(&open(copy.path()).unwrap()).len() as u64, index);
        }
    }
    assert_eq!(storage.recover(GroupId(2)).unwrap().last_index, LogIndex::ZERO);
}
