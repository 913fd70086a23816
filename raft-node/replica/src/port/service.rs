//! What a replica adds to its node: the rules for requests, and its work in the background.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use raft_net::ClientConnection;
use raft_node_api::protocol::{Request, Response};
use raft_node_cluster::node::{FutureResponse, GroupService};
use raft_node_runtime::backups::Backups;
use raft_node_runtime::cluster::route::Router;
use raft_node_runtime::server::{Checker, Taker};

use super::admission;
use super::clients::Clients;
use crate::application::replicated::Application;
use crate::peers::{peer_changes, timekeeper, verify};
use crate::state::shared::Shared;

pub(crate) struct ReplicaService<A> {
    pub(crate) router: Arc<Router>,
    shared: Arc<Shared>,
    clients: Arc<Clients<A>>,
    backups: Arc<Backups>,
}

impl<A> ReplicaService<A> {
    pub(crate) fn new(router: Arc<Router>, shared: Arc<Shared>, clients: Arc<Clients<A>>) -> Arc<Self> {
        Arc::new(ReplicaService { router, shared, clients, backups: Arc::default() })
    }
}

impl<A: Application> GroupService for ReplicaService<A> {
    fn admit(&self, caller: &str, request: &Request) -> Result<(), Response> {
        admission::admit(caller, request)
    }

    fn taker(&self) -> Option<Arc<dyn Taker>> {
        Some(self.clients.clone())
    }

    fn handle(self: &Arc<Self>, caller: &str, request: &Request) -> Result<Option<FutureResponse>, Response> {
        // Only for the node that backs up all shards. A backup would show a client the whole state.
        if matches!(request, Request::Backup { .. }) && ClientConnection::node_named(caller).is_some() {
            return Ok(self.backups.handle(&self.router.raft, caller, request));
        }
        if let Request::Read { query, .. } = request
            && let Some(answer) = self.shared.peer_queries.get()
            && ClientConnection::node_named(caller).is_some()
            && let Some(response) = answer(query)
        {
            return Ok(Some(response));
        }
        Ok(peer_changes::answer(&self.shared, caller, request))
    }

    fn rewrite(&self, command: &mut Bytes) -> Result<(), Response> {
        self.shared.clock.restamp(command).map_err(Into::into)
    }

    fn checker(&self) -> io::Result<Option<Checker>> {
        admission::checker::<A>().map(Some)
    }

    fn counters(&self) -> BTreeMap<String, u64> {
        self.shared.metrics()
    }

    async fn run(self: Arc<Self>) {
        let ReplicaService { router, shared, .. } = &*self;
        let keep_time = async {
            if A::USES_TIME {
                timekeeper::run(router.clone(), shared.clone()).await;
            }
        };
        // A group that stops waits for its backups. Its channels close before that.
        let end_backups = async {
            let mut leader = router.raft.leader();
            while leader.changed().await.is_ok() {}
            self.backups.stop();
        };
        tokio::join!(
            end_backups,
            verify::end_replay(router.raft.clone(), shared.clone()),
            shared.events.clone().follow(router.raft.clone()),
            keep_time,
        );
    }
}
