//! `--force-new-cluster`: a member goes on as the only one.

use anyhow::{Context as _, Result, bail};
use raft_core::LogIndex;
use raft_node::config::NodeConfig;
use raft_node_cluster::repair::Repair;
use raft_node_kv::commands::{self, Command};

use crate::daemon::{UNKNOWN, recover_with, refuse_beside_leader, stopped};

/// Makes this node the only member. Returns whether there were others.
pub(super) fn new_cluster(config: &NodeConfig) -> Result<bool> {
    let survivor = stopped::node(config, stopped::store(config)?)?.survivor();
    let survivor = survivor.map_err(|error| stopped::explain(config, error))?;
    if survivor.status().last_log.index == LogIndex::ZERO {
        bail!("--force-new-cluster: this member remembers nothing, so there is nothing to begin with");
    }
    refuse_beside_leader(config, &survivor).context("--force-new-cluster is refused")?;
    Repair::forget(&config.data_dir, &config.cluster, config.id)
        .context("cannot give up the repair that was under way")?;
    if survivor.is_alone() && survivor.status().membership.learners().is_empty() {
        // The directory may be a copy from before the cluster grew. Clients keep seeing the same cluster id.
        return survivor.recover().context(UNKNOWN).map(|()| false);
    }
    let new_id = commands::encode(&Command::SetClusterId { cluster_id: commands::new_cluster_id() });
    recover_with(survivor, config, &[new_id]).map(|_| true)
}
