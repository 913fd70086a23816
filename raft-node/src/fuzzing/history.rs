//! Commands and queries of history, in a store that has it.

use bytes::{Bytes, BytesMut};
use raft_core::{EntryKind, LogIndex, Membership, NodeId, Segment, SnapshotMeta, Term};

use crate::kv::history::{Command, KeyRange, Put, Query, decode, encode};
use crate::kv::{KvIdentity, KvOptions, KvStore};
use crate::{Replies, StateMachine};

/// The bytes are applied as a command and asked as a query. Whatever they are, the store must not fail, and its snapshot
/// must restore to the same state.
pub fn history(data: &[u8]) -> bool {
    let message = Bytes::from([&encode(&()), data].concat());
    let is_valid = decode::<Command>(&message).is_ok() || decode::<Query>(&message).is_ok();
    if !is_valid {
        return false;
    }
    let dir = tempfile::tempdir().expect("there is a temporary directory");
    let identity = KvIdentity { cluster: "fuzz".into(), node: NodeId(1) };
    let mut store = KvStore::open(dir.path(), &identity, &KvOptions::default()).expect("the store can be opened");
    let put = |key: &'static str, lease| encode(&Command::Put(Put { lease, ..Put::new(key, "value") }));
    let (enable, grant) = (encode(&Command::Enable { is_new: true }), encode(&Command::Grant { lease: 1, ttl: 9 }));
    let upgrade = encode(&Command::Upgrade { cluster_id: 1 });
    let commands = [enable, grant, put("a", 1), put("k", 0), message.clone(), upgrade, put("k", 0), message.clone()];
    let entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &commands).expect("there are some");
    store.apply(&entries.into(), &mut Replies::new(true)).expect("the store works");
    for query in [message, encode(&Query::Changes { keys: KeyRange::ALL, from: 1 })] {
        store.query(&query, &mut BytesMut::new()).expect("the store works");
    }
    let (before, last) = (super::states::cut(&mut store), store.applied_id());
    store
        .restore(&SnapshotMeta { last, membership: Membership::default() }, &mut &before[..])
        .expect("it is its own snapshot");
    assert_eq!(super::states::cut(&mut store), before);
    true
}
