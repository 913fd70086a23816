use raft_core::Term;
use raft_node_remote::GapCause::{self, NotKept, TooLarge, Undone, Unknown};
use raft_node_remote::change::Item;
use raft_node_remote::poll::Position;

use super::delivery::PAGE_BYTES;
use super::kept::{ITEM_BYTES, KEPT_BYTES};
use super::*;

const HISTORY: History = History { cluster: 1, shard: None, id: 1 };

fn id(index: u64) -> LogId {
    LogId::new(Term(1), LogIndex(index))
}

fn change(index: u64, bytes: usize) -> Logged {
    Logged { term: Term(1), item: Item { index: LogIndex(index), command: vec![0; bytes], ..Item::default() } }
}

fn apply(feed: &Feed, index: u64, bytes: usize) {
    let recorded = feed.begin(LogIndex(index)).map(|_| vec![change(index, bytes)]);
    feed.set_state(LogIndex(index), id(index));
    feed.end(recorded);
}

/// Has the state skip to `index`, with its last change at `last`.
fn skip(feed: &Feed, index: u64, last: u64) {
    let mut lineage = Lineage::default();
    lineage.last = id(last);
    feed.skip_to(LogIndex(index), &lineage);
}

fn end_backfill(feed: &Feed) {
    let begun = *feed.backfill().borrow();
    feed.end_backfill(begun);
}

fn keeping(bytes: usize) -> Feed {
    let feed = Feed::default();
    feed.keep(bytes);
    end_backfill(&feed);
    feed
}

/// The indexes of the next page, or the cause and the end of a gap. `None` while the reader has to wait for a backfill.
type Next = Option<Result<Vec<u64>, (GapCause, u64)>>;

fn next(feed: &Feed, position: Position) -> Next {
    let page = feed.deliver(position, LONGEST_SENT_ITEM).unwrap().map(|delivery| delivery.page);
    assert_eq!(feed.has_news(position), page.as_ref().is_some_and(|page| page.gap.is_some() || !page.items.is_empty()));
    page.map(|page| match page.gap {
        Some(cause) => Err((cause, page.start().0)),
        None => Ok(page.items.iter().map(|logged| logged.item.index.0).collect()),
    })
}

fn after(feed: &Feed, index: u64) -> Next {
    next(feed, Position { index: LogIndex(index), cursor: None, is_strict: false })
}

#[test]
fn a_slow_reader_is_told_where_the_feed_goes_on() {
    let feed = Feed::default();
    feed.subscribe();
    (1..=5).for_each(|index| apply(&feed, index, KEPT_BYTES / 4));
    let expected = [Err((NotKept, 2)), Ok(vec![3]), Ok(vec![5]), Ok(vec![]), Err((Unknown, 5))];
    assert_eq!([1, 2, 4, 5, 6].map(|index| after(&feed, index)), expected.map(Some));
    apply(&feed, 6, KEPT_BYTES);
    assert_eq!([4, 5].map(|index| after(&feed, index)), [Err((NotKept, 5)), Ok(vec![6])].map(Some));
}

#[test]
fn what_is_applied_without_a_reader_is_a_gap_and_takes_no_memory() {
    let feed = Feed::default();
    apply(&feed, 1, 10);
    assert!(feed.begin(LogIndex(3)).is_none());
    assert_eq!(feed.subscribe(), LogIndex(3), "it begins after the entries that are being applied");
    feed.set_state(LogIndex(3), id(2));
    feed.end(None);
    apply(&feed, 4, 10);
    assert_eq!([1, 2].map(|index| after(&feed, index)), [Err((NotKept, 2)), Ok(vec![4])].map(Some));
    feed.unsubscribe();
    assert_eq!(after(&feed, 3), Some(Err((NotKept, 4))));

    // The last reader leaves while an entry is applied.
    feed.subscribe();
    assert!(feed.begin(LogIndex(5)).is_some());
    feed.unsubscribe();
    feed.set_state(LogIndex(5), id(5));
    feed.end(Some(vec![change(5, 10)]));
    assert_eq!(after(&feed, 4), Some(Err((NotKept, 5))));
    assert_eq!(feed.kept.lock().items_after(LogIndex::ZERO).count(), 0);
}

#[test]
fn the_limit_of_the_application_holds_with_and_without_readers() {
    let feed = keeping(2 * (ITEM_BYTES + 10));
    (1..=3).for_each(|index| apply(&feed, index, 10));
    assert_eq!([0, 1].map(|index| after(&feed, index)), [Err((NotKept, 1)), Ok(vec![2, 3])].map(Some));
    feed.subscribe();
    apply(&feed, 4, 10);
    feed.unsubscribe();
    assert_eq!([1, 2].map(|index| after(&feed, index)), [Err((NotKept, 2)), Ok(vec![3, 4])].map(Some));
}

#[test]
fn a_page_is_bounded_and_claims_only_what_is_recorded() {
    let feed = keeping(usize::MAX);
    (1..=3).for_each(|index| apply(&feed, index, PAGE_BYTES / 3));
    apply(&feed, 4, LONGEST_SENT_ITEM);
    apply(&feed, 5, 2 * PAGE_BYTES);
    // The state has entry 6, and its batch is not over.
    feed.set_state(LogIndex(6), id(6));
    let expected = [Ok(vec![1, 2]), Ok(vec![3]), Err((TooLarge, 4)), Ok(vec![5]), Ok(vec![])];
    assert_eq!([0, 2, 3, 4, 5].map(|index| after(&feed, index)), expected.map(Some));
    assert_eq!([0, 2, 3, 4, 5].map(|index| feed.page_after(LogIndex(index)).through.0), [2, 3, 4, 5, 5]);
}

#[test]
fn a_gap_is_announced_only_after_the_members_were_asked_and_entries_without_a_change_are_none() {
    let feed = keeping(3 * (ITEM_BYTES + 10));
    skip(&feed, 9, 4);
    let begun = *feed.backfill().borrow();
    assert_eq!([3, 4].map(|index| after(&feed, index)), [None, Some(Ok(vec![]))]);
    assert_eq!((feed.complete_through(), feed.wanted().unwrap().0), (Some(LogIndex::ZERO), LogIndex(4)));

    // Another snapshot comes during the round, whose result is of no use then.
    skip(&feed, 11, 10);
    feed.prepend(id(3), [change(4, 10)].into(), LogIndex(4));
    feed.end_backfill(begun);
    assert_eq!(after(&feed, 4), None);

    feed.prepend(id(3), [change(4, 10), change(10, 10)].into(), LogIndex(10));
    end_backfill(&feed);
    assert_eq!([2, 3].map(|index| after(&feed, index)), [Err((NotKept, 3)), Ok(vec![4, 10])].map(Some));
    feed.prepend(id(1), [change(2, 10), change(3, 10)].into(), LogIndex(3));
    assert_eq!((after(&feed, 2), feed.wanted()), (Some(Ok(vec![3, 4, 10])), None), "the feed is full");

    skip(&feed, 20, 10);
    assert_eq!((after(&feed, 4), feed.complete_through()), (Some(Ok(vec![10])), Some(LogIndex(20))));
}

#[test]
fn a_cursor_of_an_entry_that_the_log_does_not_have_is_undone() {
    let feed = keeping(usize::MAX);
    let from = |last| {
        let cursor = Lineage::default().cursor(Some(HISTORY), last);
        Position { index: last.index, cursor: Some(cursor), is_strict: true }
    };
    apply(&feed, 1, 10);
    apply(&feed, 3, 10);
    assert_eq!(feed.deliver(from(id(1)), 0), Err(Feed::unnamed()));
    feed.name_with(|| Some(HISTORY));
    assert_eq!(next(&feed, from(id(1))), Some(Ok(vec![3])));
    for lost in [id(2), LogId::new(Term(2), LogIndex(3)), id(4)] {
        assert_eq!(next(&feed, from(lost)), Some(Err((Undone, 3))), "{lost}");
    }
}

#[test]
fn a_cursor_without_a_name_brings_no_change_twice() {
    let feed = keeping(1 << 20);
    feed.name_with(|| Some(HISTORY));
    (1..=3).for_each(|index| apply(&feed, index, 1));
    let cursor = Lineage::default().cursor(None, id(2));
    assert_eq!(
        next(&feed, Position { index: LogIndex(2), cursor: Some(cursor), is_strict: true }),
        Some(Err((Unknown, 2)))
    );
}
