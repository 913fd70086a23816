//! The buckets of etcd's database, and the records in them.
//!
//! ```text
//! key        revision i64 | '_' | number i64 | 't' for a delete    KeyValue
//! meta       finishedCompactRev, scheduledCompactRev               the first 17 bytes of such a key
//!            consistent_index                                      the last entry that is applied, u64
//! lease      id i64                                                Lease
//! auth       authEnabled; authRevision                             1 or 0; u64
//! authUsers  name                                                  User
//! authRoles  name                                                  Role
//! alarm      AlarmMember                                           nothing
//! members    id in hexadecimal                                     JSON
//! ```
//!
//! Numbers are big-endian, and records are protobuf.

use prost::Message;
use raft_node_etcd_proto::authpb::{Permission, UserAddOptions};
use raft_node_kv::commands::ChangeId;

pub(super) const KEYS: &str = "key";
pub(super) const META: &str = "meta";
pub(super) const LEASES: &str = "lease";
pub(super) const AUTH: &str = "auth";
pub(super) const USERS: &str = "authUsers";
pub(super) const ROLES: &str = "authRoles";
pub(super) const ALARMS: &str = "alarm";
pub(super) const MEMBERS: &str = "members";
/// Those that etcd expects, and that get nothing from here.
pub(super) const EMPTY: [&str; 4] = [ALARMS, "cluster", MEMBERS, "members_removed"];

/// In order.
pub(super) const COMPACTION_MARKS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
pub(super) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
pub(super) const AUTH_REVISION: &[u8] = b"authRevision";

#[derive(Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl: i64,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(super) struct User {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    /// Its hash.
    #[prost(string, tag = "2")]
    pub(super) password: String,
    /// In order.
    #[prost(string, repeated, tag = "3")]
    pub(super) roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    pub(super) options: Option<UserAddOptions>,
}

#[derive(Message)]
pub(super) struct Role {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    /// In the order of their keys.
    #[prost(message, repeated, tag = "2")]
    pub(super) permissions: Vec<Permission>,
}

pub(super) fn encode_change(id: ChangeId, is_delete: bool) -> Vec<u8> {
    let mark: &[u8] = if is_delete { b"t" } else { b"" };
    [&id.revision.to_be_bytes()[..], b"_", &u64::from(id.number).to_be_bytes(), mark].concat()
}

/// The change, and whether it is a delete.
pub(super) fn decode_change(key: &[u8]) -> Option<(ChangeId, bool)> {
    let (revision, rest) = key.split_first_chunk()?;
    let (number, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
    let id = ChangeId { revision: i64::from_be_bytes(*revision), number: u64::from_be_bytes(*number).try_into().ok()? };
    matches!(mark, b"" | b"t").then_some((id, !mark.is_empty()))
}
