//! Reads the members from a file `*.snap` of etcd.
//!
//! The file is a protobuf with a CRC-32C and a Raft snapshot. The snapshot's data are the store of the API v2, as a tree in
//! JSON. etcd keeps its members in that tree even if the API v2 is off:
//!
//! ```text
//! /0/members/ID/raftAttributes    the peer URLs, in JSON again
//! /0/removed_members/ID
//! ```
//!
//! Ids are hexadecimal.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::members::{Member, Members};

/// The last entry of a snapshot. Later snapshots are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) index: u64,
    pub(super) term: u64,
}

impl Position {
    pub(super) fn file_name(self) -> String {
        format!("{:016x}-{:016x}.snap", self.term, self.index)
    }
}

/// What is wrong with a file. The text continues a sentence that begins with the file's name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Flaw {
    #[error("cannot be decoded")]
    Encoding,
    #[error("has a wrong checksum")]
    Checksum,
    #[error("holds another snapshot than its name says")]
    Misnamed,
    #[error("has a malformed member")]
    Member,
    #[error("does not describe member {0:x}")]
    Undescribed(u64),
}

#[derive(Message)]
pub(super) struct File {
    #[prost(uint32, tag = "1")]
    pub(super) crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) snapshot: Bytes,
}

#[derive(Message)]
pub(super) struct Snapshot {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) tree: Bytes,
    #[prost(message, required, tag = "2")]
    pub(super) metadata: SnapshotMetadata,
}

#[derive(Message)]
pub(super) struct SnapshotMetadata {
    #[prost(message, required, tag = "1")]
    pub(super) members: ConfState,
    #[prost(uint64, tag = "2")]
    pub(super) index: u64,
    #[prost(uint64, tag = "3")]
    pub(super) term: u64,
}

/// The members as etcd's Raft knows them.
#[derive(Message)]
pub(super) struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    pub(super) voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub(super) learners: Vec<u64>,
}

/// A folder of the tree. Children that `T` does not name are skipped, such as the keys of users in `/1`.
#[derive(Default, Deserialize)]
struct Folder<T> {
    #[serde(rename = "Children")]
    children: T,
}

#[derive(Deserialize)]
struct Tree {
    #[serde(rename = "Root")]
    root: Folder<Root>,
}

#[derive(Deserialize)]
struct Root {
    #[serde(rename = "0")]
    cluster: Folder<Cluster>,
}

#[derive(Deserialize)]
struct Cluster {
    #[serde(default)]
    members: Folder<BTreeMap<String, Folder<Attributes>>>,
    #[serde(default)]
    #[allow(clippy::zero_sized_map_values, reason = "a set would be read from a list, and this is an object")]
    removed_members: Folder<BTreeMap<String, IgnoredAny>>,
}

#[derive(Deserialize)]
struct Attributes {
    #[serde(rename = "raftAttributes")]
    raft: Leaf,
}

#[derive(Deserialize)]
struct Leaf {
    #[serde(rename = "Value")]
    value: String,
}

/// The members in a file that must hold the snapshot at `expected`.
pub(super) fn members(file: Bytes, expected: Position) -> Result<Members, Flaw> {
    let File { crc, snapshot } = File::decode(file).map_err(|_| Flaw::Encoding)?;
    if crc != crc32c::crc32c(&snapshot) {
        return Err(Flaw::Checksum);
    }
    let (position, members) = decode(snapshot)?;
    if position != expected {
        return Err(Flaw::Misnamed);
    }
    Ok(members)
}

/// The tree in a file whose [`members`] have been read.
pub(super) fn tree(file: Bytes) -> Option<Bytes> {
    Some(Snapshot::decode(File::decode(file).ok()?.snapshot).ok()?.tree)
}

/// Decodes what the checksum of a file covers.
pub(super) fn decode(snapshot: Bytes) -> Result<(Position, Members), Flaw> {
    let Snapshot { tree, metadata } = Snapshot::decode(snapshot).map_err(|_| Flaw::Encoding)?;
    let tree: Tree = serde_json::from_slice(&tree).map_err(|_| Flaw::Encoding)?;
    let cluster = tree.root.children.cluster.children;
    let parse_id = |id: &str| u64::from_str_radix(id, 16).map_err(|_| Flaw::Member);
    let mut members = Members::default();
    for (id, attributes) in cluster.members.children {
        let member = Member::parse(attributes.children.raft.value.as_bytes());
        let member = member.filter(|member| !member.urls().is_empty()).ok_or(Flaw::Member)?;
        members.present.insert(parse_id(&id)?, member);
    }
    members.removed = cluster.removed_members.children.keys().map(|id| parse_id(id)).collect::<Result<_, _>>()?;
    // Without this check, a member that Raft counts for its majority could be overlooked.
    let ConfState { voters, learners } = metadata.members;
    if let Some(id) = voters.into_iter().chain(learners).find(|id| !members.present.contains_key(id)) {
        return Err(Flaw::Undescribed(id));
    }
    Ok((Position { index: metadata.index, term: metadata.term }, members))
}
