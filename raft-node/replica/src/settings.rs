//! The settings of a replica that do not concern its node. On a node with many groups, all replicas have the same.

use std::sync::Arc;
use std::time::Duration;

use raft_node_runtime::SnapshotPolicy;
use raft_node_runtime::cluster::route::Router;

use crate::application::replicated::{Application, State};
use crate::port::clients::Clients;
use crate::port::rights::Rights;
use crate::port::service::ReplicaService;
use crate::state::shared::Shared;

/// Long enough for an election, and for the first start, at which a node waits 5 s for peers that are missing.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct ReplicaSettings<A> {
    pub(super) timeout: Duration,
    pub(super) snapshots: SnapshotPolicy,
    /// See [`ReplicaBuilder::keep_changes`](crate::ReplicaBuilder::keep_changes).
    pub(super) kept_change_bytes: usize,
    pub(super) rights: Rights<A>,
}

impl<A> ReplicaSettings<A> {
    pub(super) fn new() -> Self {
        ReplicaSettings {
            timeout: TIMEOUT,
            snapshots: SnapshotPolicy::default(),
            kept_change_bytes: 0,
            rights: Rights::default(),
        }
    }

    /// The settings of the home group, on a node whose other groups have these settings.
    pub(super) fn of_home<H>(&self) -> ReplicaSettings<H> {
        ReplicaSettings {
            timeout: self.timeout,
            snapshots: self.snapshots.clone(),
            kept_change_bytes: 0,
            rights: self.rights.of_home(),
        }
    }

    pub(super) fn service(&self, router: Arc<Router>, shared: Arc<Shared>, state: State<A>) -> Arc<ReplicaService<A>>
    where
        A: Application,
    {
        let clients = Clients::new(router.clone(), shared.clone(), state, self.rights.clone());
        ReplicaService::new(router, shared, clients)
    }
}

impl<A> Clone for ReplicaSettings<A> {
    fn clone(&self) -> Self {
        ReplicaSettings { snapshots: self.snapshots.clone(), rights: self.rights.clone(), ..*self }
    }
}
