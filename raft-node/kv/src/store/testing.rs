//! What the store's unit tests share.

use std::path::Path;

use bytes::Bytes;
use raft_core::{EntryKind, NodeId, Segment, Term};
use raft_node_api::{Replies, StateMachine};

use crate::{KvError, KvIdentity, KvOptions, KvStore};

/// A store with a buffer of a MiB, which collects garbage from that size on.
pub(super) fn try_open(dir: &Path) -> Result<KvStore, KvError> {
    let options = KvOptions { write_buffer_bytes: 1 << 20, ..KvOptions::default() };
    KvStore::open(dir, &KvIdentity { cluster: "test".into(), node: NodeId(1) }, &options)
}

pub(super) fn open(dir: &Path) -> KvStore {
    try_open(dir).unwrap()
}

/// Applies the commands as one batch, which becomes one file of keys.
pub(super) fn write(store: &mut KvStore, commands: impl Iterator<Item = Bytes>) {
    let commands: Vec<_> = commands.collect();
    let entries = Segment::pack(store.applied().next(), Term(1), EntryKind::Command, &commands).unwrap();
    store.apply(&entries.into(), &mut Replies::new(false)).unwrap();
    store.flush().unwrap();
}
