//! `--force-new-cluster`: a member goes on as the only one.

use anyhow::{Context as _, Result, bail};
use raft_core::LogIndex;
use raft_node::config::NodeConfig;
use raft_node_cluster::repair::Repair;
use raft_node_kv::commands::{self, Command};
use raft_node_runtime::Raise;

use crate::daemon::{check_recovery, stopped, survivor};

/// Makes this node the only member. Returns whether there were others, or its log was short.
pub(super) fn new_cluster(config: &NodeConfig) -> Result<bool> {
    stopped::roll_back_copy(config)?;
    let survivor = stopped::node(config, stopped::store(config)?)?.survivor_despite_gap();
    let survivor = survivor.map_err(|error| stopped::explain(config, error))?;
    if survivor.status().last_log.index == LogIndex::ZERO {
        bail!("--force-new-cluster: this member remembers nothing, so there is nothing to begin with");
    }
    let assumes_lost = config.drop_in.as_ref().is_some_and(|drop_in| drop_in.assumes_lost);
    check_recovery(config, &survivor, assumes_lost).context("--force-new-cluster is refused")?;
    Repair::forget(&config.data_dir, &config.cluster, config.id)
        .context("cannot give up the repair that was under way")?;
    if let Some(shortfall) = survivor.shortfall() {
        tracing::warn!("{shortfall}");
    }
    if survivor.is_alone() && survivor.status().membership.learners().is_empty() {
        // The directory may be a copy from before the cluster grew. But the flag may also have been left in a unit, and
        // must not end all watches at each start. So clients keep seeing the same cluster id and revision.
        let raise = if survivor::is_interrupted(config) { Raise::as_of_now() } else { Raise::Keep };
        return survivor::recover(survivor, config, &[], raise).map(|_| false);
    }
    let new_id = commands::encode(&Command::SetClusterId { cluster_id: commands::new_cluster_id() });
    survivor::recover(survivor, config, &[new_id], Raise::as_of_now()).map(|_| true)
}
