//! What counts cost once the store has counted its blocks. The model test shows that they are exact.

use super::revisions::{Node, all, delete, numbered};
use crate::commands::{Command, Failure, KeyRange, Op, Put, Query, Range, Reading, Txn, TxnReply};

const KEYS: u16 = 600;

fn counted_node() -> Node {
    let mut node = Node::with_history();
    node.fill(b'k', KEYS, b"");
    while node.count_block() {}
    node
}

/// The count of a first page, and whether it has taken less than half of the slices that a walk takes.
fn first_page(node: &mut Node, revision: i64) -> (u64, bool) {
    let mut reading = Reading::new(Range { revision, limit: 3, ..Range::of(KeyRange::prefix(b"k")) });
    let mut slices = 0;
    while let Some(range) = reading.rest().cloned() {
        reading.add(node.ask(&Query::Slice { range, continues: false }).unwrap());
        slices += 1;
    }
    (reading.finish().count, slices < 25)
}

#[test]
fn a_first_page_does_not_walk_its_range_at_the_present_revision_or_at_older_ones() {
    let mut node = counted_node();
    let filled = node.state().revision;
    for first in 0..2 {
        let spread = (first..KEYS).step_by(10).map(|number| delete(KeyRange::one(numbered(b'k', number))));
        node.write::<TxnReply>(&Command::Txn(all(spread.collect()))).unwrap();
    }
    let pages = [filled, filled + 1, 0].map(|revision| first_page(&mut node, revision));
    assert_eq!(pages, [(600, true), (540, true), (480, true)]);
}

#[test]
fn a_store_counts_its_keys_only_after_it_has_opened() {
    let mut node = counted_node();
    node.store.flush().unwrap();
    for mut node in [Node::restored(node.log.clone(), &node.snapshot()), node.crash()] {
        assert_eq!(first_page(&mut node, 0), (600, false));
        while node.count_block() {}
        assert_eq!(first_page(&mut node, 0), (600, true));
    }
}

#[test]
fn a_block_that_has_grown_is_divided() {
    let mut node = Node::with_history();
    while node.count_block() {}
    node.fill(b'k', KEYS, b"");
    assert_eq!(first_page(&mut node, 0), (600, false));
    while node.count_block() {}
    assert_eq!(first_page(&mut node, 0), (600, true));
}

#[test]
fn the_counts_of_blocks_serve_queries_and_change_no_limit_of_an_entry() {
    let mut node = Node::with_history();
    node.fill(b'k', 3, &vec![7; 3 << 20]);
    while node.count_block() {}
    let counts = vec![Op::Range(Range { count_only: true, ..Range::of(KeyRange::ALL) }); 120];
    assert!(node.ask::<TxnReply>(&Query::Txn(all(counts.clone()))).is_ok());
    let with_put: Txn = all([counts, vec![Op::Put(Put::new("flag", ""))]].concat());
    assert_eq!(node.cost(&with_put), Err(Failure::TooMuchWork));
    assert_eq!(node.write::<TxnReply>(&Command::Txn(with_put)), Err(Failure::ReplyTooLarge));
}
