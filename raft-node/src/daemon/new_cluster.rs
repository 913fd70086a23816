//! The files that let a node begin a cluster, once.
//!
//! `NEW_CLUSTER` is the operator's request. It makes a node a founder in spite of `join = true`, and the runtime deletes
//! it once the node has an entry. `FIRST_START` makes a node in place of etcd a founder, and asks for nothing: etcd's
//! flags say `new` at every start. It is deleted once the initial voters are stored, so a node is never without both.
//!
//! Only a start decides whether a node bootstraps. So a running node that gets the request starts itself again.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, Result};
use raft_core::LogIndex;
use raft_net::durable;
use raft_node::Raft;
use raft_node::config::NodeConfig;
use raft_storage::Engine;

use super::layout::{self, FIRST_START, NEW_CLUSTER};

/// How often a node without an entry looks for `NEW_CLUSTER`.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Makes a node in place of etcd one of the initial voters.
pub(crate) fn mark_first_start(data_dir: &Path) -> io::Result<()> {
    let file = data_dir.join(FIRST_START);
    fs::write(&file, "This member is about to store the initial voters, and then deletes this file.\n")?;
    durable::sync(&file)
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

/// Whether a node that starts with these settings acts on a request for a new cluster.
pub(crate) fn starts_with_request(config: &NodeConfig) -> bool {
    !config.join && config.data_dir.join(NEW_CLUSTER).exists()
}

/// Returns when a running node without an entry has got a request, and so is to start again. Not for a node that has
/// [started with one](starts_with_request).
pub(super) async fn requested(config: &NodeConfig, raft: &Raft) {
    let file = config.data_dir.join(NEW_CLUSTER);
    while raft.status().await.is_ok_and(|status| status.last_log.index == LogIndex::ZERO) {
        if file.exists() {
            if !config.initial_members.is_empty() {
                return tracing::info!("a new cluster is asked for: the node starts again, as an initial member");
            }
            tracing::warn!("{NEW_CLUSTER} is deleted: this node is no initial member, and waits to be added");
            // A later start with other flags must not find a request that nobody means any more.
            if let Err(error) = delete(&file) {
                tracing::error!("{error:#}");
                break;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    std::future::pending::<()>().await;
}
