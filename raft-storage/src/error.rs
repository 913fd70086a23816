//! What can go wrong, and what the caller does about it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use raft_core::{EntryError, GroupId, LogIndex, MembershipError, NodeId, WriteSeq};

/// Why a storage cannot be opened, read or written.
///
/// Errors of `open` leave the directory as it was: mend the cause and try again. Any error of
/// [`Storage::write`](crate::Storage::write) is final: acknowledge nothing and stop the process.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// Another process, or another part of this one, has the directory open.
    #[error("{} is in use by another process (or is still open in this one)", dir.display())]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory holds something that this crate did not create, or lacks something that it did.
    #[error("{} is not a Raft log: {found}", dir.display())]
    NotALog {
        /// The directory.
        dir: PathBuf,
        /// What was found there, as a clause about the directory.
        found: String,
    },
    /// The directory belongs to a node of another cluster.
    #[error("{} belongs to cluster `{found}`, not to `{expected}`", dir.display())]
    WrongCluster {
        /// The directory.
        dir: PathBuf,
        /// The cluster that the caller named.
        expected: String,
        /// The cluster that the directory belongs to.
        found: String,
    },
    /// The directory belongs to another node of this cluster.
    #[error("{} belongs to node {found}, not to node {expected}", dir.display())]
    WrongNode {
        /// The directory.
        dir: PathBuf,
        /// The node that the caller named.
        expected: NodeId,
        /// The node that the directory belongs to.
        found: NodeId,
    },
    /// The group began with other voters than it is started with now.
    #[error(
        "{} was bootstrapped with the voters {}, not with {}: configure those again and add nodes later, or move all \
         nodes' data directories aside to start empty",
        dir.display(), list(found), list(expected)
    )]
    WrongFounders {
        /// The directory.
        dir: PathBuf,
        /// The voters that the caller named at this start.
        expected: Vec<NodeId>,
        /// The voters that were pinned when the group began.
        found: Vec<NodeId>,
    },
    /// Written by a newer version of this software. Nothing is wrong with it; use that version.
    #[error("{place} has format {found}; this version reads up to format {supported}")]
    NewerFormat {
        /// The directory, file, record or stored value that has this format.
        place: String,
        /// The format that was found.
        found: u32,
        /// The newest format that this version reads.
        supported: u32,
    },
    /// The cluster's name is empty or longer than 255 bytes. Holds its length in bytes.
    #[error("cluster name of {0} bytes: it must have 1 to 255")]
    BadClusterName(usize),
    /// Entries are missing in the middle of a log. Restore the node from its peers: remove it, empty the directory, add it again.
    #[error("{:#}: the log has a gap: expected a record at index {expected}, found the next at {found}", group.name())]
    Gap {
        /// The group whose log it is.
        group: GroupId,
        /// The index at which a record should begin.
        expected: LogIndex,
        /// The index at which the next record begins. Only a hint if there is no next record: then it may be zero, or
        /// below `expected`.
        found: LogIndex,
    },
    /// A record of the log is damaged. Restore the node from its peers.
    #[error("{:#}: the record at index {first} is corrupt: {what}", group.name())]
    Record {
        /// The group whose log it is.
        group: GroupId,
        /// Index of the record's first entry.
        first: LogIndex,
        /// What is wrong.
        what: RecordDamage,
    },
    /// Something other than a record of the log is damaged. Restore the node from its peers.
    #[error("{place} is corrupt: {what}")]
    Damaged {
        /// The directory, file or stored value that is damaged.
        place: String,
        /// What is wrong.
        what: String,
    },
    /// An older copy of the directory was written over it, and files that only the newer state has are still there.
    #[error(
        "{} mixes an older copy with newer files: {what}. Nothing was changed; move all of the node's files aside \
         before you put the copy back",
        dir.display()
    )]
    Mixed {
        /// The directory.
        dir: PathBuf,
        /// The file that is newer than the others, as a clause.
        what: String,
    },
    /// The group was deleted from this store. Its term and vote are forgotten, so this node must not take part in it
    /// again. A [vacated](crate::Storage::vacate) group has this error, too, until it is readmitted.
    #[error(
        "{:#} was deleted here, with its term and vote, so this node cannot open it again under this id; a group that \
         was only vacated can be opened to join",
        group.name()
    )]
    Deleted {
        /// The group.
        group: GroupId,
    },
    /// A write contradicts the log or the hard state: a defect of the caller. The storage is poisoned.
    #[error("{:#}: write {seq} is refused: {reason}", group.name())]
    BadWrite {
        /// The group that the write is for.
        group: GroupId,
        /// The number of the write.
        seq: WriteSeq,
        /// The rule that it breaks.
        reason: &'static str,
    },
    /// An earlier write failed, and nothing is known about what reached the disk. Stop the process; after a restart, recovery finds out.
    #[error("storage is out of service since an earlier write failed: {cause}")]
    Poisoned {
        /// Message of the error that poisoned the storage.
        cause: Arc<str>,
    },
    /// The operating system or the storage engine failed.
    #[error("cannot {action}: {source}")]
    Engine {
        /// What was attempted.
        action: &'static str,
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

fn list(ids: &[NodeId]) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl StorageError {
    /// An error of the operating system or the storage engine. `action` completes the message "cannot `action`: ...".
    pub fn engine(action: &'static str, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        StorageError::Engine { action, source: source.into() }
    }

    /// Whether stored data is damaged or missing. Then it is of no use to try again: restore the node from its peers.
    ///
    /// `false` for a disk that is full or fails, and for a directory that is in use or belongs to somebody else.
    pub fn is_damage(&self) -> bool {
        match self {
            StorageError::Gap { .. }
            | StorageError::Record { .. }
            | StorageError::Damaged { .. }
            | StorageError::Mixed { .. } => true,
            StorageError::Engine { source, .. } => {
                source.downcast_ref().is_some_and(is_missing)
                    || source.downcast_ref().is_some_and(is_corrupt_or_missing)
            }
            _ => false,
        }
    }
}

/// A file is gone, or ends before what was to be read.
fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
}

fn is_corrupt_or_missing(error: &rocksdb::Error) -> bool {
    match error.kind() {
        rocksdb::ErrorKind::Corruption => true,
        // The bindings have no kind for it.
        rocksdb::ErrorKind::IOError => error.as_ref().contains("No such file or directory"),
        _ => false,
    }
}

/// What is wrong with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordDamage {
    /// Too short to be a record.
    #[error("only {0} bytes")]
    Short(usize),
    /// Bytes changed since it was written.
    #[error("checksum {found:#010x} instead of {expected:#010x}")]
    Checksum {
        /// As stored.
        expected: u32,
        /// As computed.
        found: u32,
    },
    /// It was written after another record than the one that precedes it now: a record is missing, or left over.
    #[error("it follows on a record with checksum {expected:#010x}, but the one before it has {found:#010x}")]
    Chain {
        /// Checksum of the predecessor, as stored in this record.
        expected: u32,
        /// Checksum of the record that precedes it now.
        found: u32,
    },
    /// An entry in it is damaged.
    #[error(transparent)]
    Entry(EntryError),
    /// It holds another number of entries than it says.
    #[error("{found} entries instead of {expected}")]
    Count {
        /// As stored.
        expected: u32,
        /// As found.
        found: usize,
    },
    /// The term of its first entry is below the term of the entry before.
    #[error("its term is below that of the record before it")]
    Term,
    /// The payload of an entry of kind [`Membership`](raft_core::EntryKind::Membership) is not a membership.
    #[error("entry {index} holds no membership: {error}")]
    Membership {
        /// Index of the entry.
        index: LogIndex,
        /// What is wrong with its payload.
        error: MembershipError,
    },
}
