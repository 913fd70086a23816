//! The names in a node's data directory.

use super::marker::Marker;

/// The folder of the log.
pub const LOG: &str = "log";
/// The folder of the key-value store.
pub const KV: &str = "kv";
/// The folder of the database of a `DiskApp`.
pub const STATE: &str = "state";
/// The folder with the applications' files of the groups beside the home group. A repair sets it aside on any node, so its
/// name must not be one that applications give to their own files.
pub const GROUPS: &str = "raft-groups";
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
/// What a repair needs to know of the node.
pub const MEMBER: &str = "member";
/// The same while it is written.
pub const MEMBER_UNFINISHED: &str = "member.tmp";
/// The id and the cluster of a node in etcd mode.
pub const IDENTITY: &str = "identity";
/// The founding id of the cluster that the node belongs to.
pub const FOUNDING: &str = "founding";

#[derive(Clone, Copy, PartialEq, Eq)]
enum EntryRole {
    /// A folder with the node's state. A repair sets it aside.
    Folder,
    /// A file that belongs to that state. A repair sets it aside, too.
    File,
    /// A repair leaves it in place.
    Kept,
}

/// The names that any node may have, in the order in which a repair sets it aside.
const TABLE: [(&str, EntryRole); 21] = [
    (LOG, EntryRole::Folder),
    (KV, EntryRole::Folder),
    (STATE, EntryRole::Folder),
    (GROUPS, EntryRole::Folder),
    (SNAPSHOTS, EntryRole::Folder),
    (MARK, EntryRole::File),
    // `raft-storage` derives this name from that of the mark.
    ("log.mark.tmp", EntryRole::File),
    (DIGEST, EntryRole::File),
    (STALE, EntryRole::File),
    (Marker::NewCluster.name(), EntryRole::File),
    (Marker::Recovering.name(), EntryRole::File),
    (Marker::Damaged.name(), EntryRole::File),
    (Marker::Diverged.name(), EntryRole::Kept),
    (REPLICA, EntryRole::Kept),
    (REPLICA_UNFINISHED, EntryRole::Kept),
    (MEMBER, EntryRole::Kept),
    (MEMBER_UNFINISHED, EntryRole::Kept),
    (FOUNDING, EntryRole::Kept),
    ("founding.tmp", EntryRole::Kept),
    // `raft-net` names this file.
    ("quic.keys", EntryRole::Kept),
    (LOST_AND_FOUND, EntryRole::Kept),
];

/// The directory may be the root of a file system.
pub const LOST_AND_FOUND: &str = "lost+found";

/// The folders with the node's state.
pub fn folders() -> impl Iterator<Item = &'static str> {
    TABLE.into_iter().filter(|(_, kind)| *kind == EntryRole::Folder).map(|(name, _)| name)
}

/// The files that a program keeps in the data directory, beside those that any node may have.
#[derive(Clone, Copy, Debug, Default)]
pub struct Layout {
    /// Files that belong to the node's state. A repair sets them aside.
    pub state: &'static [&'static str],
    /// Files that a repair leaves in place.
    pub kept: &'static [&'static str],
}

impl Layout {
    /// The folders and files that a repair sets aside, the log first.
    pub fn set_aside(self) -> impl Iterator<Item = &'static str> {
        let common = TABLE.into_iter().filter(|(_, kind)| *kind != EntryRole::Kept).map(|(name, _)| name);
        common.chain(self.state.iter().copied())
    }

    /// All that a directory may hold which is the node's alone, the log first.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let common = TABLE.into_iter().filter(|(_, kind)| *kind == EntryRole::Kept).map(|(name, _)| name);
        self.set_aside().chain(common).chain(self.kept.iter().copied())
    }
}
