//! The switch to the store's format 4. It takes two entries, because a released build would pass over the second, and
//! diverge in silence:
//!
//! 1. [`Command::PrepareUpgrade`] is proposed when all members speak `raft/10`: by `raft-node upgrade finish`, or by the
//!    leader of a new cluster. A node that applies it gives its directory a format that those builds refuse, and from then
//!    on refuses peers that do not speak that.
//! 2. [`Command::Upgrade`] follows when all members say that they are prepared.

use raft_core::{NodeId, Status};
use raft_net::Protocol;
use raft_node_runtime::Raft;

use super::KvService;
use super::leading::{Setback, ask_member, leading, propose};
use crate::commands;
use crate::commands::{Command, Phase, Progress, request};

/// The oldest protocol whose builds understand the log of a store that has come so far.
pub fn least_protocol(progress: &Progress) -> Protocol {
    match (progress.upgrade, progress.phase) {
        (Phase::Off, Phase::Off) => Protocol::Raft8,
        (Phase::Off, _) => Protocol::Raft9,
        _ => Protocol::Raft10,
    }
}

/// One of these members that is not connected, or does not speak this protocol. This node is never named.
pub fn member_without(raft: &Raft, members: impl IntoIterator<Item = NodeId>, protocol: Protocol) -> Option<NodeId> {
    let able = raft.reports().map(|reports| reports.peers_speaking(protocol)).unwrap_or_default();
    members.into_iter().find(|id| *id != raft.id() && !able.contains(id))
}

/// Proposes the next entry of the switch, if this node leads and all members can follow.
/// Returns when the entry is applied.
pub(super) async fn advance(service: &KvService) -> Result<(), Setback> {
    let status = leading(service).await.ok_or(Setback::NotLeader)?;
    let least = least_phase(service, &status).await?;
    // A member may have passed over the first entry, while it ran an older version once more.
    let command = match least {
        Phase::Off => Command::PrepareUpgrade,
        Phase::Prepared | Phase::On => Command::Upgrade { cluster_id: commands::new_cluster_id() },
    };
    propose(service, &command).await?;
    if least != Phase::Off {
        tracing::info!("the store has switched to format 4");
    }
    Ok(())
}

/// How far the member has come that is furthest behind. Fails if a member is down, or runs an older version.
async fn least_phase(service: &KvService, status: &Status) -> Result<Phase, Setback> {
    if let Some(member) = member_without(service.raft(), status.membership.members(), Protocol::Raft10) {
        return Err(Setback::Unable(member));
    }
    let mut least = service.progress().upgrade;
    for member in status.membership.members().into_iter().filter(|id| *id != status.id) {
        least = least.min(ask_member(service, member, request::Upgrade).await?);
    }
    Ok(least)
}
