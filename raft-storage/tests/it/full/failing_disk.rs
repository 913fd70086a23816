//! Writes and syncs that fail. Each test starts itself again under strace, which injects the error.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use raft_core::{GroupId, LogId, LogIndex, Membership, NodeId, SnapshotMeta, Term, Write};
use raft_storage::{Engine, Storage, StorageError, StorageReader, Store, StoreOptions};
use testkit::eventually_blocking;

use crate::directory::failing_disk::{DIR, acknowledged, made_with, open_store, write_until_it_fails};
use crate::directory::mark::file_with;
use crate::support::{GROUP, append, me, open};

/// Runs `test` of this file on `dir` in a child process, whose `nth` system `call` fails with `error`. If there are
/// `paths`, only calls on them count. The trace is in the standard error.
fn under_strace(test: &str, dir: &Path, call: &str, error: &str, nth: u32, paths: &[PathBuf]) -> Output {
    // Some containers do not allow tracing.
    let works =
        Command::new("strace").args(["-qq", "-o", "/dev/null", "true"]).status().is_ok_and(|status| status.success());
    assert!(works, "strace is not installed (`cargo xtask setup` installs it), or may not trace");
    Command::new("strace")
        .args(["-f", "-qq", "-e", &format!("trace={call}"), "-e", &format!("inject={call}:error={error}:when={nth}")])
        .args(paths.iter().flat_map(|path| [Path::new("-P"), path]))
        .arg(env::current_exe().unwrap())
        .args(["--exact", &format!("full::failing_disk::{test}"), "--nocapture"])
        .env(DIR, dir)
        .output()
        .unwrap()
}

/// After a failed sync, the next one may succeed without having written what the first one could not (Rebello et al.,
/// "Can Applications Recover from fsync Failures?", ATC 2020). So the first failure must be final. This also checks
/// that no write returns without a sync.
///
/// Runs in a process of its own, in which strace makes a sync fail.
#[test]
fn a_failed_sync_is_final() {
    if let Some(dir) = env::var_os(DIR) {
        return write_until_it_fails(Path::new(&dir));
    }
    // Opening syncs some files as well, and fails when that fails. The first sync after it is that of the first write.
    for engine in [Engine::RocksDb, Engine::Journal] {
        let fails = |nth| writes_until_sync_fails(engine, nth);
        let first = (1..30).find(|&nth| fails(nth).is_some()).expect("a write fails when its sync does");
        assert_eq!(fails(first), Some(0), "{engine}");
        assert_eq!(fails(first + 3), Some(3), "{engine}: each write has a sync of its own");
    }
}

fn writes_until_sync_fails(engine: Engine, nth: u32) -> Option<u64> {
    let dir = made_with(engine);
    let output = under_strace("a_failed_sync_is_final", dir.path(), "fdatasync", "EIO", nth, &[]);
    let acknowledged = acknowledged(&String::from_utf8_lossy(&output.stdout))?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let last = open_store(dir.path()).recover(GROUP).unwrap().last_index;
    // The write whose sync failed may have arrived all the same.
    assert!(last == LogIndex(acknowledged) || last == LogIndex(acknowledged + 1), "{last} of {acknowledged}");
    Some(acknowledged)
}

/// A disk with sectors that are larger than a page refuses direct writes, and so do some file systems that open a file
/// for them. Then the journal writes through the page cache. Any other error is final.
#[test]
fn a_direct_write_that_is_refused_is_repeated_and_one_that_fails_is_not() {
    const TEST: &str = "a_direct_write_that_is_refused_is_repeated_and_one_that_fails_is_not";
    const WRITES: u64 = 10;
    let payload = |index| vec![index as u8; 1500];
    if let Some(dir) = env::var_os(DIR) {
        // In a new directory, the writes do not fit into one segment.
        let mut options = StoreOptions::default();
        (options.engine, options.journal.segment_bytes) = (Some(Engine::Journal), 16_384);
        let mut storage = Store::open(Path::new(&dir), &me(), &options).unwrap();
        let written = (1..=WRITES).filter(|&index| storage.write(&[append(index, 1, &[&payload(index)])]).is_ok());
        return println!("acknowledged {} writes", written.count());
    }
    // Returns the descriptors of all writes to the segment.
    let run_in = |dir: tempfile::TempDir, segment: u64, error: &str, nth: u32, expected: u64| -> Vec<String> {
        let path = dir.path().canonicalize().unwrap().join(format!("{segment:020}.journal"));
        let output = under_strace(TEST, dir.path(), "pwritev", error, nth, &[path]);
        let trace = String::from_utf8_lossy(&output.stderr);
        assert_eq!(acknowledged(&String::from_utf8_lossy(&output.stdout)), Some(expected), "{trace}");
        let entries = open_store(dir.path()).reader().entries(GROUP, LogIndex(1), LogIndex(WRITES), usize::MAX);
        assert!(entries.unwrap().iter().map(|entry| entry.payload.to_vec()).eq((1..=expected).map(payload)), "{error}");
        trace.split("pwritev(").skip(1).filter_map(|call| Some(call.split_once(',')?.0.to_owned())).collect()
    };
    // The first write is made by opening the segment, through the cache.
    let run = |error, nth, expected| run_in(made_with(Engine::Journal), 1, error, nth, expected);
    let direct_writes = |descriptors: Vec<String>| descriptors.iter().filter(|one| **one != descriptors[0]).count();
    let is_direct = direct_writes(run("EIO", 1000, WRITES)) >= WRITES as usize;
    assert!(is_direct, "writes are not direct: does `TMPDIR` name a folder on a disk?");
    assert_eq!(direct_writes(run("EIO", 5, 3)), 4);
    assert_eq!(direct_writes(run("EINVAL", 5, WRITES)), 4, "it is not tried again");
    assert_eq!(direct_writes(run("EINVAL", 2, WRITES)), 1);
    // The write that begins a further segment has its title, too.
    let descriptors = run_in(tempfile::tempdir().unwrap(), 2, "EINVAL", 1, WRITES);
    let (refused, later) = descriptors.split_first().expect("a second segment is begun");
    assert!(later.len() > 1 && !later.contains(refused), "{descriptors:?}");
}

/// A journal that cannot be read is tried again without its obsolete segments. One that cannot be written is not.
#[test]
fn a_failed_write_or_sync_is_final_while_a_journal_is_opened() {
    const TEST: &str = "a_failed_write_or_sync_is_final_while_a_journal_is_opened";
    if let Some(dir) = env::var_os(DIR) {
        let opened = Store::open(Path::new(&dir), &me(), &StoreOptions::default());
        return println!("{}", opened.map_or_else(|error| error.to_string(), |_| "opened".to_owned()));
    }
    let cases = [
        ("pwritev", 1, "write the log"),
        ("fdatasync", 1, "write the log"),
        ("pwritev", 2, "wipe a segment"),
        ("fdatasync", 2, "wipe a segment"),
    ];
    for (call, nth, action) in cases {
        let dir = tempfile::tempdir().unwrap();
        let segments = obsolete_active_and_spare(dir.path());
        let output = under_strace(TEST, dir.path(), call, "EIO", nth, &segments);
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains(&format!("cannot {action}: Input/output error")), "{call} {nth}: {said}");
        assert!(segments.iter().all(|path| path.exists()));
        assert_eq!(open_store(dir.path()).recover(GROUP).unwrap().last_index, LogIndex(3));
    }
}

/// Makes a journal of three such segments, whose last entry is `last`.
fn obsolete_active_and_spare(dir: &Path) -> [PathBuf; 3] {
    let segments = [1, 2, 3].map(|number| dir.canonicalize().unwrap().join(format!("{number:020}.journal")));
    let mut options = StoreOptions::default();
    (options.engine, options.journal.segment_bytes) = (Some(Engine::Journal), 16_384);
    let mut storage = Store::open(dir, &me(), &options).unwrap();
    (1..=2).for_each(|index| storage.write(&[append(index, 1, &[&[7; 7000]])]).unwrap());
    eventually_blocking("the third segment is prepared", || segments[2].exists());
    let start = SnapshotMeta { last: LogId::new(Term(1), LogIndex(2)), membership: Membership::of_voters([NodeId(1)]) };
    storage.write(&[(GROUP, Write { log_start: Some(start), ..append(3, 1, &[b"last"]).1 })]).unwrap();
    segments
}

/// The groups of a node share its disk: when the founders of a new group cannot be synced, no write of any group may be
/// acknowledged any more.
#[test]
fn a_failed_sync_of_founders_is_final_for_all_groups() {
    if let Some(dir) = env::var_os(DIR) {
        let mut storage = open(Path::new(&dir)).unwrap();
        let error = storage.pin_founders(GroupId(7), &[NodeId(1)]).unwrap_err();
        assert!(matches!(error, StorageError::Engine { .. }), "{error}");
        let later = storage.write(&[append(1, 1, &[b"x"])]).unwrap_err();
        assert!(matches!(later, StorageError::Poisoned { .. }), "{later}");
        return println!("poisoned");
    }
    dies_of_a_failed_sync("a_failed_sync_of_founders_is_final_for_all_groups");
}

/// Known peers are written by another thread, but to the same disk: when they cannot be synced, the log must not be
/// written any more.
#[test]
fn a_failed_sync_of_who_is_who_is_final_for_the_log() {
    if let Some(dir) = env::var_os(DIR) {
        let mut storage = open(Path::new(&dir)).unwrap();
        let peers = storage.known_peers(GROUP).unwrap();
        let error = peers.meet(NodeId(2), 7).unwrap_err();
        assert!(matches!(error, StorageError::Engine { .. }), "{error}");
        let later = storage.write(&[append(1, 1, &[b"x"])]).unwrap_err();
        assert!(matches!(later, StorageError::Poisoned { .. }), "{later}");
        let other = peers.meet(NodeId(3), 8).unwrap_err();
        assert!(matches!(other, StorageError::Poisoned { .. }), "{other}");
        return println!("poisoned");
    }
    dies_of_a_failed_sync("a_failed_sync_of_who_is_who_is_final_for_the_log");
}

/// Without its mark, a log could lose its end unnoticed.
#[test]
fn a_failed_sync_of_the_mark_is_final_for_the_log() {
    const TEST: &str = "a_failed_sync_of_the_mark_is_final_for_the_log";
    if let Some(dir) = env::var_os(DIR) {
        let mut storage = open_store(Path::new(&dir));
        // Both pages of the mark are written after it. On a slow machine they may have been before.
        let _ = storage.write(&[append(1, 1, &[b"x"])]);
        eventually_blocking("it is poisoned", || storage.founders(GROUP).is_err());
        return println!("{}", storage.write(&[append(2, 1, &[b"x"])]).unwrap_err());
    }
    for (engine, mark) in [(Engine::RocksDb, "MARK"), (Engine::Journal, "meta/MARK")] {
        let dir = made_with(engine);
        std::fs::remove_file(dir.path().join(mark)).unwrap();
        let path = dir.path().canonicalize().unwrap().join(mark);
        let output = under_strace(TEST, dir.path(), "fdatasync", "EIO", 2, &[path]);
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains("cannot write the log's high-water mark") && said.contains("Input/output"), "{said}");
        assert!(open_store(dir.path()).recover(GROUP).unwrap().last_index <= LogIndex(1));
    }
}

/// The write whose sync failed is in the kernel's memory, and may never reach the disk.
#[test]
fn the_mark_does_not_count_a_write_whose_sync_has_failed() {
    const TEST: &str = "the_mark_does_not_count_a_write_whose_sync_has_failed";
    if let Some(dir) = env::var_os(DIR) {
        let mut storage = open_store(Path::new(&dir));
        let write = |index: &u64| storage.write(&[append(*index, 1, &[format!("entry {index}.").as_bytes()])]).is_ok();
        return println!("acknowledged {} writes", (1..100).take_while(write).count());
    }
    for engine in [Engine::RocksDb, Engine::Journal] {
        let dir = made_with(engine);
        let output = under_strace(TEST, dir.path(), "fdatasync", "EIO", 40, &[]);
        let acknowledged = acknowledged(&String::from_utf8_lossy(&output.stdout)).unwrap();
        let (path, mut bytes, at) = file_with(dir.path(), &format!("entry {}.", acknowledged + 1));
        if engine == Engine::Journal {
            bytes[at..].fill(0);
        } else {
            bytes.truncate(at);
        }
        std::fs::write(path, bytes).unwrap();
        assert_eq!(open_store(dir.path()).recover(GROUP).unwrap().last_index, LogIndex(acknowledged));
    }
}

/// Runs the test again in processes of its own, in which the first, second, third... sync fails. One of these is the
/// sync that the test is about: then it prints "poisoned".
fn dies_of_a_failed_sync(test: &str) {
    let fails = |nth: u32| {
        let dir = tempfile::tempdir().unwrap();
        let output = under_strace(test, dir.path(), "fdatasync", "EIO", nth, &[]);
        String::from_utf8_lossy(&output.stdout).contains("poisoned")
    };
    // Opening syncs as well, and fails when that fails.
    assert!((1..30).any(fails), "the storage goes on after a failed sync");
}
