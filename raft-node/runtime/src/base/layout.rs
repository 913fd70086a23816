//! The names in a node's data directory.

/// The folder of the log.
pub const LOG: &str = "log";
/// The folder of the key-value store.
pub const KV: &str = "kv";
/// The folder of the database of a `DiskApp`.
pub const STATE: &str = "state";
/// Says that the state machine is that of a `Replica`, and which version of it the cluster requires.
pub const REPLICA: &str = "replica";
/// The same while it is written.
pub const REPLICA_UNFINISHED: &str = "replica.tmp";
/// The folder of the snapshots.
pub const SNAPSHOTS: &str = "snapshots";
/// The log's high-water mark. It is outside the log's folder, so that an older copy of that folder is noticed, too.
pub const MARK: &str = "log.mark";
/// The digest of the applied entries.
pub const DIGEST: &str = "digest";
/// Versions before 0.4.0 may have left this file. Nothing reads it.
pub const STALE: &str = "STALE";
/// The operator's request for a new cluster.
pub const NEW_CLUSTER: &str = "NEW_CLUSTER";
/// Says that the first start of a founder in place of etcd has not stored the initial voters yet.
pub const FIRST_START: &str = "FIRST_START";
/// Says that a recovery may not have raised the revision yet.
pub const RECOVERING: &str = "RECOVERING";
/// The record of [damage](crate::Damage).
pub const DAMAGED: &str = "DAMAGED";
/// The record of a [divergence](crate::Divergence).
pub const DIVERGED: &str = "DIVERGED";
/// What a repair needs to know of the node. Started in place of etcd, a node has all its files in a folder of this name.
pub const MEMBER: &str = "member";
/// The same while it is written.
pub const MEMBER_UNFINISHED: &str = "member.tmp";
/// The id and the cluster of a node that is started in place of etcd.
pub const IDENTITY: &str = "identity";
/// The same while it is written.
pub const IDENTITY_UNFINISHED: &str = "identity.tmp";
/// The founding id of the cluster that the node belongs to.
pub const FOUNDING: &str = "founding";
/// Says that the node's state is still being made of etcd's.
pub const CONVERTING: &str = "CONVERTING";
/// Says that the files of a data directory of version 0.2.0 are still being moved into this folder.
pub const MOVING: &str = "MOVING";
/// etcd's own files, once they have been converted.
pub const KEPT_FOR_ETCD: &str = "member.etcd";
/// Says that the node has begun a cluster although another one has it as a member.
pub const OTHER_CLUSTER: &str = "OTHER_CLUSTER";
/// Which members have peer URLs with http, as a node in place of etcd last knew it.
pub const PEER_SCHEMES: &str = "peer-schemes";
/// The same while it is written.
pub const PEER_SCHEMES_UNFINISHED: &str = "peer-schemes.tmp";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A folder with the node's state. A repair sets it aside.
    Folder,
    /// A file that belongs to that state. A repair sets it aside, too.
    File,
    /// A repair leaves it in place.
    Kept,
}

/// All that a directory may hold which is the node's alone, in the order in which a repair sets it aside.
const TABLE: [(&str, Kind); 29] = [
    (LOG, Kind::Folder),
    (KV, Kind::Folder),
    (STATE, Kind::Folder),
    (SNAPSHOTS, Kind::Folder),
    (MARK, Kind::File),
    // `raft-storage` derives this name from that of the mark.
    ("log.mark.tmp", Kind::File),
    (DIGEST, Kind::File),
    (STALE, Kind::File),
    (NEW_CLUSTER, Kind::File),
    (FIRST_START, Kind::File),
    (RECOVERING, Kind::File),
    (DAMAGED, Kind::File),
    (DIVERGED, Kind::Kept),
    (REPLICA, Kind::Kept),
    (REPLICA_UNFINISHED, Kind::Kept),
    (MEMBER, Kind::Kept),
    (MEMBER_UNFINISHED, Kind::Kept),
    (IDENTITY, Kind::Kept),
    (IDENTITY_UNFINISHED, Kind::Kept),
    (FOUNDING, Kind::Kept),
    ("founding.tmp", Kind::Kept),
    (CONVERTING, Kind::Kept),
    (KEPT_FOR_ETCD, Kind::Kept),
    (OTHER_CLUSTER, Kind::Kept),
    ("OTHER_CLUSTER.tmp", Kind::Kept),
    (PEER_SCHEMES, Kind::Kept),
    (PEER_SCHEMES_UNFINISHED, Kind::Kept),
    // `raft-net` names this file.
    ("quic.keys", Kind::Kept),
    (LOST_AND_FOUND, Kind::Kept),
];

/// The directory may be the root of a file system.
const LOST_AND_FOUND: &str = "lost+found";

/// The folders with the node's state.
pub fn folders() -> impl Iterator<Item = &'static str> {
    TABLE.into_iter().filter(|(_, kind)| *kind == Kind::Folder).map(|(name, _)| name)
}

/// The folders and files that a repair sets aside.
pub fn set_aside() -> impl Iterator<Item = &'static str> {
    TABLE.into_iter().filter(|(_, kind)| *kind != Kind::Kept).map(|(name, _)| name)
}

/// The folders and files that a node of the key-value store may have made, the log first.
pub fn of_store() -> impl Iterator<Item = &'static str> {
    let others = [STATE, REPLICA, REPLICA_UNFINISHED, LOST_AND_FOUND];
    TABLE.into_iter().map(|(name, _)| name).filter(move |name| !others.contains(name))
}

/// Whether a directory that holds `name` may still be the node's alone.
pub(crate) fn is_known(name: &str) -> bool {
    TABLE.iter().any(|(known, _)| *known == name)
}
