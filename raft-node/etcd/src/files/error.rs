//! Why a file of etcd cannot be used.

use std::io;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error(transparent)]
    Io(io::Error),
    #[error("it is corrupt: {0}")]
    Damaged(String),
    #[error("it is truncated")]
    Cut,
    #[error(
        "it is truncated, or lacks a snapshot's hash\n\
         for a copy of etcd's `db`, run `etcdutl snapshot restore --skip-hash-check`, then `raft-node etcd` on the \
         result"
    )]
    NoHash,
    /// It is sound, but beyond a limit of the store.
    #[error("{0}")]
    Unfit(String),
    #[error("etcd has raised the alarm CORRUPT for it\nuse other data, or run `etcdctl alarm disarm` against etcd")]
    Corrupt,
    #[error("it is locked: stop the etcd that runs on it")]
    Locked,
    #[error(
        "its log has writes up to entry {log}, and its database up to {database}\n\
         start etcd on it, put any key, and stop etcd with SIGTERM"
    )]
    Unfinished { log: u64, database: u64 },
    /// The database may be sound, but the files that say who the members are cannot be used.
    #[error(
        "its members are not known, because {0}\n\
         if its data are the newest, run `etcdutl snapshot restore --skip-hash-check` on member/snap/db"
    )]
    UnknownMembers(String),
    /// The text is one of the keys.
    #[error(
        "it has keys of the unsupported API v2, such as `{}`\n\
         delete them in etcd, or discard them with --v2-deprecation=write-only-skip-check",
        .0.chars().take(100).collect::<String>().escape_debug()
    )]
    V2Keys(String),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Error::Cut } else { Error::Io(error) }
    }
}

pub(super) fn damaged(what: impl Into<String>) -> Error {
    Error::Damaged(what.into())
}
