//! Commands and queries of history, in a store that has it.

use bytes::{Bytes, BytesMut};
use raft_core::{EntryKind, LogIndex, Membership, NodeId, Segment, SnapshotMeta, Term};
use raft_node_kv::auth;
use raft_node_kv::auth::Caller;
use raft_node_kv::commands::{Command, KeyRange, Put, Query, decode, encode};

use crate::kv::{KvIdentity, KvOptions, KvStore};
use crate::{Replies, StateMachine};

/// The bytes are applied as a command and asked as a query. Whatever they are, the store must not fail, and its snapshot
/// must restore to the same state.
pub fn history(data: &[u8]) -> bool {
    let message = Bytes::from([&encode(&()), data].concat());
    // A command for users and roles begins like a dry run.
    let for_users = auth::dry_run(data);
    let is_valid = decode::<Command>(&message).is_ok()
        || decode::<Query>(&message).is_ok()
        || auth::AuthCommand::decode(&for_users).is_some();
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
    let user = str::to_owned;
    let changes = [
        auth::AuthChange::AddUser { user: user("a"), hash: None },
        auth::AuthChange::AddUser { user: user(auth::ROOT), hash: None },
        auth::AuthChange::GrantRole { user: user(auth::ROOT), role: auth::ROOT.to_owned() },
        auth::AuthChange::Enable,
    ];
    let limited = auth::wrap(&Caller::Certificate(user("a")), &message);
    let with_users = [auth::wrap(&Caller::Node, &for_users), limited.clone()];
    let changes = changes.map(|change| auth::AuthCommand::Change(change).encode());
    let commands = [&commands[..], &changes, &with_users].concat();
    let entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &commands).expect("there are some");
    store.apply(&entries.into(), &mut Replies::new(true)).expect("the store works");
    let queries = [message, encode(&Query::Changes { keys: KeyRange::ALL, from: 1 })];
    for query in queries.map(|query| auth::wrap(&Caller::Node, &query)).into_iter().chain([limited]) {
        store.query(&query, &mut BytesMut::new()).expect("the store works");
    }
    let (before, last) = (super::states::cut(&mut store), store.applied_id());
    store
        .restore(&SnapshotMeta { last, membership: Membership::default() }, &mut &before[..])
        .expect("it is its own snapshot");
    assert_eq!(super::states::cut(&mut store), before);
    true
}
