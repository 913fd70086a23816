use bytes::Bytes;
use raft_node_kv::commands::KeyValue;

use super::*;

/// Changes in a slice.
const SLICE: usize = 10;

/// A history of puts, which is read as the store does it.
struct Store {
    changes: Vec<(ChangeId, Change)>,
    reads: usize,
}

fn key(number: usize) -> Bytes {
    number.to_be_bytes().to_vec().into()
}

impl Store {
    /// Puts each of so many keys once, `together` in a revision.
    fn new(keys: usize, together: usize, value: &Bytes) -> Store {
        let put = |at: usize| {
            let id = ChangeId { revision: 1 + i64::try_from(at / together).unwrap(), number: (at % together) as u32 };
            let current =
                KeyValue { key: key(at), value: value.clone(), mod_revision: id.revision, ..KeyValue::default() };
            (id, Change { current, previous: None })
        };
        Store { changes: (0..keys).map(put).collect(), reads: 0 }
    }

    /// Serves the watchers until they have caught up, or have no room.
    fn serve(&mut self, unsynced: &mut Unsynced) {
        let revision = self.changes.last().unwrap().0.revision;
        while let Some(read) = unsynced.next_read() {
            self.reads += 1;
            let rest = &self.changes[self.changes.partition_point(|(id, _)| *id < read.from)..];
            let mut next = rest.get(SLICE).map_or(ChangeId::first_of(revision + 1), |(id, _)| *id);
            if next.revision > read.from.revision {
                next.number = 0;
            }
            let changes = rest.iter().take_while(|(id, _)| *id < next).map(|(_, change)| change.clone()).collect();
            unsynced.dispatch(&read, Ok(Done { revision, term: 1, value: ChangeSlice { changes, next } }));
        }
    }
}

fn backlog(bytes: usize) -> (Arc<Backlog>, mpsc::UnboundedReceiver<(WatcherId, CatchUpItem)>) {
    let (items, received) = mpsc::unbounded_channel();
    let buffered = Budget::new(bytes);
    (Arc::new(Backlog { items, budget: buffered.part(bytes.min(10_000_000)), buffered }), received)
}

/// Each delivery as its token and its number of changes, which is 0 for a watcher that has caught up.
fn take_all(received: &mut mpsc::UnboundedReceiver<(WatcherId, CatchUpItem)>) -> Vec<(WatcherId, usize)> {
    let describe = |(token, item)| match item {
        CatchUpItem::Changes(changes, _) => (token, changes.len()),
        CatchUpItem::CaughtUp(_) => (token, 0),
        CatchUpItem::TooLarge(_) | CatchUpItem::Failed(_) => panic!("watcher {token} has ended"),
    };
    std::iter::from_fn(|| received.try_recv().ok()).map(describe).collect()
}

#[test]
fn watchers_that_resume_at_different_revisions_need_two_passes_at_most() {
    let mut store = Store::new(1000, 1, &Bytes::new());
    let (mut unsynced, (backlog, mut received)) = (Unsynced::default(), backlog(usize::MAX));
    for at in 0..100 {
        unsynced.add(at, KeyRange::one(key(900 + at as usize)), 1 + 7 * at.cast_signed(), false, backlog.clone());
    }
    store.serve(&mut unsynced);
    let mut deliveries = take_all(&mut received);
    deliveries.sort_by_key(|(token, _)| *token);
    assert_eq!(deliveries, (0..100).flat_map(|token| [(token, 1), (token, 0)]).collect::<Vec<_>>());
    assert!(store.reads <= 2 * 1000 / SLICE + 2, "{}", store.reads);
}

#[test]
fn a_client_without_room_holds_up_nobody_and_loses_nothing() {
    let mut store = Store::new(100, 1, &Bytes::new());
    let mut unsynced = Unsynced::default();
    let [(slow, mut for_slow), (quick, mut for_quick)] = [1, usize::MAX].map(backlog);
    unsynced.add(1, KeyRange::ALL, 1, false, slow);
    unsynced.add(2, KeyRange::ALL, 1, false, quick);
    store.serve(&mut unsynced);
    assert_eq!(take_all(&mut for_quick), [vec![(2, SLICE); 10], vec![(2, 0)]].concat());
    for _ in 0..9 {
        assert_eq!(take_all(&mut for_slow), [(1, SLICE)]);
        store.serve(&mut unsynced);
    }
    assert_eq!(take_all(&mut for_slow), [(1, SLICE), (1, 0)]);
}

#[test]
fn large_revisions_come_whole_and_one_at_a_time() {
    let mut store = Store::new(100, 100, &Bytes::new());
    let (mut unsynced, (backlog, mut received)) = (Unsynced::default(), backlog(10_000));
    (1..=3).for_each(|token| unsynced.add(token, KeyRange::ALL, 1, false, backlog.clone()));
    for _ in 0..3 {
        store.serve(&mut unsynced);
        assert!(matches!(take_all(&mut received)[..], [(first, 100), (second, 0)] if first == second));
    }
    assert!(unsynced.is_empty() && backlog.budget.used() == 0);
}

#[test]
fn a_large_revision_is_read_once_for_as_many_streams_as_the_memory_allows() {
    let mut store = Store::new(100, 100, &vec![7; 200_000].into());
    let mut unsynced = Unsynced::default();
    let mut streams = [usize::MAX; 5].map(backlog);
    (0..).zip(&streams).for_each(|(token, (own, _))| unsynced.add(token, KeyRange::ALL, 1, false, own.clone()));
    store.serve(&mut unsynced);
    assert!((0..).zip(&mut streams).all(|(token, (_, received))| take_all(received) == [(token, 100), (token, 0)]));
    assert_eq!(store.reads, 100 / SLICE);
}

#[test]
fn a_revision_beyond_the_limit_ends_only_the_watcher_that_needs_so_much() {
    let mut store = Store::new(600, 600, &vec![7; 1 << 20].into());
    let mut unsynced = Unsynced::default();
    let [(all, mut for_all), (one, mut for_one)] = [4 << 20; 2].map(backlog);
    unsynced.add(1, KeyRange::ALL, 1, false, all);
    unsynced.add(2, KeyRange::one(key(3)), 1, false, one);
    store.serve(&mut unsynced);
    assert!(matches!(for_all.try_recv(), Ok((1, CatchUpItem::TooLarge(1)))));
    assert_eq!(take_all(&mut for_one), [(2, 1), (2, 0)]);
}

#[test]
fn a_compaction_ends_only_the_watchers_that_it_has_overtaken() {
    let (mut unsynced, (backlog, mut received)) = (Unsynced::default(), backlog(usize::MAX));
    unsynced.add(1, KeyRange::ALL, 1, false, backlog.clone());
    unsynced.add(2, KeyRange::ALL, 5, false, backlog);
    let read = unsynced.next_read().unwrap();
    unsynced.dispatch(&read, Err(Failure::Compacted.into()));
    assert!(matches!(received.try_recv(), Ok((1, CatchUpItem::Failed(_)))) && received.is_empty());
    assert_eq!(unsynced.next_revision(), Some(5));
}
