//! The status that a node tells about one of its groups.

use std::collections::BTreeMap;

use raft_core::Status;
use raft_node_api::facts::names::{CRL_VERSION, FOUNDING_ID, LAST_TERM, SHARED_PROBLEM};
use raft_node_api::protocol::{Member, NodeStatus};

use super::readiness;
use crate::handle::Raft;

/// What the service of a group adds to the status of its node.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ServiceStatus {
    /// For [`NodeStatus::metrics`].
    pub counters: BTreeMap<String, u64>,
    /// A reason for [`NodeStatus::not_ready`] that the node does not know itself. It comes before the node's own.
    pub not_ready: Option<String>,
}

impl ServiceStatus {
    /// A status with these two fields.
    pub fn new(counters: BTreeMap<String, u64>, not_ready: Option<String>) -> Self {
        ServiceStatus { counters, not_ready }
    }

    /// The whole status of the group of `raft`, whose core has this `status`.
    pub fn complete(self, cluster: &str, raft: &Raft, status: &Status) -> NodeStatus {
        let ServiceStatus { counters: mut metrics, not_ready: of_service } = self;
        metrics.insert("log.start".to_owned(), status.log_start.index.0);
        metrics.insert(LAST_TERM.to_owned(), status.last_log.term.0);
        if let Some(reports) = raft.reports() {
            let crl = reports.tls().borrow().crl_version();
            metrics.extend(CRL_VERSION.map(str::to_owned).into_iter().zip([crl.issued_at, crl.number, crl.entries]));
        }
        let transfers = raft.metrics().snapshots.snapshot();
        let standing = readiness::standing(raft);
        let not_ready = readiness::not_ready(status, &transfers, &standing, raft.advice());
        let lost_entries = readiness::lost_entries(raft);
        if lost_entries.is_some() || not_ready.is_some() {
            metrics.remove(SHARED_PROBLEM);
        }
        let reasons = [of_service, lost_entries, not_ready];
        let foundings = raft.foundings();
        if let Some(id) = foundings.own().borrow().id() {
            metrics.insert(FOUNDING_ID.to_owned(), id.0.get());
        }
        // Nodes of different foundings refuse each other, whichever of them has called.
        let mut refusals = foundings.refused();
        refusals.extend(standing.refusals.into_iter().map(|(id, refusal)| (id, refusal.reason)));
        NodeStatus {
            node: raft.id(),
            cluster: cluster.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            role: status.role.to_string(),
            term: status.current_term.0,
            leader: status.leader,
            commit_index: status.commit_index.0,
            applied_index: status.applied_index.0,
            last_index: status.last_log.index.0,
            durable_index: status.durable_index.0,
            members: Member::all_of(&status.membership),
            membership_index: status.membership_index.0,
            identity: status.identity,
            followers: status.followers.iter().map(|f| (f.id, f.match_index.0)).collect(),
            lags: readiness::lags(status),
            transferring_to: status.transferring_to,
            not_ready: reasons.into_iter().flatten().collect::<Vec<_>>().join("; "),
            snapshots: readiness::transfers(&transfers),
            unsent_snapshots: readiness::unsent(status, &transfers),
            refusals,
            metrics,
        }
    }
}
