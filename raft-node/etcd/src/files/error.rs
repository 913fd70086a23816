//! Why a file of etcd cannot be used.

use std::io;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error(transparent)]
    Io(io::Error),
    #[error("it is damaged: {0}")]
    Damaged(String),
    #[error("it is cut off")]
    Cut,
    #[error(
        "it is cut off, or lacks the hash that ends a snapshot. If it is a copy of etcd's file `db`, make a data \
         directory of it with `etcdutl snapshot restore --skip-hash-check`, and start `raft-node etcd` on that"
    )]
    NoHash,
    /// It is sound, but beyond a limit of the store.
    #[error("{0}")]
    Unfit(String),
    #[error("etcd has raised the alarm CORRUPT for it: take other data, or run `etcdctl alarm disarm` against etcd")]
    Corrupt,
    #[error("it is locked: stop the etcd that runs on it")]
    Locked,
    #[error(
        "its log has writes up to entry {log}, and its database up to {database}: start etcd on it, put any key, and \
         stop that with SIGTERM"
    )]
    Unfinished { log: u64, database: u64 },
    /// The database may be sound, but the files that say who the members are cannot be used.
    #[error(
        "its members are not known, because {0}. If its database has the newest data of the cluster, make new data \
         directories from the file member/snap/db with `etcdutl snapshot restore --skip-hash-check`"
    )]
    UnknownMembers(String),
    /// The text is one of the keys.
    #[error(
        "it has keys of the API v2, such as `{}`, which this program neither converts nor serves. Move their clients to \
         the API v3, and delete these keys in etcd; or start with --v2-deprecation=write-only-skip-check to go on without them",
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
