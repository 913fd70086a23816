//! `raft-node new-cluster`: asks for a cluster, so that an empty node begins one with its peers.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use raft_core::LogIndex;
use raft_node::config::NodeConfig;
use serde_json::json;

use super::{Done, OfflineArgs, offline, output};
use crate::daemon::{layout, new_cluster, refuse_etcd_data, stopped};

pub(super) fn run(args: &OfflineArgs) -> Result<Done> {
    offline::prepare(args)?;
    let dir = match folder_in_place_of_etcd(args) {
        Some(folder) => folder,
        None => checked_config(args)?.data_dir,
    };
    layout::prepare(&dir)?;
    let stated = raft_node_runtime::founding::stored(&dir).with_context(|| format!("cannot read {}", dir.display()))?;
    ensure!(stated.id().is_none(), has_cluster(&dir));
    let file = dir.join(layout::NEW_CLUSTER);
    new_cluster::mark(&dir).with_context(|| format!("cannot write {}", file.display()))?;
    if args.json {
        output::json(&json!({ "file": file.display().to_string() }))?;
        return Ok(Done::Ok);
    }
    let next = if stopped::is_running(&dir) { "Restart the node" } else { "Start the node" };
    output::text(&format!(
        "{} is written. {next}: it begins a cluster with its peers, and deletes the file.",
        file.display()
    ))?;
    Ok(Done::Ok)
}

/// The folder with the files of a member that was started as etcd, which has no configuration file.
pub(super) fn folder_in_place_of_etcd(args: &OfflineArgs) -> Option<PathBuf> {
    let folder = args.data_dir.as_ref()?.join(layout::MEMBER);
    folder.join(layout::IDENTITY).exists().then_some(folder)
}

/// The settings of a node that could begin a cluster.
fn checked_config(args: &OfflineArgs) -> Result<NodeConfig> {
    let config = offline::config(args, "ReplicaBuilder::start")?;
    refuse_etcd_data(&config)?;
    ensure!(
        config.peers.contains_key(&config.id),
        "`[peers]` must name every node with which the cluster begins, node {} included",
        config.id
    );
    if new_cluster::has_log(&config) && !stopped::is_running(&config.data_dir) {
        let survivor = stopped::node(&config, stopped::store(&config)?)?.survivor();
        let survivor = survivor.map_err(|error| stopped::explain(&config, error))?;
        ensure!(survivor.status().last_log.index == LogIndex::ZERO, has_cluster(&config.data_dir));
    }
    Ok(config)
}

fn has_cluster(dir: &Path) -> String {
    format!(
        "{} belongs to a cluster already, so nothing was changed. To begin anew, move that directory aside",
        dir.display()
    )
}
