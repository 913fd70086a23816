//! Reads that the store hands over to other threads. The model test has their replies in general.

use std::sync::mpsc::channel;
use std::thread;

use super::revisions::{Node, all, delete, numbered};
use crate::base::readers::{Halt, Size};
use crate::commands::{Command, Failure, Field, KEY_WORK, KeyRange, KeyValue, Op, Put, Query, Range, Txn, TxnReply};

const KEYS: u16 = 100;

fn filled() -> Node {
    let mut node = Node::with_history();
    node.upgrade();
    node.fill(b'k', KEYS, b"old");
    node
}

fn everything() -> Range {
    Range::of(KeyRange::ALL)
}

#[test]
fn two_long_ranges_and_a_write_proceed_at_the_same_time() {
    let mut node = filled();
    let expected = node.read(&everything()).unwrap().items;
    let (is_midway, midway) = channel();
    let readers = [(); 2].map(|()| {
        let read = node.hand_over(&Txn::of(Op::Range(everything()))).unwrap();
        let (resume, is_resumed) = channel::<()>();
        let is_midway = is_midway.clone();
        let reader = thread::spawn(move || {
            let mut items: Vec<KeyValue> = Vec::new();
            let mut pause = Some((is_midway, is_resumed));
            let mut allow = |size: Size, _: u64| {
                if let Some((is_midway, is_resumed)) = pause.take_if(|_| size.keys > usize::from(KEYS / 2)) {
                    is_midway.send(()).unwrap();
                    let _ = is_resumed.recv();
                }
                true
            };
            read.range(&mut items, &mut allow).unwrap();
            items
        });
        (resume, reader)
    });
    drop(is_midway);
    assert_eq!(midway.iter().take(2).count(), 2);
    node.fill(b'k', KEYS, b"new");
    for (resume, reader) in readers {
        drop(resume);
        assert_eq!(reader.join().unwrap(), expected);
    }
}

#[test]
fn a_read_outlasts_the_removal_of_all_that_it_reads() {
    for (is_flushed, is_restored) in [(false, false), (true, false), (true, true)] {
        let mut node = filled();
        let old = node.state().revision;
        node.fill(b'k', KEYS, b"new");
        if is_flushed {
            node.store.flush().unwrap();
        }
        let part = KeyRange { start: numbered(b'k', 1), end: numbered(b'k', 30) };
        let ranges = [KeyRange::ALL, part, KeyRange::one(numbered(b'k', 7))];
        let ranges =
            ranges.into_iter().flat_map(|keys| [0, old].map(|at| Range { revision: at, ..Range::of(keys.clone()) }));
        let txn = all(ranges.map(Op::Range).collect());
        let expected: TxnReply = node.ask(&Query::Txn(txn.clone())).unwrap();
        let read = node.hand_over(&txn).unwrap();
        assert!(!node.store.backend.is_flushing());
        if is_restored {
            node.restore(&Node::with_history().snapshot());
        } else {
            node.write::<TxnReply>(&Command::Txn(Txn::of(delete(KeyRange::ALL)))).unwrap();
            node.put("later", 0);
            let revision = node.state().revision;
            node.write::<()>(&Command::Compact { revision }).unwrap();
            node.sweep(true);
        }
        assert_eq!(read.txn(&mut |_, _| true).unwrap(), expected);
    }
}

/// The sweep's deletions are in the active buffer, and the buffer that is being flushed still has the first change.
#[test]
fn an_old_range_takes_no_value_from_a_change_that_was_swept() {
    let mut node = filled();
    node.store.backend.fake_flush_of_active();
    for value in ["swept", "wanted"] {
        node.write::<TxnReply>(&Command::Put(Put::new(numbered(b'k', 0), value))).unwrap();
    }
    node.put("other", 0);
    let revision = node.state().revision;
    node.write::<()>(&Command::Compact { revision }).unwrap();
    node.sweep(false);
    node.fill(b'k', 1, b"later");
    let range = Range { revision, ..everything() };
    let replies = [node.read(&range), node.long_range(&range, |_| {})];
    node.store.backend.abandon_flush();
    assert_eq!(replies.map(|reply| reply.unwrap().items.remove(0).value), ["wanted"; 2]);
}

#[test]
fn a_store_that_is_closed_ends_its_reads_and_waits_for_them() {
    let mut node = filled();
    let read = node.hand_over(&Txn::of(Op::Range(everything()))).unwrap();
    let reader = thread::spawn(move || {
        loop {
            if let Err(halt) = read.txn(&mut |_, _| true) {
                return halt;
            }
        }
    });
    // Opening fails while anybody has the database.
    node.crash();
    assert!(matches!(reader.join().unwrap(), Halt::Abandoned));
}

#[test]
fn values_count_before_they_are_read_and_only_those_of_the_reply() {
    let mut node = filled();
    node.fill(b'k', 20, &[7; 1000]);
    let newest = Range { limit: 10, sort_by: Field::ModRevision, descending: true, ..everything() };
    let read = node.hand_over(&Txn::of(Op::Range(newest))).unwrap();
    let mut items = Vec::new();
    assert!(matches!(read.range(&mut items, &mut |size, _| size.bytes < 10_030), Err(Halt::Abandoned)));
    assert_eq!(items, []);
    read.range(&mut items, &mut |size, _| size.bytes <= 10_030).unwrap();
    assert_eq!(items.len(), 10);
}

#[test]
fn the_store_itself_answers_only_short_reads() {
    let mut node = filled();
    node.put("later", 0);
    let page = |limit, revision| Txn::of(Op::Range(Range { revision, limit, ..everything() }));
    let get = Op::Range(Range::of(KeyRange::one("absent")));
    while node.count_block() {}
    for (txn, is_short) in [
        (page(5, 0), true),
        (page(50, 0), false),
        (page(5, 2), false),
        (all(vec![get.clone(); 4]), true),
        (all(vec![get; 17]), false),
    ] {
        let refusal = node.ask::<TxnReply>(&Query::ShortTxn(txn.clone())).err();
        assert_eq!(refusal, (!is_short).then_some(Failure::TooMuchWork), "{txn:?}");
    }
}

#[test]
fn a_count_is_short_for_longer_than_a_list_of_keys() {
    let mut node = Node::with_history();
    node.fill(b'k', 3 * KEYS, b"");
    let mut is_short = |range| node.ask::<TxnReply>(&Query::ShortTxn(Txn::of(Op::Range(range)))).is_ok();
    assert!(is_short(Range { count_only: true, ..everything() }));
    assert!(is_short(Range { limit: 1, ..everything() }));
    assert!(!is_short(Range { keys_only: true, ..everything() }));
}

#[test]
fn a_read_reports_its_work_also_if_its_reply_stays_small() {
    let mut node = filled();
    let sorted = Range { limit: 1, sort_by: Field::ModRevision, descending: true, ..everything() };
    let filtered = Range { mod_revisions: [i64::MAX, 0], ..everything() };
    for range in [sorted, filtered] {
        let read = node.hand_over(&Txn::of(Op::Range(range))).unwrap();
        let outcome = read.range(&mut Vec::new(), &mut |_, work| work < u64::from(KEYS) * KEY_WORK);
        assert!(matches!(outcome, Err(Halt::Abandoned)));
    }
}

#[test]
fn a_view_reports_the_buffered_records_that_it_has_copied() {
    let mut node = filled();
    let copied = |node: &mut Node, keys| node.hand_over(&Txn::of(Op::Range(Range::of(keys)))).unwrap().view_bytes();
    let one = copied(&mut node, KeyRange::one(numbered(b'k', 0)));
    assert!(one > 0 && copied(&mut node, KeyRange::ALL) >= usize::from(KEYS) * one);
    node.store.flush().unwrap();
    assert_eq!(copied(&mut node, KeyRange::ALL), 0);
}

#[test]
fn a_buffer_that_only_views_keep_counts_for_one_of_them() {
    for is_restored in [false, true] {
        let mut node = filled();
        let buffer: usize = node.store.backend.buffer_sizes().sum();
        let [first, second] = [(); 2].map(|()| node.hand_over(&Txn::of(Op::Range(everything()))).unwrap());
        let copied = first.view_bytes();
        if is_restored {
            node.restore(&Node::with_history().snapshot());
        } else {
            node.store.flush().unwrap();
        }
        assert!(first.view_bytes() >= copied + buffer);
        assert_eq!(second.view_bytes(), copied);
        drop(first);
        assert!(second.view_bytes() >= copied + buffer);
    }
}

/// Both states have put different values with the same changes.
#[test]
fn no_cached_value_is_taken_for_one_of_another_state() {
    let mut other = Node::with_history();
    other.upgrade();
    other.fill(b'k', KEYS, b"new");
    let mut node = filled();
    node.store.flush().unwrap();
    let range = Range { limit: 5, ..everything() };
    let first_value = |node: &mut Node| node.read(&range).unwrap().items.remove(0).value;
    assert_eq!(first_value(&mut node), "old");
    assert_eq!(node.store.backend.cached_values(), 5);

    let read = node.hand_over(&Txn::of(Op::Range(range.clone()))).unwrap();
    node.restore(&other.snapshot());
    assert_eq!(first_value(&mut node), "new");
    let mut items: Vec<KeyValue> = Vec::new();
    read.range(&mut items, &mut |_, _| true).unwrap();
    assert_eq!(items[0].value, "old");
    assert_eq!(first_value(&mut node), "new");
}

/// The values were put in the order of their keys, with others in between. Some are too long for the cache.
#[test]
fn values_are_found_whether_or_not_they_follow_each_other_in_the_files() {
    let mut node = Node::with_history();
    node.upgrade();
    let value = |number: u16| vec![number as u8; [9, 9, 9, 9, 0, 9, 9, 9, 9, 9, 5000][usize::from(number % 11)]];
    for number in 0..KEYS {
        let mut puts = vec![Op::Put(Put::new(numbered(b'k', number), value(number)))];
        if number % 7 == 0 {
            puts.push(Op::Put(Put::new(numbered(b'x', number), "between")));
        }
        node.write::<TxnReply>(&Command::Txn(all(puts))).unwrap();
    }
    let revision = node.state().revision;
    node.store.flush().unwrap();
    let range = Range { revision, ..Range::of(KeyRange { start: "k".into(), end: "l".into() }) };
    for _ in ["present", "past"] {
        for reply in [node.read(&range), node.long_range(&range, |_| {})] {
            assert!(reply.unwrap().items.into_iter().map(|item| item.value).eq((0..KEYS).map(value)));
        }
        node.fill(b'k', KEYS, b"later");
    }
}

#[test]
fn a_repeated_query_for_a_view_fails() {
    let mut node = filled();
    let monitor = node.store.monitor();
    let ticket = monitor.readers().enter(Box::new(drop));
    let query = Query::View { txn: Txn::of(Op::Range(everything())), wants_counts: true, ticket: ticket.number };
    assert_eq!(node.ask::<()>(&query), Ok(()));
    node.put("later", 0);
    assert_eq!(node.ask::<()>(&query), Err(Failure::NoReader));
}

#[test]
fn a_view_has_the_compaction_mark_of_its_own_moment() {
    let mut node = filled();
    let revision = node.state().revision;
    node.write::<()>(&Command::Compact { revision }).unwrap();
    node.put("later", 0);
    let read = node.hand_over(&Txn::of(Op::Range(everything()))).unwrap();
    node.write::<()>(&Command::Compact { revision: revision + 1 }).unwrap();
    assert_eq!(read.compacted(), revision);
}
