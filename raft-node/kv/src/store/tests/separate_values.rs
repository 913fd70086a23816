//! Format 4: the switch to it, and what requests cost with it.

use bytes::{Bytes, BytesMut};
use raft_node_api::StateMachine as _;
use raft_node_runtime::Raise;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use testkit::eventually_blocking;

use super::revisions::{Node, all, delete, numbered};
use crate::backend::deleted_keys_passed;
use crate::base::identity::{HISTORY, SEPARATE_VALUES};
use crate::commands::{
    Command, Compare, Failure, Field, KeyRange, MAX_TOTAL, MemberEdit, Members, Op, Phase, Put, Query, Range, Relation,
    Txn, TxnReply, encode,
};
use crate::{Answer, Query as NativeQuery, convert_snapshot};

fn upgraded() -> Node {
    let mut node = Node::with_history();
    node.upgrade();
    node
}

fn write(node: &mut Node, txn: Txn) -> Result<(), Failure> {
    node.write::<TxnReply>(&Command::Txn(txn)).map(drop)
}

fn cluster_id(node: &Node) -> Option<u64> {
    node.store.monitor().last_progress().cluster_id
}

fn compact_all(node: &mut Node) {
    node.put("last", 0);
    let revision = node.state().revision;
    node.write::<()>(&Command::Compact { revision }).unwrap();
}

fn noise(length: usize) -> Vec<u8> {
    let mut value = vec![0; length];
    rand::fill(&mut value[..]);
    value
}

#[test]
fn only_the_second_entry_changes_what_commands_do() {
    let wide = || all((0..200).map(|at| Op::Put(Put::new(numbered(b'k', at), "value"))).collect());
    let mut node = Node::with_history();
    let before = node.snapshot();
    node.write::<()>(&Command::PrepareUpgrade).unwrap();
    // The format counts even if the entry has not been replayed yet.
    node.log.pop();
    let mut node = node.crash();
    assert_eq!(
        (node.store.backend.format().unwrap(), node.ask(&Query::Upgrade)),
        (SEPARATE_VALUES, Ok(Phase::Prepared))
    );
    assert_eq!(write(&mut node, wide()), Err(Failure::TooManyOperations));
    assert!(node.snapshot() == before);
    assert_eq!(Node::restored(node.log.clone(), &before).store.backend.format().unwrap(), HISTORY);

    // The entries before the switch are replayed as they were applied, although the directory has the new format.
    assert_eq!(write(&mut node, wide()), Err(Failure::TooManyOperations));
    node.upgrade();
    write(&mut node, wide()).unwrap();
    let mut node = node.crash();
    assert_eq!((node.state().revision, node.ask(&Query::Upgrade)), (2, Ok(Phase::On)));
    let mut copy = Node::restored(node.log.clone(), &node.snapshot());
    assert_eq!((copy.store.backend.format().unwrap(), copy.ask(&Query::Upgrade)), (SEPARATE_VALUES, Ok(Phase::On)));
    let mut answer = BytesMut::new();
    copy.store.query(&NativeQuery::Get { key: &numbered(b'k', 7) }.encode(), &mut answer).unwrap();
    assert_eq!(Answer::decode(&answer), Ok(Answer::Value { revision: 2, value: b"value" }));
    answer.clear();
    copy.store.query(&NativeQuery::Scan { start: b"", end: None, limit: 1 }.encode(), &mut answer).unwrap();
    assert!(matches!(Answer::decode(&answer), Ok(Answer::Items { more: true, items }) if items[0].value == b"value"));
}

#[test]
fn a_cluster_keeps_an_id_that_clients_may_know() {
    let mut old = Node::with_history();
    old.write::<()>(&Command::SetClusterId { cluster_id: 9 }).unwrap();
    old.upgrade();
    assert_eq!(cluster_id(&old), None);
    let mut new = Node::new();
    new.upgrade();
    new.write::<()>(&Command::Upgrade { cluster_id: 8 }).unwrap();
    new.store.flush().unwrap();
    let mut new = new.crash();
    assert_eq!((cluster_id(&new), new.state().phase), (Some(7), Phase::Off));
    new.write::<()>(&Command::SetClusterId { cluster_id: 9 }).unwrap();
    assert_eq!(cluster_id(&new), Some(9));
}

#[test]
fn a_backup_keeps_its_format_and_a_bump_drops_the_replaced_values() {
    for (mut node, expected) in [(Node::with_history(), None), (upgraded(), Some(5))] {
        (0..10).for_each(|_| node.fill(b'k', 1, &[7; 1000]));
        for (raise, most_bytes) in [(Raise::Keep, usize::MAX), (Raise::By(100), 2000)] {
            let mut converted = Vec::new();
            convert_snapshot(&mut &node.snapshot()[..], &mut converted, 5, raise).unwrap();
            let mut restored = Node::restored(node.log.clone(), &converted);
            assert_eq!(cluster_id(&restored), expected);
            assert_eq!(restored.read(&Range::of(KeyRange::ALL)), node.read(&Range::of(KeyRange::ALL)));
            assert!(converted.len() < most_bytes);
        }
    }
}

#[test]
fn records_of_members_need_the_format_and_are_in_snapshots_but_not_in_a_restored_backup() {
    let command = Command::Member { node: 7, edit: MemberEdit::Move { peer_urls: vec!["u".into()] } };
    let ids = |node: &mut Node| node.ask::<Members>(&Query::Members).unwrap().into_keys().collect::<Vec<_>>();
    let mut node = Node::with_history();
    assert_eq!(node.write::<()>(&command).map(drop), Err(Failure::Malformed));
    node.upgrade();
    node.write::<()>(&command).unwrap();
    node.store.flush().unwrap();
    let mut node = node.crash();
    assert_eq!(ids(&mut node), [7]);
    let (snapshot, mut converted) = (node.snapshot(), Vec::new());
    assert_eq!(ids(&mut Node::restored(node.log.clone(), &snapshot)), [7]);
    convert_snapshot(&mut &snapshot[..], &mut converted, 5, Raise::Keep).unwrap();
    assert_eq!(ids(&mut Node::restored(node.log.clone(), &converted)).len(), 0);
}

#[test]
fn only_old_values_and_those_that_are_read_count_towards_the_limit() {
    let mut node = Node::with_history();
    node.write::<bool>(&Command::Alarm { node: 1, alarm: Some(crate::commands::Alarm::Automatic) }).unwrap();
    node.fill(b'o', 17, &vec![7; 1 << 20]);
    node.upgrade();
    node.fill(b'n', 17, &vec![7; 1 << 20]);
    let (old, new) = (KeyRange::prefix(b"o"), KeyRange::prefix(b"n"));
    let compare =
        |field| Txn { compare: vec![Compare::new(new.clone(), field, Relation::NotEqual, 0)], ..Txn::default() };
    let keep = |at| Op::Put(Put { keeps_value: true, ..Put::new(numbered(b'n', at), "") });
    for txn in [Txn::of(delete(old)), compare(Field::Value), all((0..17).map(keep).collect())] {
        assert_eq!(write(&mut node, txn), Err(Failure::RangeTooLarge));
    }
    assert!(node.cost(&Txn::of(delete(new.clone()))).unwrap().written < 10_000);
    for txn in [compare(Field::Version), Txn::of(delete(new))] {
        assert_eq!(write(&mut node, txn), Ok(()));
    }
    assert_eq!(node.keys().len(), 17);
}

#[test]
fn a_transaction_with_the_most_operations_is_checked_and_applied() {
    let mut node = upgraded();
    let op = |at: u16| match at % 2 {
        0 => delete(KeyRange::one(numbered(b'k', at))),
        _ => Op::Put(Put::new(numbered(b'k', at), "")),
    };
    write(&mut node, all((0..MAX_TOTAL as u16).map(op).collect())).unwrap();
    assert_eq!(node.keys().len(), MAX_TOTAL / 2);
}

#[test]
fn counts_pages_puts_and_deletes_read_no_value_that_they_do_not_return() {
    const VALUE: usize = 3000;
    let mut node = upgraded();
    node.fill(b'k', 100, &noise(VALUE));
    node.store.flush().unwrap();
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut values_read = |request: &dyn Fn(&mut Node)| {
        let mut counters = PerfContext::default();
        counters.reset();
        request(&mut node);
        let ways = [PerfMetric::GetReadBytes, PerfMetric::MultigetReadBytes, PerfMetric::IterReadBytes];
        ways.into_iter().map(|way| counters.metric(way)).sum::<u64>() as usize / VALUE
    };
    let range = Range::of(KeyRange::ALL);
    // The records of all keys are as long as one value.
    for (range, most) in [
        (Range { count_only: true, ..range.clone() }, 1),
        (Range { keys_only: true, ..range.clone() }, 1),
        (Range { limit: 2, ..range.clone() }, 3),
        (Range { limit: 1, sort_by: Field::CreateRevision, ..range.clone() }, 3),
        (Range { limit: 5, descending: true, ..range.clone() }, 12),
    ] {
        assert!(values_read(&|node| drop(node.read(&range))) <= most, "{range:?}");
        assert!(values_read(&|node| drop(node.long_range(&range, |_| {}))) <= most, "{range:?}");
    }
    assert!(values_read(&|node| drop(node.read(&range))) >= 100);
    assert_eq!(values_read(&|node| node.fill(b'k', 50, b"new")), 0);
    assert!(values_read(&|node| write(node, Txn::of(delete(KeyRange::ALL))).unwrap()) <= 2);
}

#[test]
fn the_keys_of_many_puts_are_looked_up_in_batches_and_stay_current() {
    let mut node = upgraded();
    node.fill(b'k', 80, b"old");
    node.store.flush().unwrap();
    let mut node = node.crash();
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut counters = PerfContext::default();
    counters.reset();
    node.fill(b'k', 40, b"new");
    node.log.extend((40..80).map(|at| encode(&Command::Put(Put::new(numbered(b'k', at), "new")))));
    node.replay(false);
    assert_eq!(counters.metric(PerfMetric::GetReadBytes), 0);
    assert!(counters.metric(PerfMetric::MultigetReadBytes) > 0);
    node.store.flush().unwrap();
    for at in 0..80 {
        let found = node.read(&Range::of(KeyRange::one(numbered(b'k', at)))).unwrap().items;
        assert_eq!((found[0].version, &found[0].value[..]), (2, &b"new"[..]));
    }
}

#[test]
fn a_range_reads_its_values_in_batches_and_looks_a_changed_key_up_once() {
    const KEYS: u16 = 96;
    const VALUE: u64 = 1000;
    let mut node = upgraded();
    node.fill(b'k', KEYS, &noise(VALUE as usize));
    let old = node.state().revision;
    node.fill(b'k', KEYS, &noise(VALUE as usize));
    node.store.flush().unwrap();
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut bytes_read = |revision| {
        let mut counters = PerfContext::default();
        counters.reset();
        node.long_range(&Range { revision, ..Range::of(KeyRange::ALL) }, |_| {}).unwrap();
        [PerfMetric::GetReadBytes, PerfMetric::MultigetReadBytes].map(|way| counters.metric(way) / u64::from(KEYS))
    };
    // A record has 8 bytes before its value, and 32 once its key has been put again.
    assert_eq!(bytes_read(0), [0, 32 + VALUE]);
    assert_eq!(bytes_read(old), [8 + VALUE, 0]);
}

#[test]
fn an_emptied_and_compacted_range_has_no_deleted_keys_left() {
    let mut node = upgraded();
    // The rest of the store is too large to be rewritten for so few bytes.
    node.fill(b'z', 100, &noise(100_000));
    node.fill(b'q', 2000, b"");
    node.store.flush().unwrap();
    write(&mut node, Txn::of(delete(KeyRange::prefix(b"q")))).unwrap();
    compact_all(&mut node);
    node.sweep(false);
    eventually_blocking("a read passes no deleted keys", || {
        let before = deleted_keys_passed();
        assert_eq!(node.read(&Range::of(KeyRange::prefix(b"q"))).unwrap().count, 0);
        deleted_keys_passed() == before
    });
}

#[test]
fn values_get_a_file_of_their_own_and_a_sweep_keeps_those_that_are_needed() {
    let mut node = upgraded();
    node.store.backend.set_write_buffer_bytes(64 << 20);
    let value = Bytes::from(noise(3000));
    node.fill(b'k', 2000, &value);
    node.store.flush().unwrap();
    let files = node.store.backend.db().live_files().unwrap();
    let of_values = files.iter().find(|file| file.num_entries == 2000).unwrap();
    assert!(of_values.level > 0, "no compaction has to move it");
    node.fill(b'k', 1000, b"new");
    compact_all(&mut node);
    node.sweep(true);
    let mut node = node.crash();
    let items = node.read(&Range::of(KeyRange::prefix(b"k"))).unwrap().items;
    assert!(
        items[..1000].iter().all(|item| item.value == "new") && items[1000..].iter().all(|item| item.value == value)
    );
    assert!(node.snapshot().len() < 1200 * value.len());
}

#[test]
fn a_cached_record_outlasts_a_flush_but_not_a_delete_or_a_restore() {
    let mut node = Node::with_history();
    node.upgrade();
    node.put("restored", 0);
    let (last, snapshot) = (node.store.applied_id(), node.snapshot());
    node.put("restored", 0);
    node.put("deleted", 0);
    node.write::<TxnReply>(&Command::Txn(Txn::of(delete(KeyRange::one("deleted"))))).unwrap();
    node.store.flush().unwrap();
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut counters = PerfContext::default();
    counters.reset();
    node.put("restored", 0);
    assert_eq!(counters.metric(PerfMetric::GetReadBytes), 0, "the put has read its key in the database");
    let version = |node: &mut Node, key: &'static str| {
        node.read(&Range::of(KeyRange::one(key))).unwrap().items.first().map(|item| item.version)
    };
    assert_eq!([version(&mut node, "restored"), version(&mut node, "deleted")], [Some(3), None]);
    let meta = raft_core::SnapshotMeta { last, ..Default::default() };
    node.store.restore(&meta, &mut &snapshot[..]).unwrap();
    assert_eq!(version(&mut node, "restored"), Some(1));
}
