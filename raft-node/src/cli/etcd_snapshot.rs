//! `raft-node restore` of a snapshot of etcd.

use std::path::Path;

use anyhow::{Context as _, Result};
use raft_node::Backup;
use raft_node::config::NodeConfig;
use raft_node_etcd::files::Database;
use raft_node_kv::commands;
use raft_node_runtime::{EmptyNode, Raise};

use crate::daemon::stopped;

/// Also returns what the store has then.
pub(super) fn restore(config: &NodeConfig, file: &Path, raise: Raise) -> Result<(Backup, commands::Progress)> {
    let unusable = || format!("{}, a snapshot of etcd, cannot be restored, and nothing was changed", file.display());
    let mut database = Database::of_snapshot(file).with_context(unusable)?;
    database.raise(raise).with_context(unusable)?;
    let store = stopped::store(config)?;
    let stored = store.monitor().progress();
    let node = EmptyNode::new(stopped::settings(config), store);
    let restored = node.restore_state(raise, |out| database.write_state(commands::new_cluster_id(), out));
    let last = restored.map_err(|error| stopped::explain(config, error))?;
    Ok((Backup { last, bytes: file.metadata()?.len(), may_be_stale: false }, *stored.borrow()))
}
