//! Brings the requests that a connection has read to the services of their groups.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use raft_core::{GroupId, NodeId};
use raft_net::ClientConnection;
use raft_node_api::protocol::{Request, Response};
use tokio::sync::Semaphore;

use super::groups::{GroupTable, ServedGroup};
use super::limits::ServiceLimits;
use super::members::Members;
use super::quota::Clients;
use super::service::GroupService;
use super::ticket::{self, Caller};
use crate::base::requests::reply::ReplySink as _;
use crate::event_loop::control::{Control, NodeQueue};

/// Which groups a port serves, and to whom.
pub(crate) enum Scope {
    /// The one group in its table. No other node calls.
    OneGroup,
    /// All groups that are open on this node. They enter the table when they are first asked for. No other node calls,
    /// unless the port's service decides about it.
    AllGroups(NodeQueue),
    /// The groups in its table, each with a service of its own, also to other nodes.
    Cluster(Box<Members>),
}

/// The native port of a node: see the [module](super).
pub(crate) struct Port {
    cluster: String,
    pub(super) limits: ServiceLimits,
    pub(super) groups: Arc<GroupTable>,
    /// It answers for the groups that have no service of their own, and for those that are not open.
    pub(super) service: Arc<dyn GroupService>,
    scope: Scope,
    pub(super) connections: Semaphore,
    pub(super) clients: Clients,
}

/// What a connection has read at one time.
#[derive(Default)]
pub(super) struct Arrivals {
    pub(super) requests: Vec<(u64, Request)>,
    /// Ids of requests that are too long, their sizes in bytes, and the limit if their kind has its own.
    pub(super) too_long: Vec<(u64, usize, Option<usize>)>,
}

impl Port {
    pub(crate) fn new(
        cluster: String,
        limits: ServiceLimits,
        groups: Arc<GroupTable>,
        service: Arc<dyn GroupService>,
        scope: Scope,
    ) -> Self {
        let connections = Semaphore::new(limits.connections.min(Semaphore::MAX_PERMITS));
        Port { cluster, limits, groups, service, scope, connections, clients: Clients::default() }
    }

    /// Empties `arrivals`. The service of each group gets one batch.
    pub(super) async fn dispatch(&self, arrivals: &mut Arrivals, caller: &Arc<Caller>) {
        let sink = &caller.sink;
        let node = ClientConnection::node_named(&caller.name);
        // A client gets the status even when it has as many requests in progress as it may.
        let is_free = |(_, request): &mut (u64, Request)| matches!(request, Request::Status { .. });
        let for_status: Vec<_> = arrivals.requests.extract_if(.., is_free).collect();
        let room = sink.expect(arrivals.requests.len());
        let over_quota: Vec<_> = arrivals.requests.drain(room..).map(|(id, _)| id).collect();
        sink.track(&arrivals.requests);

        let mut has_refused = !over_quota.is_empty() || !arrivals.too_long.is_empty();
        if !over_quota.is_empty() {
            sink.refuse(&over_quota);
        }
        for (id, size, limit) in arrivals.too_long.drain(..) {
            let limit = limit.unwrap_or(self.limits.request_bytes);
            sink.decline(&[id], &Response::TooLarge { size: size as u64, limit: limit as u64 });
        }

        // By the group that the requests name.
        let mut batches = BTreeMap::<GroupId, (ServedGroup, Vec<(u64, Request)>)>::new();
        for (id, mut request) in arrivals.requests.drain(..) {
            // As a rule all requests are for one group.
            let likely = if batches.is_empty() { room } else { 1 };
            let batch = match batches.entry(request.group()) {
                Entry::Occupied(known) => Ok(known.into_mut()),
                Entry::Vacant(new) => {
                    let found = self.find(&caller.name, node, &request).await;
                    found.map(|group| new.insert((group, Vec::with_capacity(likely))))
                }
            };
            match batch.and_then(|batch| self.admit(node, &request, Some(&batch.0)).map(|()| batch)) {
                Ok((group, requests)) => {
                    request.set_group(group.raft.group());
                    requests.push((id, request));
                }
                Err(response) => {
                    sink.respond(id, &response);
                    has_refused = true;
                }
            }
        }
        for (ServedGroup { raft, service }, requests) in
            batches.into_values().filter(|(_, requests)| !requests.is_empty())
        {
            if let Some(batch) = ticket::issue(caller, raft, requests) {
                service.unwrap_or_else(|| self.service.clone()).serve(batch);
            }
        }
        if has_refused {
            sink.flush();
        }

        // A status is a hundred times as long as its request, so each is made only when the client has taken enough.
        for (id, request) in for_status {
            if !sink.room().await {
                return;
            }
            let response = self.status(&caller.name, node, &request).await;
            sink.decline(&[id], &response.unwrap_or_else(|refusal| refusal));
            sink.flush();
        }
    }

    /// Applies the limit for queries, and to a caller that is a `node` the rule of membership.
    fn admit(&self, node: Option<NodeId>, request: &Request, group: Option<&ServedGroup>) -> Result<(), Response> {
        if let Request::Read { query, .. } = request
            && query.len() > self.limits.query_bytes
        {
            return Err(Response::TooLarge { size: query.len() as u64, limit: self.limits.query_bytes as u64 });
        }
        match (&self.scope, node) {
            (Scope::Cluster(members), Some(node)) => members.admit(node, request, group.map(|group| &*group.raft)),
            _ => Ok(()),
        }
    }

    /// The group that is to answer a `request`, or else the response.
    async fn find(&self, caller: &str, node: Option<NodeId>, request: &Request) -> Result<ServedGroup, Response> {
        let group = request.group();
        // A group that has stopped may have been opened again, or may have moved to another node.
        let is_current = |found: &ServedGroup| matches!(self.scope, Scope::OneGroup) || !found.raft.has_stopped();
        if let Some(found) = self.groups.get(group).filter(is_current) {
            return Ok(found);
        }
        if let Scope::AllGroups(queue) = &self.scope
            && let Ok(Some(raft)) = queue.ask(|found| Control::Find { group, found }).await
        {
            self.groups.insert(raft, None);
            return self.groups.get(group).ok_or(Response::ShuttingDown);
        }
        self.admit(node, request, None)?;
        match self.service.resolve(caller, request) {
            // The group has just stopped.
            Ok(group) => self.groups.get(group).ok_or(Response::NoGroup),
            // Clients wait only for a group that some node has. A status is about this node.
            Err(Response::NoGroup) if !matches!(request, Request::Status { .. }) && self.may_open(group).await => {
                Err(Response::NotLeader { hint: None })
            }
            Err(response) => Err(response),
        }
    }

    /// Whether a group that the port would serve is being opened, or is on the disk. A node that has stopped may have any.
    async fn may_open(&self, group: GroupId) -> bool {
        let Scope::AllGroups(queue) = &self.scope else { return false };
        queue.ask(|answer| Control::Has { group, answer }).await.unwrap_or(true)
    }

    async fn status(&self, caller: &str, node: Option<NodeId>, request: &Request) -> Result<Response, Response> {
        let ServedGroup { raft, service } = self.find(caller, node, request).await?;
        let of_service = service.as_ref().unwrap_or(&self.service).status(caller, request)?;
        let status = raft.status().await.map_err(|_| Response::ShuttingDown)?;
        let body = postcard::to_vec(&of_service.complete(&self.cluster, &raft, &status));
        let body = body.map_err(|error| Response::BadRequest(format!("the status cannot be encoded: {error}")))?;
        Ok(Response::Done(body.into()))
    }
}
