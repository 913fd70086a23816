//! The file that lets a node with `join = true` begin a cluster, once.
//!
//! It lies in the data directory, so a disk that is lost takes it along. The first start stores the initial voters
//! durably, and only then deletes it. After a crash in between, the next start finds the same voters stored, and
//! deletes it then. So a node is never without both.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use raft_node::Raft;
use raft_node::config::NodeConfig;
use raft_node::config::flags::NEW_CLUSTER;
use raft_node_runtime::layout;
use raft_storage::Engine;

/// The data directory in a folder from `raft-node init`.
pub(crate) const DATA_DIR: &str = "data";

/// Makes a data directory's node one of the initial voters.
pub(crate) fn mark(data_dir: &Path) -> std::io::Result<()> {
    let text = "This file lets the node begin a new cluster with its peers. Its first start deletes it.\n\
                Never put it back once the cluster has run.\n";
    let file = data_dir.join(NEW_CLUSTER);
    fs::write(&file, text).and_then(|()| raft_net::durable::sync(&file))
}

/// Takes that back, from a directory in which no node has started.
#[cfg(feature = "etcd")]
pub(crate) fn unmark(data_dir: &Path) -> std::io::Result<()> {
    let file = data_dir.join(NEW_CLUSTER);
    if file.exists() { fs::remove_file(&file).and_then(|()| raft_net::durable::sync_name(&file)) } else { Ok(()) }
}

/// Whether a node has been started in its data directory.
pub(crate) fn has_log(config: &NodeConfig) -> bool {
    Engine::found_in(config.data_dir.join(layout::LOG)).is_some()
}

/// Refuses a first start if the file was left beside the configuration, and the data directory is elsewhere. The node
/// would wait to be added, and could not begin the cluster afterwards.
pub(crate) fn check_place(file: &Path, config: &NodeConfig) -> Result<()> {
    let beside = file.with_file_name(DATA_DIR);
    let left = beside.join(NEW_CLUSTER);
    if left.exists() && !has_log(config) && beside.canonicalize().ok() != config.data_dir.canonicalize().ok() {
        bail!(
            "{} is not in the data directory, {}. If the cluster has never run, move it there; otherwise delete it",
            left.display(),
            config.data_dir.display()
        );
    }
    Ok(())
}

/// Deletes the file of a node that has started. `joins` is whether it was told to join in spite of the file.
pub(super) async fn finish(raft: &Raft, data_dir: &Path, joins: bool) -> Result<()> {
    let file = data_dir.join(NEW_CLUSTER);
    if !file.exists() {
        return Ok(());
    }
    if !joins && raft.status().await?.membership.members().is_empty() {
        bail!(
            "{} came too late: the node was started without it before, and waits to be added. If the cluster has never \
             run, move everything else out of {}; otherwise delete this file",
            file.display(),
            data_dir.display()
        );
    }
    let deleted = fs::remove_file(&file);
    deleted.and_then(|()| File::open(data_dir)?.sync_all()).with_context(|| format!("cannot delete {}", file.display()))
}
