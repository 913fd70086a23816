//! A store whose compactions are behind.

use std::time::{Duration, Instant};

use raft_core::{Entries, EntryKind, Segment, Term};
use raft_node_api::{Replies, StateMachine, Work};
use testkit::eventually_blocking;

use crate::db::backpressure::{LIMITED_FROM, SELDOM, SELDOM_EARLY_FROM, may_flush_early, waiting};
use crate::store::testing::{open, write};
use crate::{Command, KvStore};

/// Flushes a buffer that has the same keys each time.
fn flush(store: &mut KvStore) {
    write(store, (0..100u64).map(|key| Command::Put { key: &key.to_be_bytes(), value: b"v" }.encode()));
}

/// A store in which so many buffers wait for a compaction that does not come.
fn behind(buffers: u64) -> (tempfile::TempDir, KvStore) {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    store.backend.db().set_options(&[("disable_auto_compactions", "true")]).unwrap();
    while waiting(store.backend.db()) < buffers {
        flush(&mut store);
    }
    (dir, store)
}

fn catch_up(store: &KvStore) {
    store.backend.db().set_options(&[("disable_auto_compactions", "false")]).unwrap();
    eventually_blocking("compacted", || waiting(store.backend.db()) < LIMITED_FROM);
}

/// Puts 100 kB. Returns whether the store took that to be prompt.
fn put(store: &mut KvStore) -> bool {
    let puts = vec![Command::Put { key: b"k", value: &[0; 1000] }.encode(); 100];
    let entries: Entries = Segment::pack(store.applied().next(), Term(1), EntryKind::Command, &puts).unwrap().into();
    let is_prompt = store.is_prompt(Work::Apply(&entries));
    store.apply(&entries, &mut Replies::new(false)).unwrap();
    is_prompt
}

#[test]
fn a_store_waits_until_compactions_have_caught_up_and_says_so_before() {
    let (_dir, mut store) = behind(54);
    let begin = Instant::now();
    assert_eq!([(); 5].map(|()| put(&mut store)), [false; 5]);
    assert!(begin.elapsed() >= Duration::from_millis(200), "400 kB at 2 MB a second");
    catch_up(&store);
    put(&mut store);
    assert!(put(&mut store), "without another flush");
}

#[test]
fn small_files_are_seldom_added_to_a_large_backlog() {
    let (_dir, mut store) = behind(SELDOM_EARLY_FROM);
    let begin = Instant::now();
    flush(&mut store);
    put(&mut store);
    store.persist().unwrap();
    assert!(!store.backend.is_flushing() || begin.elapsed() >= SELDOM);
    assert!(may_flush_early(u64::MAX, SELDOM));
    catch_up(&store);
    store.persist().unwrap();
    eventually_blocking("durable", || store.durable() == Some(store.applied()));
}
