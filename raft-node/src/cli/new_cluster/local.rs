//! Asks one node for a new cluster, with a file in its data directory.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use raft_core::LogIndex;
use raft_node::config::NodeConfig;
use raft_node_runtime::server::Bootstrap;
use raft_node_runtime::startup::{LogState, Marker, Stored};
use serde_json::json;

use crate::cli::exit::ClusterExists;
use crate::cli::{Done, output};
use crate::daemon::start::START_A_REPLICA;
use crate::daemon::{layout, refuse_etcd_data, refuse_replica, stopped};

/// Fails unless a node with these settings could bootstrap a cluster.
pub(super) fn check(config: &NodeConfig) -> Result<()> {
    refuse_replica(config, START_A_REPLICA)?;
    refuse_etcd_data(config)?;
    ensure!(
        !config.initial_members.is_empty(),
        "`[peers]` must name every initial member, node {} included",
        config.id
    );
    if Stored::read(&config.data_dir).log != LogState::Missing && !stopped::is_running(&config.data_dir) {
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
    Bootstrap::write_request(dir)?;
    let file = Marker::NewCluster.path(dir).display().to_string();
    if json {
        output::json(&json!({ "file": file }))?;
    } else {
        output::text(&format!("{file} is written. {next} bootstraps a cluster with its peers, and deletes the file."))?;
    }
    Ok(Done::Ok)
}

fn has_cluster(dir: &Path) -> ClusterExists {
    ClusterExists(format!(
        "{} belongs to a cluster already, so nothing was changed\n\
         to bootstrap a new cluster, move that directory aside",
        dir.display()
    ))
}
