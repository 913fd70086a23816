//! The store's errors.

use std::io;
use std::path::PathBuf;

use raft_core::LogIndex;
use rocksdb::ErrorKind;

use super::identity::{FORMAT, KvIdentity};

/// Why the store cannot be opened, or cannot go on. Trying again does not help until the cause is removed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KvError {
    /// Another process (or another store of this one) has it open.
    #[error("{}: the state machine's directory is in use by another process", dir.display())]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory holds something else.
    #[error("{}: not a directory of this state machine: {why}", dir.display())]
    NotOurs {
        /// The directory.
        dir: PathBuf,
        /// What was found.
        why: String,
    },
    /// The directory belongs to another node or cluster.
    #[error(
        "{}: this state machine belongs to node {} of cluster `{}`, not to node {} of cluster `{}`",
        dir.display(), found.node, found.cluster, expected.node, expected.cluster
    )]
    WrongIdentity {
        /// The directory.
        dir: PathBuf,
        /// The identity that the store was opened with.
        expected: KvIdentity,
        /// The directory's identity.
        found: KvIdentity,
    },
    /// A newer version wrote it.
    #[error("{}: format {found} is newer than {FORMAT}, the newest that this version knows", dir.display())]
    NewerFormat {
        /// The directory.
        dir: PathBuf,
        /// Its format.
        found: u32,
    },
    /// Its content contradicts itself.
    #[error("{}: corrupt: {what}", dir.display())]
    Damaged {
        /// The directory.
        dir: PathBuf,
        /// What is wrong, and where.
        what: String,
    },
    /// The first entry to be applied does not follow on the applied index.
    #[error("entries from {first} on do not follow on the applied index {applied}")]
    Gap {
        /// First index of the entries.
        first: LogIndex,
        /// Index of the last entry that the store contains.
        applied: LogIndex,
    },
    /// The directory, or a file in it, cannot be read or written.
    #[error("{}: {source}", dir.display())]
    Directory {
        /// The directory.
        dir: PathBuf,
        /// What the operating system says.
        source: io::Error,
    },
    /// An earlier flush or compaction failed: what was applied since then can never be written out.
    #[error("{}: an earlier flush or compaction failed: {why}", dir.display())]
    FlushFailed {
        /// The directory.
        dir: PathBuf,
        /// What RocksDB or the operating system said then.
        why: String,
    },
    /// The store has failed earlier, or in the background.
    #[error("{}: {why}", dir.display())]
    #[non_exhaustive]
    Failed {
        /// The directory.
        dir: PathBuf,
        /// What failed.
        why: String,
    },
    /// A restore or a recovery cannot raise the revision.
    #[error("the revision is too high to be raised by so much")]
    RevisionTooHigh,
    /// RocksDB failed.
    #[error("{}: {doing}: {source}", dir.display())]
    Database {
        /// The directory.
        dir: PathBuf,
        /// What was being done.
        doing: &'static str,
        /// What RocksDB says.
        source: rocksdb::Error,
    },
}

impl KvError {
    /// Whether files of the store are damaged or missing. A restart is no remedy: replace the node as if its disk was
    /// lost.
    pub fn is_damage(&self) -> bool {
        match self {
            KvError::Damaged { .. } => true,
            KvError::Database { source, .. } => {
                source.kind() == ErrorKind::Corruption || source.as_ref().contains("No such file or directory")
            }
            _ => false,
        }
    }
}
