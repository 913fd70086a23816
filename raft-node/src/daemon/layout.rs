//! The names in the program's data directory: those of every node, and its own.

use std::path::{Path, PathBuf};

use raft_node::StartError;
use raft_node_runtime::layout::Layout;
pub(crate) use raft_node_runtime::layout::{DIGEST, FOUNDING, IDENTITY, KV, LOG, MARK, REPLICA, SNAPSHOTS};
use raft_node_runtime::layout::{LOST_AND_FOUND, REPLICA_UNFINISHED, STATE};
use raft_node_runtime::startup::{EtcdFolder, Marker, Stored};

/// What a repair needs to know of the node. Started in place of etcd, a node has all its files in a folder of this name.
pub(crate) const MEMBER: &str = raft_node_runtime::layout::MEMBER;
/// The file [`IDENTITY`] while it is written.
pub(crate) const IDENTITY_UNFINISHED: &str = "identity.tmp";
/// etcd's own files, once they have been converted.
pub(crate) const KEPT_FOR_ETCD: &str = "member.etcd";
/// Which members have peer URLs with http, as a node in place of etcd last knew it.
pub(crate) const PEER_SCHEMES: &str = "peer-schemes";
/// The same while it is written.
pub(crate) const PEER_SCHEMES_UNFINISHED: &str = "peer-schemes.tmp";

/// The program's files, beside those of every node.
pub(crate) const LAYOUT: Layout = Layout {
    state: &[Marker::FirstStart.name()],
    kept: &[
        IDENTITY,
        IDENTITY_UNFINISHED,
        Marker::Forced.name(),
        Marker::Converting.name(),
        KEPT_FOR_ETCD,
        Marker::OtherCluster.name(),
        // A crash of version 0.4.0 may have left it.
        "OTHER_CLUSTER.tmp",
        PEER_SCHEMES,
        PEER_SCHEMES_UNFINISHED,
    ],
};

/// As [`raft_node::prepare_data_dir`], for a directory that may hold the program's files.
pub(crate) fn prepare(dir: &Path) -> Result<(), StartError> {
    LAYOUT.prepare(dir)
}

/// The folder with the node's files, if `data_dir` is that of a node in etcd mode.
pub(crate) fn folder_in_etcd_mode(data_dir: &Path) -> Option<PathBuf> {
    (Stored::read(data_dir).etcd == EtcdFolder::Member).then(|| data_dir.join(MEMBER))
}

/// The folders and files that a node of the key-value store may have made, the log first.
pub(crate) fn of_store() -> impl Iterator<Item = &'static str> {
    let others = [STATE, REPLICA, REPLICA_UNFINISHED, LOST_AND_FOUND];
    LAYOUT.names().filter(move |name| !others.contains(name))
}
