//! Format 5: the raise after a restore, the alarm of a quota, and the compaction of all history.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_core::{LogId, LogIndex, Membership, NodeId, SnapshotMeta, Term};
use raft_node_runtime::Raise;

use super::revisions::{Node, delete};
use crate::auth::Auth;
use crate::base::identity::{MARKS, SEPARATE_VALUES};
use crate::commands::{Alarm, ChangeId, Command, Failure, KeyRange, KeyValue, Progress, Put, Txn, TxnReply};
use crate::convert_snapshot;
use crate::foreign::{Index, Rest};

fn upgraded() -> Node {
    let mut node = Node::with_history();
    node.upgrade();
    node
}

fn progress(node: &Node) -> Progress {
    node.store.monitor().last_progress()
}

/// The revision, the compaction mark, and whether the store awaits a raise.
fn numbers(node: &Node) -> (i64, i64, bool) {
    let progress = progress(node);
    (progress.revision, progress.compacted, progress.awaits_raise())
}

/// A store that was converted from etcd's data, with one key at revision 7.
fn converted(awaits_raise: bool) -> Node {
    let id = ChangeId::first_of(7);
    let item = KeyValue { key: "key".into(), create_revision: 7, mod_revision: 7, version: 1, ..KeyValue::default() };
    let rest = Rest { revision: 7, leases: BTreeMap::new(), auth: Auth::default(), cluster_id: 1, awaits_raise };
    let mut index = Index::default();
    index.add(id, &item.key, Some(&item));
    let mut state = Vec::new();
    let mut values = index.write(&rest, &mut state).unwrap();
    values.add(id, &item).unwrap();
    values.finish().unwrap();
    Node::restored(vec![Bytes::new()], &state)
}

fn delete_all(node: &mut Node) -> Result<(), Failure> {
    node.write::<TxnReply>(&Command::Txn(Txn::of(delete(KeyRange::ALL)))).map(drop)
}

#[test]
fn each_command_needs_format_4_and_closes_the_directory_to_older_versions() {
    let commands =
        [Command::EnterFormat5, Command::Raise { revision: 9 }, Command::QuotaAlarm { node: 1 }, Command::CompactAll];
    for command in commands {
        let mut node = Node::with_history();
        assert_eq!(node.write::<()>(&command), Err(Failure::Malformed));
        node.upgrade();
        node.write::<bool>(&Command::Alarm { node: 1, alarm: Some(Alarm::Automatic) }).unwrap();
        assert_eq!((node.store.backend.format().unwrap(), progress(&node).marks), (SEPARATE_VALUES, None));
        node.write::<()>(&command).unwrap();
        let copy = Node::restored(node.log.clone(), &node.snapshot());
        assert!(progress(&node).marks.is_some() && progress(&copy).marks == progress(&node).marks, "{command:?}");
        assert_eq!([&node, &copy].map(|it| it.store.backend.format().unwrap()), [MARKS; 2], "{command:?}");
    }
}

#[test]
fn a_restored_store_is_raised_once_also_across_crashes_and_snapshots() {
    let mut node = converted(true).crash();
    let mut node = Node::restored(node.log.clone(), &node.snapshot());
    assert_eq!(numbers(&node), (7, 7, true));
    assert_eq!(node.write::<()>(&Command::Raise { revision: i64::MAX }), Err(Failure::TooLarge));
    node.write::<()>(&Command::Raise { revision: 1 << 40 }).unwrap();
    node.put("key", 0);
    node.write::<()>(&Command::Raise { revision: 1 << 41 }).unwrap();
    let expected = ((1 << 40) + 1, 1 << 40, false);
    assert_eq!(numbers(&node), expected);
    assert_eq!(node.changes(&KeyRange::ALL, 8), Err(Failure::Compacted));
    let mut node = node.crash();
    assert_eq!(numbers(&node), expected);
    node.store.flush().unwrap();
    assert_eq!(numbers(&node.crash()), expected);
}

#[test]
fn a_raise_never_lowers_the_revision_and_leaves_other_stores_alone() {
    for (awaits_raise, revision) in [(true, 3), (false, 1000)] {
        let mut node = converted(awaits_raise);
        assert_eq!(progress(&node).marks.is_some(), awaits_raise);
        node.write::<()>(&Command::Raise { revision }).unwrap();
        assert_eq!(numbers(&node), (7, 7, false));
    }
}

#[test]
fn a_recovery_that_raises_and_any_restore_take_the_place_of_the_raise() {
    for (raise, recovered, restored) in
        [(Raise::By(100), (107, 107, false), (107, 107, false)), (Raise::Keep, (7, 7, true), (7, 7, false))]
    {
        let mut node = converted(true);
        let mut backup = Vec::new();
        convert_snapshot(&mut &node.snapshot()[..], &mut backup, 5, raise).unwrap();
        assert_eq!(numbers(&Node::restored(node.log.clone(), &backup)), restored);
        let membership = Membership::of_voters([NodeId(1)]);
        node.store.skip_to(&SnapshotMeta { last: LogId::new(Term(1), LogIndex(1)), membership }, raise).unwrap();
        assert_eq!(numbers(&node.crash()), recovered);
    }
}

#[test]
fn only_the_alarm_of_full_disks_limits_a_delete() {
    let mut node = Node::with_history();
    // Inline values count towards the limit.
    node.fill(b'k', 17, &vec![7; 1 << 20]);
    node.upgrade();
    node.write::<()>(&Command::QuotaAlarm { node: 1 }).unwrap();
    node.write::<bool>(&Command::Alarm { node: 1, alarm: Some(Alarm::Automatic) }).unwrap();
    assert_eq!(delete_all(&mut node), Err(Failure::RangeTooLarge));
    node.write::<()>(&Command::QuotaAlarm { node: 2 }).unwrap();
    assert_eq!(delete_all(&mut node), Err(Failure::RangeTooLarge));
    node.write::<bool>(&Command::Alarm { node: 1, alarm: None }).unwrap();
    node.store.flush().unwrap();
    let mut node = node.crash();
    assert_eq!(node.state().alarms, [(2, Alarm::Automatic)].into());
    assert_eq!(delete_all(&mut node), Ok(()));
    let revision = node.state().revision;
    node.write::<()>(&Command::Compact { revision }).unwrap();
    assert!(node.snapshot().len() < 1000, "no put could follow, so the compaction frees the delete");
}

#[test]
fn a_compaction_of_all_history_frees_the_last_delete_and_can_be_repeated() {
    let mut node = upgraded();
    node.write::<TxnReply>(&Command::Put(Put::new("key", vec![7; 10_000]))).unwrap();
    node.write::<()>(&Command::CompactAll).unwrap();
    assert_eq!(numbers(&node), (2, 2, false), "a new key has replaced nothing");
    delete_all(&mut node).unwrap();
    node.write::<()>(&Command::Compact { revision: 3 }).unwrap();
    assert!(node.snapshot().len() > 10_000);
    for _ in 0..2 {
        node.write::<()>(&Command::CompactAll).unwrap();
        assert_eq!(numbers(&node), (4, 4, false));
        assert!(node.snapshot().len() < 1000);
        node.sweep(true);
    }
    assert_eq!(numbers(&node.crash()), (4, 4, false));
}
