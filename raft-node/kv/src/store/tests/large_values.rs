//! A store with large values: their garbage, and damage to their files.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use raft_core::{EntryKind, LogId, LogIndex, Membership, NodeId, Segment, SnapshotMeta, Term};
use raft_node_api::{Replies, StateMachine};
use testkit::eventually_blocking;

use crate::db::collector::Usage;
use crate::db::testing::{VALUE, blob_files, value};
use crate::store::testing::{open, try_open, write};
use crate::{Answer, Command, KvError, KvStore, Query};

const MIB: u64 = 1 << 20;

fn put(store: &mut KvStore, keys: impl Iterator<Item = u64>, version: u64) {
    write(store, keys.map(|key| Command::Put { key: &key.to_be_bytes(), value: &value(key, version) }.encode()));
}

fn get(key: u64) -> Bytes {
    Query::Get { key: &key.to_be_bytes() }.encode()
}

fn assert_values(store: &mut KvStore, keys: Range<u64>, version: impl Fn(u64) -> u64) {
    for key in keys {
        let mut answer = BytesMut::new();
        store.query(&get(key), &mut answer).unwrap();
        let is_right = |found: &[u8]| found == value(key, version(key));
        assert!(matches!(Answer::decode(&answer), Ok(Answer::Value { value, .. }) if is_right(value)), "{key}");
    }
}

/// By the file system, not by RocksDB's accounts.
fn blob_bytes(dir: &Path) -> u64 {
    blob_files(dir).iter().filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum()
}

fn live(store: &KvStore) -> u64 {
    Usage::of(store.backend.db()).unwrap().blobs
}

fn snapshot(cut: Box<dyn raft_node_api::Cut>) -> Vec<u8> {
    let mut bytes = Vec::new();
    cut.write_to(&mut bytes).unwrap();
    bytes
}

fn restore(store: &mut KvStore, snapshot: &[u8]) {
    let (last, membership) = (LogId::new(Term(1), LogIndex(1 << 20)), Membership::of_voters([NodeId(1)]));
    store.restore(&SnapshotMeta { last, membership }, &mut &snapshot[..]).unwrap();
}

/// Each file keeps one value that is needed, and there are too few buffers for RocksDB to compact them.
#[test]
fn replaced_values_give_their_room_back_and_a_cut_still_has_them() {
    let [dir, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut store = open(dir.path());
    put(&mut store, 0..200, 0);
    let cut = store.cut().unwrap().unwrap();
    (1..8).for_each(|version| put(&mut store, version..200, version));
    let holds = store.backend.collector().holds();
    assert_eq!((Arc::strong_count(&holds), Arc::weak_count(&holds)), (3, 1), "the collector's thread knows of the cut");
    eventually_blocking("relocated", || blob_bytes(dir.path()) > live(&store) && live(&store) < 200 * VALUE * 5 / 3);
    let mut restored = open(other.path());
    restore(&mut restored, &snapshot(cut));
    assert_eq!(Arc::weak_count(&holds), 0);
    assert_values(&mut restored, 0..200, |_| 0);
    eventually_blocking("removed", || blob_bytes(dir.path()) < 200 * VALUE * 5 / 3);
    drop(store);
    assert_values(&mut open(dir.path()), 0..200, |key| key.min(7));
}

#[test]
fn values_that_are_written_during_a_cut_give_their_room_back_before_it_ends() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    put(&mut store, 0..100, 0);
    let _cut = store.cut().unwrap().unwrap();
    for version in 1..4 {
        put(&mut store, 0..100, version);
        eventually_blocking("swept", || live(&store) < 101 * VALUE && blob_bytes(dir.path()) < 202 * VALUE);
    }
}

#[test]
fn deleted_values_give_their_room_back_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    put(&mut store, 0..400, 0);
    assert!(store.approximate_size().unwrap() > 400 * VALUE);
    write(&mut store, (10..400u64).map(|key| Command::Delete { key: &key.to_be_bytes() }.encode()));
    drop(store);
    let mut store = open(dir.path());
    eventually_blocking("removed", || blob_bytes(dir.path()) < 11 * VALUE);
    assert!(store.approximate_size().unwrap() < 12 * VALUE);
    assert_values(&mut store, 0..10, |_| 0);
}

/// The old state is too small for a sweep of its own accord.
#[test]
fn a_restore_gives_the_room_of_the_old_state_back_even_if_the_node_stops() {
    let other = tempfile::tempdir().unwrap();
    let mut source = open(other.path());
    put(&mut source, 0..400, 1);
    let snapshot = snapshot(source.cut().unwrap().unwrap());
    for stops in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path());
        put(&mut store, 0..30, 0);
        let old = blob_files(dir.path());
        assert!(!old.is_empty());
        if stops {
            store.backend.collector().stop();
        }
        restore(&mut store, &snapshot);
        if stops {
            drop(store);
            store = open(dir.path());
        }
        eventually_blocking("removed", || blob_files(dir.path()).is_disjoint(&old));
        assert_values(&mut store, 0..400, |_| 1);
    }
}

/// RocksDB by itself does that only for a state that is larger than a level.
#[test]
fn a_restore_gives_the_room_of_small_values_back() {
    let [dir, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let small = |key: u64| Command::Put { key: &key.to_be_bytes(), value: &value(key, 0)[..2000] }.encode();
    let (mut store, mut source) = (open(dir.path()), open(other.path()));
    write(&mut store, (0..1000).map(small));
    write(&mut source, (0..10).map(small));
    assert!(Usage::of(store.backend.db()).unwrap().tables > MIB);
    restore(&mut store, &snapshot(source.cut().unwrap().unwrap()));
    eventually_blocking("removed", || Usage::of(store.backend.db()).unwrap().tables < MIB / 10);
    assert!(snapshot(store.cut().unwrap().unwrap()) == snapshot(source.cut().unwrap().unwrap()));
}

#[test]
fn tiny_files_are_merged() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    (0..10).for_each(|key| put(&mut store, key..=key, 0));
    eventually_blocking("merged", || blob_files(dir.path()).len() < 4);
    assert_values(&mut store, 0..10, |_| 0);
}

/// The node's loop must not wait for the disk, although it finds the key in memory.
#[test]
fn a_large_value_on_the_disk_is_not_read_promptly() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    put(&mut store, 0..2, 0);
    assert_values(&mut store, 0..1, |_| 0);
    let mut is_prompt = |key| store.query_promptly(&get(key), &mut BytesMut::new()).unwrap();
    assert_eq!([is_prompt(0), is_prompt(1)], [true, false]);
}

#[test]
fn a_damaged_large_value_is_an_error_for_reads_scans_and_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    put(&mut open(dir.path()), 0..3, 0);
    let path = blob_files(dir.path()).pop_first().unwrap();
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).unwrap();
    let mut store = open(dir.path());
    for query in [get(1), Query::Scan { start: b"", end: None, limit: 10 }.encode()] {
        let error = store.query(&query, &mut BytesMut::new()).unwrap_err().to_string();
        assert!(error.contains("Corruption"), "{error}");
    }
    assert!(store.cut().unwrap().unwrap().write_to(&mut Vec::new()).is_err());
}

/// In a quiet cluster, the next flush may be days away.
#[test]
fn after_a_failed_compaction_nothing_more_is_applied() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    put(&mut store, 0..3, 0);
    fs::remove_file(blob_files(dir.path()).pop_first().unwrap()).unwrap();
    assert!(store.backend.collector().fails_to_relocate());
    let mut fails = || {
        let entries = Segment::pack(store.applied().next(), Term(1), EntryKind::Command, &[b""]).unwrap();
        store.apply(&entries.into(), &mut Replies::new(false)).is_err_and(|error| error.to_string().contains(".blob"))
    };
    eventually_blocking("it is noticed", &mut fails);
    assert!(fails(), "for good");
}

/// For a file that is missing, the advice may be to replace the node.
#[test]
fn a_file_that_cannot_be_looked_at_is_not_taken_to_be_missing() {
    for file in ["CURRENT", "ingesting-0000000000000001/asked"] {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path()));
        fs::create_dir(dir.path().join("ingesting-0000000000000001")).unwrap();
        // Unlike permissions, a link to itself stops root, too.
        let (path, link) = (dir.path().join(file), dir.path().join("link"));
        std::os::unix::fs::symlink(&path, &link).and_then(|()| fs::rename(link, path)).unwrap();
        assert!(matches!(try_open(dir.path()), Err(KvError::Directory { .. })), "{file}");
    }
}

#[test]
fn a_store_without_all_its_large_values_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    put(&mut open(dir.path()), 0..3, 0);
    let path = blob_files(dir.path()).pop_first().unwrap();
    let bytes = fs::read(&path).unwrap();
    let is_refused = || matches!(try_open(dir.path()), Err(KvError::Damaged { .. }));
    fs::write(&path, &bytes[1..]).unwrap();
    assert!(is_refused());
    fs::remove_file(&path).unwrap();
    assert!(is_refused());
    fs::write(&path, bytes).unwrap();
    assert_values(&mut open(dir.path()), 0..3, |_| 0);
}

/// Little garbage is not worth a compaction, unless the space is needed.
#[test]
fn deleted_values_give_their_room_back_at_once_when_the_disk_is_short_of_space() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    put(&mut store, 0..20, 0);
    let needed = store.monitor().needed_bytes();
    assert!(needed >= 20 * VALUE, "{needed}");
    write(&mut store, (0..4u64).map(|key| Command::Delete { key: &key.to_be_bytes() }.encode()));
    store.monitor().set_short_of_space(true);
    eventually_blocking("freed", || blob_bytes(dir.path()) < 17 * VALUE && store.monitor().needed_bytes() < needed);
    assert_values(&mut store, 4..20, |_| 0);
}

/// It opens without an error, so only a record of the damage keeps it from looking sound.
#[test]
fn a_store_that_has_found_damage_fails_and_stays_closed() {
    let finds: [fn(&mut KvStore) -> bool; 2] = [
        |store| store.query(&get(0), &mut BytesMut::new()).is_err(),
        |store| store.cut().unwrap().unwrap().write_to(&mut Vec::new()).is_err(),
    ];
    for finds in finds {
        let dir = tempfile::tempdir().unwrap();
        put(&mut open(dir.path()), 0..1, 0);
        let path = blob_files(dir.path()).pop_first().unwrap();
        let mut bytes = fs::read(&path).unwrap();
        bytes[VALUE as usize / 2] ^= 1;
        fs::write(&path, bytes).unwrap();
        let mut store = open(dir.path());
        assert!(store.monitor().check().is_ok() && finds(&mut store));
        assert!(store.monitor().check().unwrap_err().is_damage() && store.persist().is_err());
        drop(store);
        let error = try_open(dir.path()).err().expect("it remembers");
        assert!(error.is_damage() && error.to_string().contains("records corruption"), "{error}");
    }
}

#[test]
fn a_store_whose_files_are_taken_away_fails() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir.path().join("kv"));
    fs::rename(dir.path().join("kv"), dir.path().join("moved")).unwrap();
    eventually_blocking("noticed", || {
        store.monitor().check().is_err_and(|error| error.to_string().contains("deleted or moved"))
    });
}
