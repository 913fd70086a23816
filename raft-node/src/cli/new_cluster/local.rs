//! Asks one node for a new cluster, with a file in its data directory.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use raft_core::LogIndex;
use raft_node::config::NodeConfig;
use raft_node_kv::service::Bootstrap;
use serde_json::json;

use crate::cli::exit::ClusterExists;
use crate::cli::{Done, output};
use crate::daemon::{layout, new_cluster, refuse_etcd_data, refuse_replica, stopped};

/// The folder with the files of a member that was started as etcd, which has no configuration file.
pub(super) fn folder_in_etcd_mode(data_dir: &Path) -> Option<PathBuf> {
    let folder = data_dir.join(layout::MEMBER);
    folder.join(layout::IDENTITY).exists().then_some(folder)
}

/// Fails unless a node with these settings could bootstrap a cluster.
pub(super) fn check(config: &NodeConfig) -> Result<()> {
    refuse_replica(config, "its own program calls `ReplicaBuilder::start` or `ShardsBuilder::start`")?;
    refuse_etcd_data(config)?;
    ensure!(
        !config.initial_members.is_empty(),
        "`[peers]` must name every node with which the cluster begins, node {} included",
        config.id
    );
    if new_cluster::has_log(config) && !stopped::is_running(&config.data_dir) {
        ensure!(stopped::node(config)?.status().last_log.index == LogIndex::ZERO, has_cluster(&config.data_dir));
    }
    Ok(())
}

/// Writes the request into `dir`, which has the node's files.
pub(super) fn request(dir: &Path, json: bool) -> Result<Done> {
    layout::prepare(dir)?;
    let stated = raft_node_runtime::founding::stored(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    ensure!(stated.id().is_none(), has_cluster(dir));
    // Before the request, upon which the node stops for a moment.
    let next = if stopped::is_running(dir) {
        "The node runs. Unless it was started to join a cluster, it now"
    } else {
        "Start the node: it"
    };
    let file = dir.join(layout::NEW_CLUSTER);
    Bootstrap::write_request(dir).with_context(|| format!("cannot write {}", file.display()))?;
    let file = file.display().to_string();
    if json {
        output::json(&json!({ "file": file }))?;
    } else {
        output::text(&format!("{file} is written. {next} bootstraps a cluster with its peers, and deletes the file."))?;
    }
    Ok(Done::Ok)
}

fn has_cluster(dir: &Path) -> ClusterExists {
    ClusterExists(format!(
        "{} belongs to a cluster already, so nothing was changed. To begin anew, move that directory aside",
        dir.display()
    ))
}
