//! Carries out what the plan of a start says about `--force-new-cluster`: see [`Force`].

use std::path::Path;

use anyhow::{Result, bail};
use raft_core::LogIndex;
use raft_node::Conflict;
use raft_node::config::NodeConfig;
use raft_node_kv::commands::{self, Command};
use raft_node_runtime::Raise;
use raft_node_runtime::startup::{Force, Marker, Request, Stored, plan};

use crate::daemon::{recovery, stopped};

/// Arms the flag at a start without it, also one that is refused later. `dir` has the member's files.
pub(super) fn arm(dir: &Path, request: &Request) -> Result<()> {
    let is_due = plan(&Stored::read(dir), request).obsolete.contains(&Marker::Forced);
    // A start beside the running member will be refused, and that member's unit still has the flag.
    if is_due && !stopped::is_running(dir) {
        Marker::Forced.delete(dir)?;
    }
    Ok(())
}

/// For a start with the flag.
pub(super) fn carry_out(config: &NodeConfig, force: Force) -> Result<()> {
    if force == Force::Recover {
        recover(config)?;
    }
    let what = if force == Force::Ignore {
        "--force-new-cluster is ignored, because an earlier start has used it up"
    } else {
        let text = "--force-new-cluster has acted. While this file is here, the flag is ignored.";
        Marker::Forced.write(&config.data_dir, text)?;
        "--force-new-cluster is used up by this start, and later starts ignore it"
    };
    let file = Marker::Forced.path(&config.data_dir);
    tracing::warn!("{what}. To force this member again, start it once without the flag, or delete {}", file.display());
    Ok(())
}

/// Makes this node the only member, and raises its revision: even the directory of a lone member may be an old copy.
fn recover(config: &NodeConfig) -> Result<()> {
    stopped::roll_back_copy(config)?;
    let node = stopped::node(config)?;
    if node.status().last_log.index == LogIndex::ZERO {
        bail!("--force-new-cluster: this member has no data, so there is nothing to recover");
    }
    let shortfall = node.shortfall();
    let assumes_lost = config.drop_in.as_ref().is_some_and(|drop_in| drop_in.assumes_lost);
    let new_id = commands::encode(&Command::SetClusterId { cluster_id: commands::new_cluster_id() });
    let revision = match recovery::recover(config, node, assumes_lost, &[new_id], Raise::as_of_now()) {
        Err(error) if error.is::<Conflict>() => return Err(error.context("--force-new-cluster is refused")),
        recovered => recovered?,
    };
    if let Some(shortfall) = shortfall {
        tracing::warn!("{shortfall}");
    }
    tracing::warn!(revision, "this is the only member now");
    Ok(())
}
