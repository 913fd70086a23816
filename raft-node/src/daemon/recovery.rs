//! Disaster recovery of the server, for `raft-node recover` and `--force-new-cluster`. The steps are the runtime's.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use raft_core::Membership;
use raft_node::config::NodeConfig;
use raft_node::kv::KvStore;
use raft_node::{Conflict, StartError};
use raft_node_client::Dialler;
use raft_node_runtime::{Raise, StoppedNode, Surveyor};

use super::certificates;
use super::errors::told;
use super::{advice, stopped};

/// Asks the other nodes, and makes the `node` the only voter. Returns its new revision.
///
/// The `commands` are logged and applied here, because a node answers stale reads before it has applied its log.
pub(crate) fn recover(
    config: &NodeConfig,
    node: StoppedNode<KvStore>,
    assumes_lost: bool,
    commands: &[Bytes],
    raise: Raise,
) -> Result<i64> {
    surveyor(config, assumes_lost).check_recovery(node.status(), node.cluster_id())?;
    let mut store = match node.recover(commands, raise) {
        Err(error @ StartError::Storage(_)) => {
            return Err(error).context("it is not known whether that was written\nlook again");
        }
        recovered => recovered?,
    };
    store.flush().context("the node is the only voter now, but its recovery is not finished\nrepeat the command")?;
    Ok(store.last_revision())
}

/// See [`StoppedNode::finish_interrupted`].
pub(super) fn finish_interrupted(config: &NodeConfig) -> Result<()> {
    let store = stopped::store(config)?;
    let finished = StoppedNode::finish_interrupted(&mut stopped::settings(config), store, stopped::RENUMBERING);
    finished.map(drop).map_err(|error| stopped::explain(config, error))
}

/// See [`Surveyor::check_restore`].
pub(crate) fn check_restore(config: &NodeConfig, in_backup: &Membership, assumes_lost: bool) -> Result<(), Conflict> {
    surveyor(config, assumes_lost).check_restore(in_backup)
}

fn surveyor(config: &NodeConfig, assumes_lost: bool) -> Surveyor {
    let certificates = certificates::of_node(config, None).map_err(|error| told(&error));
    Surveyor {
        id: config.id,
        peers: config.peers.clone(),
        listen: Some(config.listen),
        election_timeout: config.raft.election_timeout,
        dialler: certificates.map(|it| Dialler::new(config.net_settings(), it.current().borrow().clone())),
        assumes_lost,
        advice: advice::of(config),
    }
}
