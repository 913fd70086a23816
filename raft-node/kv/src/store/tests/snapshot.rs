//! Cutting snapshots, and restoring them.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use bytes::{Bytes, BytesMut};
use raft_core::{Entries, EntryKind, LogId, LogIndex, Membership, NodeId, Segment, SnapshotMeta, Term};
use raft_node_api::{Cut, Replies, RestoreError, StateMachine};
use rocksdb::{IteratorMode, WaitForCompactOptions};

use crate::backend::snapshot::END;
use crate::db::layout::{DATA, SESSION};
use crate::{Answer, Command, KvIdentity, KvOptions, KvStore, Query, Reply};

fn identity() -> KvIdentity {
    KvIdentity { cluster: "test".into(), node: NodeId(1) }
}

fn open(dir: &Path) -> KvStore {
    KvStore::open(dir, &identity(), &KvOptions::default()).unwrap()
}

fn apply(store: &mut KvStore, commands: &[Bytes]) -> Vec<Reply> {
    let first = store.applied().next();
    let entries: Entries = Segment::pack(first, Term(2), EntryKind::Command, commands).unwrap().into();
    let mut replies = Replies::new(true);
    store.apply(&entries, &mut replies).unwrap();
    (0..replies.len()).map(|n| Reply::decode(replies.get(n).unwrap()).unwrap()).collect()
}

fn put(key: &str, value: &str) -> Bytes {
    Command::Put { key: key.as_bytes(), value: value.as_bytes() }.encode()
}

fn delete(key: &str) -> Bytes {
    Command::Delete { key: key.as_bytes() }.encode()
}

/// Key, revision and value of everything in the store.
fn all(store: &mut KvStore) -> Vec<(String, u64, String)> {
    let mut answer = BytesMut::new();
    store.query(&Query::Scan { start: b"", end: None, limit: 1000 }.encode(), &mut answer).unwrap();
    let Answer::Items { more: false, items } = Answer::decode(&answer).unwrap() else { panic!("{answer:?}") };
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    items.iter().map(|item| (text(item.key), item.revision, text(item.value))).collect()
}

fn is_there(store: &mut KvStore, key: &str) -> bool {
    let mut answer = BytesMut::new();
    store.query(&Query::Get { key: key.as_bytes() }.encode(), &mut answer).unwrap();
    matches!(Answer::decode(&answer).unwrap(), Answer::Value { .. })
}

fn cut(store: &mut KvStore) -> Box<dyn Cut> {
    store.cut().unwrap().unwrap()
}

fn bytes(cut: Box<dyn Cut>) -> Vec<u8> {
    let mut bytes = Vec::new();
    cut.write_to(&mut bytes).unwrap();
    bytes
}

fn meta(index: u64) -> SnapshotMeta {
    let membership = Membership::of_voters([1, 2].map(NodeId));
    SnapshotMeta { last: LogId::new(Term(2), LogIndex(index)), membership }
}

/// The directory as a crash at this moment leaves it.
fn crashed(dir: &Path) -> tempfile::TempDir {
    let names = || fs::read_dir(dir).unwrap().map(|file| file.unwrap().file_name()).collect::<BTreeSet<_>>();
    // RocksDB adds and removes files in the background. A copy during which it did so shows no single moment.
    loop {
        let (copy, before) = (tempfile::tempdir().unwrap(), names());
        let copied = before.iter().try_for_each(|name| fs::copy(dir.join(name), copy.path().join(name)).map(drop));
        if names() == before {
            copied.unwrap();
            return copy;
        }
    }
}

/// The spaces in which there is anything.
fn spaces(store: &KvStore) -> Vec<u64> {
    let keys = store.backend.db().iterator(IteratorMode::Start).map(|item| item.unwrap().0);
    let mut spaces: Vec<u64> = keys.map(|key| u64::from_be_bytes(*key.first_chunk().unwrap())).collect();
    spaces.dedup();
    spaces
}

#[test]
fn a_cut_is_of_one_point_in_time_wherever_the_state_is() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    let session = apply(&mut store, &[Command::Register.encode(), Command::Register.encode()]);
    assert_eq!(session, [Reply::Registered { session: 1 }, Reply::Registered { session: 2 }]);
    let once = Command::InSession { session: 1, serial: 1, first_unanswered: 1, command: &put("once", "1") }.encode();
    apply(&mut store, &[put("a", "1"), put("b", "1"), put("c", "1"), once.clone()]);
    // Some of it in the database, some on its way, some in memory; some of it changed or gone since.
    store.flush().unwrap();
    apply(&mut store, &[put("b", "2"), delete("c"), put("d", "1"), Command::EndSession { session: 2 }.encode()]);
    let expected = all(&mut store);
    let applied = store.applied();
    let first = cut(&mut store);
    apply(&mut store, &[put("a", "later"), delete("b"), put("e", "later")]);
    apply(&mut store, &[Command::EndSession { session: 1 }.encode()]);
    store.flush().unwrap();
    let second = cut(&mut store);
    let expected_second = all(&mut store);
    apply(&mut store, &[delete("a")]);
    store.flush().unwrap();

    let other = tempfile::tempdir().unwrap();
    let mut copy = open(other.path());
    apply(&mut copy, &[put("old", "state"), put("a", "of another history")]);
    copy.flush().unwrap();
    assert!(is_there(&mut copy, "old"));
    copy.restore(&meta(applied.0), &mut &bytes(first)[..]).unwrap();
    assert_eq!((all(&mut copy), copy.applied(), copy.durable()), (expected, applied, Some(applied)));
    assert_eq!(copy.restored(), Some(meta(applied.0)));
    assert!(!is_there(&mut copy, "old"));
    // What was written once in a session is not written again, and the session that ended is gone.
    assert_eq!(apply(&mut copy, &[once]), [Reply::Written { revision: 6 }]);
    let late = Command::InSession { session: 2, serial: 1, first_unanswered: 1, command: &put("late", "1") }.encode();
    assert!(matches!(apply(&mut copy, &[late])[..], [Reply::Refused(_)]));
    copy.restore(&meta(40), &mut &bytes(second)[..]).unwrap();
    assert_eq!((all(&mut copy), copy.applied()), (expected_second, LogIndex(40)));
    assert_eq!(spaces(&copy), [0, copy.backend.space().0], "what was before is gone");
    drop(copy);
    let copy = open(other.path());
    assert_eq!((copy.applied(), copy.restored()), (LogIndex(40), Some(meta(40))));
}

/// A store with changes on disk and in memory, and a snapshot of another one.
fn bench() -> (tempfile::TempDir, KvStore, Vec<u8>) {
    let source = tempfile::tempdir().unwrap();
    let mut store = open(source.path());
    apply(&mut store, &[put("new", "state")]);
    let snapshot = bytes(cut(&mut store));
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    apply(&mut store, &[put("old", "durable")]);
    store.flush().unwrap();
    apply(&mut store, &[put("old", "in memory")]);
    (dir, store, snapshot)
}

#[test]
fn a_crash_at_any_step_leaves_the_old_state_or_the_new_one() {
    let (dir, mut store, snapshot) = bench();
    let old = vec![("old".to_owned(), 1, "durable".to_owned())];
    let new = vec![("new".to_owned(), 1, "state".to_owned())];
    let check = |what: &str, expected: &[(String, u64, String)], applied: u64, restored: Option<SnapshotMeta>| {
        let copy = crashed(dir.path());
        let mut after = open(copy.path());
        assert_eq!((all(&mut after).as_slice(), after.applied().0), (expected, applied), "{what}");
        assert_eq!((after.restored(), after.durable()), (restored, Some(LogIndex(applied))), "{what}");
        assert_eq!(spaces(&after).len(), 2, "{what}: garbage");
        // And it can be restored (again).
        after.restore(&meta(90), &mut &snapshot[..]).unwrap();
        assert_eq!((all(&mut after), after.applied().0), (new.clone(), 90), "{what}");
    };
    // Half-way through, and all of the data: they do not count before the switch.
    let read = |data: &[u8]| store.staging.read(&mut &*data);
    assert!(read(&snapshot[..snapshot.len() - 3]).is_err());
    check("half of it", &old, 1, None);
    let (space, files) = read(&snapshot).unwrap();
    files.ingest(store.backend.db()).unwrap();
    check("all of it", &old, 1, None);
    assert_eq!(spaces(&store), [0, 1, space.0], "what does not count yet");
    store.backend.only_switch(space, &meta(50));
    check("switched", &new, 50, Some(meta(50)));
    store.restore(&meta(60), &mut &snapshot[..]).unwrap();
    check("once more", &new, 60, Some(meta(60)));
    // Changes that were in memory when the store was restored are nowhere any more.
    apply(&mut store, &[put("next", "1")]);
    store.flush().unwrap();
    let both = [new.clone(), vec![("next".to_owned(), 61, "1".to_owned())]].concat();
    let mut sorted = both.clone();
    sorted.sort();
    check("and went on", &sorted, 61, Some(meta(60)));
}

/// Names of what a restore has in the store's directory.
fn restoring(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.starts_with("restoring") || name.starts_with("ingesting")).collect()
}

#[test]
fn what_was_staged_counts_when_it_is_taken_over_and_goes_when_it_is_not() {
    let (dir, mut store, snapshot) = bench();
    let new = vec![("new".to_owned(), 1, "state".to_owned())];
    let before = all(&mut store);
    let stager = store.stager().unwrap();
    let stage = |data: &[u8]| stager.stage(&mut &*data);
    let staged = stage(&snapshot).unwrap();
    assert_eq!((all(&mut store), restoring(dir.path()).len()), (before, 1), "it does not count yet");
    store.restore_staged(&meta(50), staged).unwrap();
    assert_eq!((all(&mut store), store.applied(), store.restored()), (new.clone(), LogIndex(50), Some(meta(50))));
    assert_eq!(restoring(dir.path()).len(), 0);
    drop(stage(&snapshot).unwrap());
    assert!(stage(&snapshot[..snapshot.len() / 2]).is_err());
    assert_eq!(restoring(dir.path()).len(), 0);
    assert!(store.restore_staged(&meta(60), Box::new("something else")).is_err());
    // Of several, each can be used, also when the store was restored from another one meanwhile.
    let staged = [70, 80].map(|index| (index, stage(&snapshot).unwrap()));
    store.restore(&meta(60), &mut &snapshot[..]).unwrap();
    for (index, staged) in staged {
        store.restore_staged(&meta(index), staged).unwrap();
        assert_eq!((all(&mut store), store.applied()), (new.clone(), LogIndex(index)));
        assert_eq!(spaces(&store).len(), 2, "garbage");
    }
}

#[test]
fn files_of_others_beside_the_database_are_left_alone() {
    let (dir, store, _) = bench();
    drop(store);
    let names = ["restoring-notes/a", "ingesting-7/a", "etcd.log", "picture.blob"];
    for path in names.map(|name| dir.path().join(name)) {
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, [b'x'; 100])).unwrap();
    }
    drop(open(dir.path()));
    assert_eq!(names.map(|name| dir.path().join(name).exists()), [true; 4]);
}

#[test]
fn the_files_of_a_restore_that_a_crash_ended_are_cleared_away() {
    let (dir, store, _) = bench();
    // The first is what earlier versions made.
    for place in
        ["restoring", "restoring-0000000000000007", "ingesting-000000000000000a"].map(|name| dir.path().join(name))
    {
        fs::create_dir(&place).unwrap();
        fs::write(place.join("000000.sst"), b"half of a file").unwrap();
    }
    drop(store);
    drop(open(dir.path()));
    assert_eq!(restoring(dir.path()).len(), 0);
}

#[test]
fn what_was_read_before_a_restore_is_not_remembered_after_it() {
    let (source, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut store = open(source.path());
    apply(&mut store, &[put("new", "1"), put("other", "1")]);
    let snapshot = bytes(cut(&mut store));
    let mut store = open(target.path());
    apply(&mut store, &[put("old", "1")]);
    store.flush().unwrap();
    assert!(is_there(&mut store, "old") && !is_there(&mut store, "new"));
    store.restore(&meta(2), &mut &snapshot[..]).unwrap();
    assert!(!is_there(&mut store, "old") && is_there(&mut store, "new"));
}

/// Nobody asks for that cut again, and the buffer would grow to four times its limit.
#[test]
fn a_cut_that_was_wanted_before_a_restore_holds_back_no_flush() {
    let (_dir, mut store, snapshot) = bench();
    store.backend.fake_flush();
    assert!(!store.can_cut().unwrap());
    store.backend.abandon_flush();
    store.restore(&meta(9), &mut &snapshot[..]).unwrap();
    store.backend.set_write_buffer_bytes(1000);
    apply(&mut store, &[put("large", &"x".repeat(1100))]);
    assert!(store.backend.is_flushing());
}

#[test]
fn what_makes_no_sense_is_refused_and_changes_nothing() {
    let (_dir, mut store, snapshot) = bench();
    let before = all(&mut store);
    for cut in 0..snapshot.len() {
        assert!(store.restore(&meta(9), &mut &snapshot[..cut]).is_err(), "{cut}");
    }
    let item = |key: u32, value: u32| [&[DATA][..], &key.to_be_bytes(), &value.to_be_bytes(), &[7; 40]].concat();
    // Twice the same key.
    let small = |tag| [&[tag][..], &1u32.to_be_bytes(), &8u32.to_be_bytes(), &[7; 9]].concat();
    let mut miscounted = snapshot.clone();
    *miscounted.last_mut().unwrap() ^= 1;
    for bad in [
        [&snapshot[..], b"x"].concat(),
        miscounted,
        b"x".to_vec(),
        [small(DATA), small(DATA)].concat(),
        // Sessions come behind the data.
        [&[SESSION][..], &8u32.to_be_bytes(), &3u32.to_be_bytes(), &[0; 11], &small(DATA)].concat(),
        item(u32::MAX, 8),
        item(1, u32::MAX),
        // No room for a revision.
        item(1, 7),
        // A session that cannot be loaded, in a snapshot that is complete.
        [&small(SESSION)[..], &[END], &1u64.to_be_bytes()].concat(),
    ] {
        let refused = store.restore(&meta(9), &mut &bad[..]);
        assert!(matches!(refused, Err(RestoreError::Data(_))), "{refused:?}");
    }
    assert_eq!((all(&mut store), store.applied(), store.restored()), (before, LogIndex(2), None));
    apply(&mut store, &[put("and", "on")]);
}

#[test]
fn a_cut_that_nobody_wants_or_that_cannot_be_written_is_no_harm() {
    struct Full;
    impl Write for Full {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::Error::from(io::ErrorKind::StorageFull))
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let (_dir, mut store, _) = bench();
    drop(cut(&mut store));
    assert_eq!(cut(&mut store).write_to(&mut Full).unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert!(store.can_cut().is_ok());
    bytes(cut(&mut store));
}

#[test]
fn the_end_of_a_cut_rewrites_no_file() {
    let files = |store: &KvStore| -> Vec<String> {
        store.backend.db().wait_for_compact(&WaitForCompactOptions::default()).unwrap();
        store.backend.db().live_files().unwrap().into_iter().map(|file| file.name).collect()
    };
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    apply(&mut store, &[put("a", "1"), put("b", "1")]);
    store.flush().unwrap();
    // After one of its own snapshots, RocksDB would rewrite only files that are older than its latest write.
    apply(&mut store, &[put("c", "1")]);
    store.flush().unwrap();
    let before = files(&store);
    bytes(cut(&mut store));
    assert_eq!(files(&store), before);
}

#[test]
fn a_cut_outlives_a_restore_and_leaves_nothing_of_the_old_state() {
    let (dir, mut store, snapshot) = bench();
    let puts: Vec<Bytes> = (0..1000).map(|number| put(&format!("key {number}"), "old")).collect();
    apply(&mut store, &puts);
    store.flush().unwrap();
    let expected = bytes(cut(&mut store));
    let open = cut(&mut store);
    store.restore(&meta(5000), &mut &snapshot[..]).unwrap();
    store.backend.db().compact_range(None::<&[u8]>, None::<&[u8]>);
    assert_eq!(bytes(open), expected);
    // Nobody writes to the old space again, so no later compaction would come by.
    store.backend.db().wait_for_compact(&WaitForCompactOptions::default()).unwrap();
    let live = store.backend.db().live_files().unwrap();
    let stored: u64 = live.iter().map(|file| file.num_entries).sum();
    assert!(stored < 100, "{stored}");
    let paths = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
    assert_eq!(paths.filter(|path| path.extension().is_some_and(|ending| ending == "sst")).count(), live.len());
}
