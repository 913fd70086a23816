//! `Serialize` and `Deserialize` for the types whose bytes must be checked. The other types derive both.
//!
//! The checks are those that the codec of `raft-net` and the stores of `raft-storage` call. Entries keep their packed
//! form, so their checksums last from the leader's memory to the reader's.

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::types::{
    AppendEntries, Entries, LogId, LogIndex, NodeId, Segment, SnapshotId, SnapshotMeta, SnapshotReceived, Term,
};

/// The form of [`Entries`] and of a [`Segment`].
#[derive(Serialize, Deserialize)]
struct PackedEntries {
    first: LogIndex,
    packed: Bytes,
}

/// The form of [`AppendEntries`]. The index of the first entry follows from `prev_log`.
#[derive(Serialize, Deserialize)]
struct PackedAppend {
    epoch: u64,
    seq: u64,
    prev_log: LogId,
    leader_commit: LogIndex,
    packed: Bytes,
}

/// The form of [`SnapshotReceived`].
#[derive(Serialize, Deserialize)]
#[serde(remote = "SnapshotReceived")]
struct UncheckedSnapshot {
    from: NodeId,
    term: Term,
    epoch: u64,
    meta: SnapshotMeta,
    id: SnapshotId,
}

/// The packed entries in one piece. They are copied only if there are several segments.
fn packed(entries: &Entries) -> Bytes {
    match entries.segments() {
        [only] => only.bytes(),
        segments => segments.iter().map(Segment::bytes).collect::<Vec<_>>().concat().into(),
    }
}

impl Serialize for Segment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        PackedEntries { first: self.first_index(), packed: self.bytes() }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Segment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Entries::deserialize(deserializer)?.take_only().ok_or_else(|| D::Error::custom("a segment has no entries"))
    }
}

impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        PackedEntries { first: self.first_index().unwrap_or_default(), packed: packed(self) }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let PackedEntries { first, packed } = PackedEntries::deserialize(deserializer)?;
        Entries::unpack(first, packed).map_err(D::Error::custom)
    }
}

impl Serialize for AppendEntries {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let AppendEntries { epoch, seq, prev_log, leader_commit, ref entries } = *self;
        PackedAppend { epoch, seq, prev_log, leader_commit, packed: packed(entries) }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for AppendEntries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let PackedAppend { epoch, seq, prev_log, leader_commit, packed } = PackedAppend::deserialize(deserializer)?;
        let entries = Entries::unpack(prev_log.index.next(), packed).map_err(D::Error::custom)?;
        Ok(AppendEntries { epoch, seq, prev_log, leader_commit, entries })
    }
}

impl Serialize for SnapshotReceived {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        UncheckedSnapshot::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for SnapshotReceived {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let received = UncheckedSnapshot::deserialize(deserializer)?;
        if !received.meta.can_be_sent_in(received.term) {
            return Err(D::Error::custom("a term or an index of a snapshot is out of range"));
        }
        Ok(received)
    }
}
