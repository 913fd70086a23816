//! What the feature `serde` writes is read again, and damaged bytes are refused.

use std::fmt::Debug;

use bytes::Bytes;
use raft_core::{
    AppendEntries, Entries, EntryKind, Envelope, HardState, LogId, LogIndex, Membership, Message, NodeId, RecoveredLog,
    Segment, SnapshotId, SnapshotMeta, SnapshotReceived, Term, Write, WriteSeq,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

/// The entries 5 to 7, in two segments.
fn entries() -> Entries {
    let mut entries = Entries::from(Segment::pack(LogIndex(5), Term(1), EntryKind::Command, &["a", "bb"]).unwrap());
    entries.push(Segment::pack(LogIndex(7), Term(2), EntryKind::NoOp, &[""]).unwrap()).unwrap();
    entries
}

fn append() -> AppendEntries {
    AppendEntries { epoch: 1, seq: 2, prev_log: id(1, 4), leader_commit: LogIndex(3), entries: entries() }
}

fn snapshot() -> SnapshotReceived {
    let membership = Membership::of_voters([1, 2].map(NodeId)).with_info(NodeId(2), "two".into());
    let meta = SnapshotMeta { last: id(1, 4), membership };
    SnapshotReceived { from: NodeId(1), term: Term(2), epoch: 3, meta, id: SnapshotId(4) }
}

#[track_caller]
fn comes_back<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
    assert_eq!(&postcard::from_bytes::<T>(&postcard::to_vec(value).unwrap()).unwrap(), value);
}

/// Whether the checks of `T` accept the bytes of `fields`. In postcard, a struct has the bytes of a tuple of its fields.
#[track_caller]
fn accepts<T: DeserializeOwned>(fields: impl Serialize) -> bool {
    match postcard::from_bytes::<T>(&postcard::to_vec(&fields).unwrap()) {
        Ok(_) => true,
        Err(postcard::DeserializerError::Custom(_)) => false,
        Err(other) => panic!("the fields are not those of the type: {other}"),
    }
}

#[test]
fn messages_and_stored_state_come_back() {
    for entries in [entries(), Entries::new()] {
        comes_back(&entries);
        let body = Message::AppendEntries(AppendEntries { entries, ..append() });
        comes_back(&Envelope { from: NodeId(1), to: NodeId(2), term: Term(2), body });
    }
    comes_back(&entries().segments()[0].slice(LogIndex(6), LogIndex(6)).unwrap());
    comes_back(&snapshot());
    let write = Write {
        seq: WriteSeq(1),
        hard_state: Some(HardState { current_term: Term(2), voted_for: Some(NodeId(1)) }),
        log_start: Some(snapshot().meta),
        truncate_from: Some(LogIndex(5)),
        entries: entries(),
    };
    comes_back(&write);
    let mut log = RecoveredLog::default();
    log.advance(&write).unwrap();
    comes_back(&log);
    comes_back(&log.into_recovered(Membership::default(), LogIndex(4), write.log_start));
}

#[test]
fn damaged_or_moved_entries_are_refused() {
    let packed = entries().segments()[0].bytes().to_vec();
    let mut flipped = packed.clone();
    *flipped.last_mut().unwrap() ^= 1;
    let cut = packed[..packed.len() - 1].to_vec();
    for (first, bytes, is_good) in [(5_u64, &packed, true), (6, &packed, false), (5, &flipped, false), (5, &cut, false)]
    {
        assert_eq!(accepts::<Segment>((first, bytes)), is_good);
        assert_eq!(accepts::<Entries>((first, bytes)), is_good);
        assert_eq!(accepts::<AppendEntries>((1_u64, 2_u64, id(1, first - 1), LogIndex(3), bytes)), is_good);
    }
    assert!(!accepts::<Segment>((5_u64, Bytes::new())), "a segment is never empty");
}

#[test]
fn an_impossible_snapshot_is_refused() {
    let with = |term, last| {
        let meta = SnapshotMeta { last, ..snapshot().meta };
        accepts::<SnapshotReceived>(SnapshotReceived { term: Term(term), meta, ..snapshot() })
    };
    assert!(with(2, id(2, 1)));
    assert!(!with(2, id(3, 1)) && !with(2, id(0, 0)) && !with(2, id(2, u64::MAX)) && !with(u64::MAX, id(2, 1)));
}

#[test]
fn a_membership_that_contradicts_itself_is_refused() {
    const NONE: &[u64] = &[];
    let with = |voters: &[u64], learners: &[u64]| accepts::<Membership>((voters, NONE, learners, NONE, NONE));
    assert!(with(&[1, 2], &[3]));
    assert!(!with(&[2, 1], NONE) && !with(&[2, 2], NONE) && !with(&[0], NONE) && !with(&[1, 2], &[2]));
}
