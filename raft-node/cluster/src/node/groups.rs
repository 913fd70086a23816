//! The groups that a node runs beside its home group. They share the home group's port and forwarder.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use raft_core::GroupId;
use raft_net::ClientConnection;
use raft_node_api::protocol::{Request, Response};
use raft_node_api::{ShardId, StateMachine};
use raft_node_runtime::cluster::route::{Policy, Router};
use raft_node_runtime::server::{Admission, Checker, Service};
use raft_node_runtime::{GroupError, GroupOptions, Node, Raft, StartError};

use super::ClusterNode;
use super::service::{self, GroupService};

type Resolver = Arc<dyn Fn(&str, &Request) -> Result<GroupId, Response> + Send + Sync>;

/// What the native port needs to serve the groups beside the home group.
#[derive(Default)]
pub(super) struct OtherGroups {
    open: RwLock<BTreeMap<GroupId, Arc<Service>>>,
    resolver: RwLock<Option<Resolver>>,
    /// By the type of the [`GroupService`], so that a group costs no thread.
    checkers: Mutex<BTreeMap<TypeId, Option<Checker>>>,
}

impl OtherGroups {
    /// The group that is to answer a request, and its service.
    pub(super) fn find(
        &self,
        home: &Raft,
        caller: &str,
        request: &Request,
    ) -> Result<(GroupId, Arc<Service>), Response> {
        let open = |group| self.open.read().get(&group).map(|service| (group, service.clone()));
        if let Some(found) = open(request.group()) {
            return Ok(found);
        }
        check_member(home, caller, request)?;
        let resolver = self.resolver.read().clone().ok_or_else(|| without_shards(request.group()))?;
        open(resolver(caller, request)?).ok_or(Response::NoGroup)
    }

    /// Drops the resolver, which may hold the node, and the services with their threads.
    pub(super) fn clear(&self) {
        let _resolver = self.resolver.write().take();
        self.open.write().clear();
        self.checkers.lock().clear();
    }

    fn checker<S: GroupService>(&self, service: &S) -> io::Result<Option<Checker>> {
        let mut checkers = self.checkers.lock();
        if let Some(shared) = checkers.get(&TypeId::of::<S>()) {
            return Ok(shared.clone());
        }
        Ok(checkers.entry(TypeId::of::<S>()).or_insert(service.checker()?).clone())
    }

    /// Forgets the `port` of a group that has stopped. The group may have been opened again meanwhile, with another port.
    fn remove(&self, group: GroupId, port: &Arc<Service>) {
        let mut open = self.open.write();
        if open.get(&group).is_some_and(|present| Arc::ptr_eq(present, port)) {
            open.remove(&group);
        }
    }
}

/// The response of a node that has no shards to a request for a `group` that is not open.
fn without_shards(group: GroupId) -> Response {
    match ShardId::of(group) {
        Some((shard, ShardId::ANY_GENERATION)) => Response::BadRequest(format!(
            "the call is for shard {shard}, but this cluster has no shards: leave out `.shard(..)`"
        )),
        _ => Response::NoGroup,
    }
}

/// Refuses a node that is no member of the `home` group. Such a node still gets the status.
fn check_member(home: &Raft, caller: &str, request: &Request) -> Result<(), Response> {
    let Some(node) = ClientConnection::node_named(caller) else { return Ok(()) };
    if matches!(request, Request::Status { .. }) || home.addresses().borrow().contains_key(&node) {
        return Ok(());
    }
    // Only the refusal of the home group's leader is final: another node may be behind.
    if *home.leader().borrow() == Some(home.id()) {
        Err(Response::BadRequest(format!("node {node} is no member")))
    } else {
        Err(Response::NotLeader { hint: None })
    }
}

/// Admits a node if it is a member of the `home` group, or of the group of `raft`, and `service` agrees.
fn admission<S: GroupService>(home: Raft, raft: &Raft, service: Arc<S>) -> Admission {
    let state = raft.watch();
    Arc::new(move |caller, request| {
        if !ClientConnection::node_named(caller).is_some_and(|node| state.borrow().membership.contains(node)) {
            check_member(&home, caller, request)?;
        }
        service.admit(caller, request)
    })
}

impl ClusterNode {
    /// The runtime's node, once it has [started](Self::start).
    pub fn node(&self) -> Option<&Node> {
        self.node.get()
    }

    /// Sets what decides about a request whose group is not open here. `resolve` names the group that is to answer, or
    /// gives the response. It is called on the thread of the node's loop, so it must return at once.
    pub fn resolve_with(&self, resolve: impl Fn(&str, &Request) -> Result<GroupId, Response> + Send + Sync + 'static) {
        let _former = self.others.resolver.write().replace(Arc::new(resolve));
    }

    /// Opens a group beside the home group, with the service that `serve` makes for it. The group ends with
    /// [`Raft::shutdown`], or with the node. The future must be run to its end.
    ///
    /// All groups with one type of service share the [checker](GroupService::checker) of the first.
    ///
    /// # Errors
    /// The group is not left open.
    pub async fn open_group<M: StateMachine, S: GroupService>(
        &self,
        group: GroupId,
        machine: M,
        options: GroupOptions,
        policy: Policy,
        serve: impl FnOnce(Arc<Router>) -> Arc<S>,
    ) -> Result<Arc<S>, GroupError> {
        let (node, home) = self.node().zip(self.home()).ok_or(GroupError::ShuttingDown)?;
        let raft = node.create_group(group, machine, options).await?;
        let served = self.serve_group(home, &raft, policy, serve);
        if served.is_err() {
            raft.shutdown();
            let _ = raft.stopped().await;
        }
        Ok(served?)
    }

    fn serve_group<S: GroupService>(
        &self,
        home: &Raft,
        raft: &Raft,
        policy: Policy,
        serve: impl FnOnce(Arc<Router>) -> Arc<S>,
    ) -> Result<Arc<S>, StartError> {
        let service = serve(Arc::new(Router::new(raft.clone(), policy)?));
        let port = Service::new(raft.clone(), &self.settings.cluster, self.settings.limits).admission(admission(
            home.clone(),
            raft,
            service.clone(),
        ));
        let port = Arc::new(service::attach(port, &service, self.others.checker(&*service)?));
        self.others.open.write().insert(raft.group(), port.clone());

        self.spawn_while_running(raft, service.clone().run());
        let (others, raft) = (self.others.clone(), raft.clone());
        self.spawn(async move {
            let _ = raft.stopped().await;
            others.remove(raft.group(), &port);
        });
        Ok(service)
    }
}
