//! The service for a state machine of bytes: it hands each request that is admitted to its group.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::GroupId;
use raft_net::ClientConnection;
#[cfg(doc)]
use raft_node_api::protocol::NodeStatus;
use raft_node_api::protocol::{Request, Response};
use tokio::sync::mpsc;

use crate::handle::Raft;
use crate::node_handle::Node;
use crate::port::dispatch::{Port, Scope};
use crate::port::groups::GroupTable;
use crate::port::limits::ServiceLimits;
use crate::port::service::GroupService;
use crate::port::status::ServiceStatus;
use crate::port::ticket::{Batch, carry_out};

/// Decides whether a client may make a request, before anything else is done with it.
///
/// The first argument is the name in the client's certificate. An error is what the client gets as the response.
pub type Admission = Arc<dyn Fn(&str, &Request) -> Result<(), Response> + Send + Sync>;
/// Counters to show in the node's status.
pub type Counters = Arc<dyn Fn() -> BTreeMap<String, u64> + Send + Sync>;

/// Serves clients; see [`run`](Self::run).
pub struct Service {
    cluster: String,
    limits: ServiceLimits,
    groups: Arc<GroupTable>,
    scope: Scope,
    hooks: Hooks,
}

/// What the user of a [`Service`] has set.
struct Hooks {
    admission: Admission,
    metrics: Counters,
    not_ready: Box<dyn Fn() -> Option<String> + Send + Sync>,
}

impl Service {
    /// A service for the clients of `raft`, a group of `cluster`, which admits every request.
    pub fn new(raft: Raft, cluster: impl Into<String>, limits: ServiceLimits) -> Self {
        Self::of(Arc::new(GroupTable::only(raft)), Scope::OneGroup, cluster.into(), limits)
    }

    /// The same for the clients of all groups that are open on `node`, also of those that are opened later. A client says which one it means:
    /// `Client::group`.
    pub fn all_groups(node: Node, cluster: impl Into<String>, limits: ServiceLimits) -> Self {
        Self::of(node.groups, Scope::AllGroups(node.queue), cluster.into(), limits)
    }

    fn of(groups: Arc<GroupTable>, scope: Scope, cluster: String, limits: ServiceLimits) -> Self {
        let hooks = Hooks {
            admission: Arc::new(|_, _| Ok(())),
            metrics: Arc::new(BTreeMap::new),
            not_ready: Box::new(|| None),
        };
        Service { cluster, limits, groups, scope, hooks }
    }

    /// Sets what decides about each request. By default all are admitted.
    #[must_use]
    pub fn admission(mut self, admission: Admission) -> Self {
        self.hooks.admission = admission;
        self
    }

    /// Sets where the counters in [`NodeStatus::metrics`] come from.
    #[must_use]
    pub fn metrics(mut self, metrics: Counters) -> Self {
        self.hooks.metrics = metrics;
        self
    }

    /// Sets where reasons for [`NodeStatus::not_ready`] come from that the node does not know itself, such as a full
    /// disk. They come before its own.
    #[must_use]
    pub fn not_ready(mut self, why: impl Fn() -> Option<String> + Send + Sync + 'static) -> Self {
        self.hooks.not_ready = Box::new(why);
        self
    }

    /// Serves the connections that arrive on `clients`, until that channel closes. To be spawned on the node's runtime.
    pub async fn run(self, clients: mpsc::Receiver<ClientConnection>) {
        Port::new(self.cluster, self.limits, self.groups, Arc::new(self.hooks), self.scope).run(clients).await;
    }
}

impl GroupService for Hooks {
    fn serve(self: Arc<Self>, batch: Batch) {
        carry_out(batch.into_iter().filter_map(|(ticket, request)| {
            match (self.admission)(ticket.caller(), &request) {
                Ok(()) => Some((ticket, request)),
                Err(refusal) => {
                    ticket.respond(&refusal);
                    None
                }
            }
        }));
    }

    fn status(&self, caller: &str, request: &Request) -> Result<ServiceStatus, Response> {
        (self.admission)(caller, request)?;
        Ok(ServiceStatus::new((self.metrics)(), (self.not_ready)()))
    }

    /// A client that is not admitted does not learn which groups there are.
    fn resolve(&self, caller: &str, request: &Request) -> Result<GroupId, Response> {
        (self.admission)(caller, request)?;
        Err(Response::NoGroup)
    }
}
