use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use raft_core::{EntryKind, NodeId, Segment, Term};
use raft_node_api::{Replies, StateMachine};
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use tempfile::TempDir;

use super::*;
use crate::{Command, KvIdentity, KvOptions};

/// A key and its new value; `None` deletes it.
type Write = (Vec<u8>, Option<Vec<u8>>);
/// Key, revision and value.
type Found = (Vec<u8>, u64, Vec<u8>);

fn open() -> (TempDir, KvStore) {
    let dir = tempfile::tempdir().unwrap();
    let identity = KvIdentity { cluster: "test".into(), node: NodeId(1) };
    let store = KvStore::open(dir.path(), &identity, &KvOptions::default()).unwrap();
    (dir, store)
}

/// Returns its revision.
fn write(store: &mut KvStore, (key, value): &Write) -> u64 {
    let command = value.as_ref().map_or(Command::Delete { key }, |value| Command::Put { key, value }).encode();
    let entries = Segment::pack(store.applied().next(), Term(1), EntryKind::Command, &[command]).unwrap();
    store.apply(&entries.into(), &mut Replies::new(false)).unwrap();
    store.applied().0
}

fn scan(store: &KvStore, start: &[u8], end: Option<&[u8]>, limit: u32) -> (Vec<Found>, bool) {
    let mut answer = BytesMut::new();
    store.scan(start, end, limit, &mut answer).unwrap();
    let Ok(Answer::Items { more, items }) = Answer::decode(&answer) else { panic!("{answer:?}") };
    (items.iter().map(|item| (item.key.to_vec(), item.revision, item.value.to_vec())).collect(), more)
}

#[test]
fn deleted_keys_behind_the_end_are_not_looked_at() {
    let (_dir, mut store) = open();
    for value in [Some(vec![]), None] {
        for key in 1..=100 {
            write(&mut store, &(vec![key], value.clone()));
        }
        write(&mut store, &(vec![0], Some(vec![])));
        store.flush().unwrap();
    }
    set_perf_stats(PerfStatsLevel::EnableCount);
    let skipped = |end| {
        let mut counters = PerfContext::default();
        counters.reset();
        assert_eq!(scan(&store, b"", end, 10).0.len(), 1);
        counters.metric(PerfMetric::InternalDeleteSkippedCount)
    };
    assert_eq!([skipped(None), skipped(Some(&[11])), skipped(Some(&[1]))], [100, 10, 0]);
}

/// A store with a buffer whose flush does not get anywhere.
struct Stuck<'a>(&'a mut KvStore);

impl<'a> Stuck<'a> {
    fn new(store: &'a mut KvStore) -> Self {
        store.backend.fake_flush_of_active();
        Stuck(store)
    }
}

/// The store would wait for that flush when it is dropped, also after a panic.
impl Drop for Stuck<'_> {
    fn drop(&mut self) {
        self.0.backend.abandon_flush();
    }
}

/// Few keys, so that the same ones come again; some begin with others.
fn bytes(shortest: usize) -> impl Strategy<Value = Vec<u8>> {
    vec(prop_oneof![Just(0), Just(1), Just(255)], shortest..3)
}

fn writes() -> impl Strategy<Value = Vec<Write>> {
    vec((bytes(1), option::weighted(0.7, bytes(0))), 0..15)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_scan_finds_what_a_sorted_map_does_wherever_the_changes_are(
        layers in [writes(), writes(), writes()],
        scans in vec((bytes(0), option::of(bytes(0)), 0..14u32), 40),
    ) {
        let ((_dir, mut store), mut model) = (open(), BTreeMap::new());
        let mut apply = |store: &mut KvStore, layer: &[Write]| {
            for change in layer {
                model.insert(change.0.clone(), (write(store, change), change.1.clone()));
            }
        };
        apply(&mut store, &layers[0]);
        store.flush().unwrap();
        apply(&mut store, &layers[1]);
        let stuck = Stuck::new(&mut store);
        apply(stuck.0, &layers[2]);

        for (start, end, limit) in scans {
            let answer = scan(stuck.0, &start, end.as_deref(), limit);
            let in_range = model.range(start..).take_while(|(key, _)| end.as_ref().is_none_or(|end| *key < end));
            let mut all = in_range.filter_map(|(key, (revision, value))| Some((key.clone(), *revision, value.clone()?)));
            prop_assert_eq!(answer, (all.by_ref().take(limit as usize).collect(), all.next().is_some()));
        }
    }
}
