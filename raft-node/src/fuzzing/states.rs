//! The state of the key-value store in a snapshot.

use bytes::BytesMut;
use raft_core::fuzzing::Choices;
use raft_core::{EntryKind, LogId, LogIndex, Membership, NodeId, Segment, SnapshotMeta, Term};

use crate::kv::{Answer, Command, KvIdentity, KvOptions, KvStore, Query};
use crate::{Replies, RestoreError, StateMachine};

/// Restores a key-value store from a state that is mostly well-formed. If it is accepted, a cut must give the same
/// bytes; if not, the old state must be left. Either way the store must go on, also after a restart.
pub fn states(data: &[u8]) -> bool {
    let dir = tempfile::tempdir().expect("there is a temporary directory");
    let open = || {
        let identity = KvIdentity { cluster: "fuzz".into(), node: NodeId(1) };
        KvStore::open(dir.path(), &identity, &KvOptions::default()).expect("the store can be opened")
    };
    let (mut store, state) = (open(), state(&mut Choices::new(data)));
    use_store(&mut store);
    let before = cut(&mut store);
    let last = LogId::new(Term(1), LogIndex(100));
    let restored = store.restore(&SnapshotMeta { last, membership: Membership::default() }, &mut &state[..]);
    match &restored {
        Ok(()) => assert_eq!(cut(&mut store), state),
        Err(RestoreError::Data(_)) => assert_eq!(cut(&mut store), before),
        Err(error) => panic!("the store fails because of what it was sent: {error}"),
    }
    drop(store);
    use_store(&mut open());
    restored.is_ok()
}

/// Items, as a rule in order, and the end. The format is spelled out here, as a leader would send it.
fn state(choices: &mut Choices<'_>) -> Vec<u8> {
    let (is_sorted, miscount, is_cut) = (!choices.chance(1, 16), choices.chance(1, 16), choices.chance(1, 16));
    let mut items = Vec::new();
    for _ in 0..choices.pick(6) {
        let number = choices.number(1).to_be_bytes().to_vec();
        items.push(match choices.pick(8) {
            0..=3 => (b'd', choices.bytes(3).to_vec(), [&number, choices.bytes(3)].concat()),
            4 | 5 => (b's', number, vec![choices.pick(128) as u8, choices.pick(128) as u8, 0]),
            6 => (b's', number, choices.bytes(16).to_vec()),
            _ => (choices.one_of(*b"dsa"), choices.bytes(9).to_vec(), choices.bytes(9).to_vec()),
        });
    }
    if is_sorted {
        items.sort();
    }
    let mut state = Vec::new();
    for (tag, key, value) in &items {
        let lengths = [key, value].map(|part| (part.len() as u32).to_be_bytes()).concat();
        state.extend([&[*tag][..], &lengths, key, value].concat());
    }
    state.push(0);
    state.extend((items.len() as u64 + u64::from(miscount)).to_be_bytes());
    if is_cut {
        state.truncate(choices.pick(state.len()));
    }
    state
}

pub(super) fn cut(store: &mut KvStore) -> Vec<u8> {
    let mut bytes = Vec::new();
    let cut = store.cut().expect("the store works").expect("it has snapshots");
    cut.write_to(&mut bytes).expect("memory can be written");
    bytes
}

/// Writes, opens a session, and reads everything.
fn use_store(store: &mut KvStore) {
    let commands = [Command::Put { key: b"k", value: b"v" }.encode(), Command::Register.encode()];
    let entries = Segment::pack(store.applied().next(), Term(1), EntryKind::Command, &commands).expect("there are two");
    store.apply(&entries.into(), &mut Replies::new(true)).expect("the store works");
    let mut answer = BytesMut::new();
    store.query(&Query::Scan { start: b"", end: None, limit: 100 }.encode(), &mut answer).expect("the store works");
    let answer = Answer::decode(&answer);
    assert!(
        matches!(&answer, Ok(Answer::Items { items, .. }) if items.iter().any(|item| item.key == b"k")),
        "{answer:?}"
    );
}
