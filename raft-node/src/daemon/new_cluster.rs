//! The files that let a node begin a cluster, once.
//!
//! `NEW_CLUSTER` is the operator's request. It makes a node a founder in spite of `join = true`, and the runtime deletes
//! it once the node has an entry. `FIRST_START` makes a node in place of etcd a founder, and asks for nothing: etcd's
//! flags say `new` at every start. It is deleted once the initial voters are stored, so a node is never without both.

use std::path::Path;
use std::{fs, io};

use anyhow::{Context as _, Result, bail};
use raft_net::durable;
use raft_node::config::NodeConfig;
use raft_storage::Engine;

use super::layout::{self, FIRST_START, NEW_CLUSTER};

/// The data directory in a folder from `raft-node init`.
pub(crate) const DATA_DIR: &str = "data";

/// Asks for a new cluster, with a data directory's node as one of the initial voters.
pub(crate) fn mark(data_dir: &Path) -> io::Result<()> {
    let text = "This file lets the node begin a new cluster with its peers. The node deletes it once that has begun.\n\
                Never put it back once the cluster has run.\n";
    write(&data_dir.join(NEW_CLUSTER), text)
}

/// Makes a node in place of etcd one of the initial voters.
pub(crate) fn mark_first_start(data_dir: &Path) -> io::Result<()> {
    write(
        &data_dir.join(FIRST_START),
        "This member is about to store the initial voters, and then deletes this file.\n",
    )
}

/// Whether one of the two files makes the node an initial voter.
pub(crate) fn is_marked(data_dir: &Path) -> bool {
    [NEW_CLUSTER, FIRST_START].iter().any(|name| data_dir.join(name).exists())
}

/// Deletes both files, for a node that is to join a cluster.
pub(crate) fn unmark(data_dir: &Path) -> Result<()> {
    [NEW_CLUSTER, FIRST_START].iter().try_for_each(|name| delete(&data_dir.join(name)))
}

/// For a node that has started, and so has stored whether it is an initial voter.
pub(super) fn end_first_start(data_dir: &Path) -> Result<()> {
    delete(&data_dir.join(FIRST_START))
}

fn write(file: &Path, text: &str) -> io::Result<()> {
    fs::write(file, text).and_then(|()| durable::sync(file))
}

fn delete(file: &Path) -> Result<()> {
    if !file.exists() {
        return Ok(());
    }
    let deleted = fs::remove_file(file).and_then(|()| durable::sync_name(file));
    deleted.with_context(|| format!("cannot delete {}", file.display()))
}

/// Whether a node has been started in its data directory.
pub(crate) fn has_log(config: &NodeConfig) -> bool {
    Engine::found_in(config.data_dir.join(layout::LOG)).is_some()
}

/// Refuses a first start if the file was left beside the configuration, and the data directory is elsewhere. The node
/// would wait to be added.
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
