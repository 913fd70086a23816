//! What a replica adds to its node: the rules for requests, and its work in the background.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use raft_core::GroupId;
use raft_net::ClientConnection;
use raft_node_api::protocol::{Request, Response};
use raft_node_runtime::cluster::route::Router;
use raft_node_runtime::server::{Batch, GroupService, ServiceStatus, Ticket, carry_out, without_shards};

use super::admission;
use super::clients::Clients;
use crate::application::replicated::Application;
use crate::peers::backfill::{self, Fetches};
use crate::peers::{timekeeper, verify, versions};
use crate::state::shared::Shared;

pub(crate) struct ReplicaService<A> {
    router: Arc<Router>,
    shared: Arc<Shared>,
    clients: Arc<Clients<A>>,
    fetches: Arc<Fetches>,
}

impl<A> ReplicaService<A> {
    pub(crate) fn new(
        router: Arc<Router>,
        shared: Arc<Shared>,
        clients: Arc<Clients<A>>,
        fetches: Arc<Fetches>,
    ) -> Arc<Self> {
        Arc::new(ReplicaService { router, shared, clients, fetches })
    }
}

impl<A: Application> GroupService for ReplicaService<A> {
    fn serve(self: Arc<Self>, batch: Batch) {
        let mut for_application = Batch::new();
        carry_out(batch.into_iter().filter_map(|(ticket, request)| {
            if let Err(refusal) = admission::admit(ticket.caller(), &request) {
                ticket.respond(&refusal);
            } else if self.clients.takes(ticket.caller(), &request) {
                for_application.push((ticket, request));
            } else {
                return self.answer_member(ticket, request);
            }
            None
        }));
        self.clients.take(for_application);
    }

    fn status(&self, _: &str, _: &Request) -> Result<ServiceStatus, Response> {
        Ok(ServiceStatus::new(self.shared.metrics(), self.shared.not_ready()))
    }

    fn resolve(&self, _: &str, request: &Request) -> Result<GroupId, Response> {
        self.shared.home.as_ref().ok_or_else(|| without_shards(request.group()))?.resolve(request)
    }

    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(self.work())
    }
}

impl<A: Application> ReplicaService<A> {
    /// Answers the requests that only other nodes make, and returns any other.
    fn answer_member(&self, ticket: Ticket, request: Request) -> Option<(Ticket, Request)> {
        if ClientConnection::node_named(ticket.caller()).is_none() {
            return Some((ticket, request));
        }
        let later = match &request {
            Request::Read { query, .. } if let Some(response) = backfill::answer(&self.shared.feed, query) => {
                ticket.respond(&response);
                return None;
            }
            Request::Read { query, .. } => self.shared.home.as_ref().and_then(|home| home.answer_peer(query)),
            // For the node that backs up all shards.
            _ => self.clients.backups.handle(&self.router.raft, ticket.caller(), &request),
        };
        let Some(response) = later else { return Some((ticket, request)) };
        ticket.respond_later(response);
        None
    }

    async fn work(self: Arc<Self>) {
        let ReplicaService { router, shared, fetches, .. } = &*self;
        let keep_time = async {
            if A::USES_TIME {
                timekeeper::run(router.clone(), shared.clone()).await;
            }
        };
        let migrate = async {
            if A::MIGRATES {
                // Boxed, so that its memory is freed when the last migration is applied.
                Box::pin(versions::migrate(router, shared, A::VERSION)).await;
            }
        };
        // A group that stops waits for its backups. Its channels close before that.
        let end_backups = async {
            let mut leader = router.raft.leader();
            while leader.changed().await.is_ok() {}
            self.clients.backups.stop();
        };
        tokio::join!(
            end_backups,
            verify::end_replay(router.raft.clone(), shared.clone()),
            shared.events.clone().follow(router.raft.clone()),
            keep_time,
            migrate,
            // Boxed, so that a replica that keeps no changes frees it at once.
            Box::pin(backfill::run(router, &shared.feed, fetches)),
        );
    }
}
