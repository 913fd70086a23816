//! Has the runtime ask the other nodes before a recovery or a restore, with the program's settings and certificates.

use raft_core::Membership;
use raft_node::config::NodeConfig;
use raft_node::{Conflict, Survivor};
use raft_node_client::Dialler;
use raft_node_runtime::Surveyor;

use super::advice;
use super::certificates::Certificates;
use super::errors::told;

/// See [`Surveyor::check_recovery`] and [`Surveyor::assumes_lost`].
pub(crate) fn check_recovery(config: &NodeConfig, survivor: &Survivor, assumes_lost: bool) -> Result<(), Conflict> {
    surveyor(config, assumes_lost).check_recovery(survivor.status(), survivor.founding().id())
}

/// See [`Surveyor::check_restore`] and [`Surveyor::assumes_lost`].
pub(crate) fn check_restore(config: &NodeConfig, in_backup: &Membership, assumes_lost: bool) -> Result<(), Conflict> {
    surveyor(config, assumes_lost).check_restore(in_backup)
}

fn surveyor(config: &NodeConfig, assumes_lost: bool) -> Surveyor {
    let certificates = Certificates::load(config, None).map_err(|error| told(&error));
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
