//! The names in the program's data directory: those of every node, and its own.

use std::path::Path;

use raft_node::StartError;
use raft_node_runtime::layout::Layout;
pub(crate) use raft_node_runtime::layout::{
    DAMAGED, DIGEST, DIVERGED, FOUNDING, KV, LOG, MARK, NEW_CLUSTER, REPLICA, SNAPSHOTS,
};
use raft_node_runtime::layout::{LOST_AND_FOUND, REPLICA_UNFINISHED, STATE};

/// What a repair needs to know of the node. Started in place of etcd, a node has all its files in a folder of this name.
pub(crate) const MEMBER: &str = raft_node_runtime::layout::MEMBER;
/// Says that the first start of a founder in place of etcd has not stored the initial voters yet.
pub(crate) const FIRST_START: &str = "FIRST_START";
/// Says that `--force-new-cluster` has acted, and has been among the flags of each start since.
pub(crate) const FORCED: &str = "FORCED";
/// The id and the cluster of a node that is started in place of etcd.
pub(crate) const IDENTITY: &str = "identity";
/// The same while it is written.
pub(crate) const IDENTITY_UNFINISHED: &str = "identity.tmp";
/// Says that the node's state is still being made of etcd's.
pub(crate) const CONVERTING: &str = "CONVERTING";
/// Says that the files of a data directory of version 0.2.0 are still being moved into this folder.
pub(crate) const MOVING: &str = "MOVING";
/// etcd's own files, once they have been converted.
pub(crate) const KEPT_FOR_ETCD: &str = "member.etcd";
/// Says that the node has begun a cluster although another one has it as a member.
pub(crate) const OTHER_CLUSTER: &str = "OTHER_CLUSTER";
/// Which members have peer URLs with http, as a node in place of etcd last knew it.
pub(crate) const PEER_SCHEMES: &str = "peer-schemes";
/// The same while it is written.
pub(crate) const PEER_SCHEMES_UNFINISHED: &str = "peer-schemes.tmp";

/// The program's files, beside those of every node.
pub(crate) const LAYOUT: Layout = Layout {
    state: &[FIRST_START],
    kept: &[
        IDENTITY,
        IDENTITY_UNFINISHED,
        FORCED,
        CONVERTING,
        KEPT_FOR_ETCD,
        OTHER_CLUSTER,
        "OTHER_CLUSTER.tmp",
        PEER_SCHEMES,
        PEER_SCHEMES_UNFINISHED,
    ],
};

/// As [`raft_node::prepare_data_dir`], for a directory that may hold the program's files.
pub(crate) fn prepare(dir: &Path) -> Result<(), StartError> {
    LAYOUT.prepare(dir)
}

/// The folders and files that a node of the key-value store may have made, the log first.
pub(crate) fn of_store() -> impl Iterator<Item = &'static str> {
    let others = [STATE, REPLICA, REPLICA_UNFINISHED, LOST_AND_FOUND];
    LAYOUT.names().filter(move |name| !others.contains(name))
}
