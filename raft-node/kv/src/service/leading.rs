//! What the duties of a leader share. A step that fails is tried again at the next look.

use std::time::Duration;

use raft_core::{GroupId, NodeId, Role, Status};
use raft_node_api::{Consistency, protocol};
use tokio::time::{Instant, timeout};

use super::KvService;
use crate::auth::Caller;
use crate::commands;
use crate::commands::{Command, Query, Request, Response};

/// Time between two checks of a duty. A lease outlives its time to live by about as much.
pub(super) const INTERVAL: Duration = Duration::from_millis(200);

/// What another member answers to a query, as far as it has applied the log.
pub(super) async fn ask_member<R: Request<Message = Query>>(
    service: &KvService,
    member: NodeId,
    query: R,
) -> Option<R::Reply> {
    let query = &query.into_message();
    let (consistency, query) = (Consistency::Stale, commands::encode(query));
    let (request, end) = (
        protocol::Request::Read { group: GroupId::FIRST, consistency, query },
        Instant::now() + service.router.policy.timeout,
    );
    let Ok(protocol::Response::Done(answer)) = service.router.forwarder().ask(member, &request, end).await else {
        return None;
    };
    commands::decode::<Response<R::Reply>>(&answer).ok()?.result.ok()
}

/// This node's status, if it leads.
pub(super) async fn leading(service: &KvService) -> Option<Status> {
    service.raft().status().await.ok().filter(|status| status.role == Role::Leader)
}

/// Never forwards: what a leader has decided does not hold for the next one.
pub(super) async fn propose(service: &KvService, command: &Command) -> Option<()> {
    let command = service.wrap(Some(&Caller::Node), commands::encode(command));
    timeout(service.router.policy.timeout, service.raft().propose(command)).await.ok()?.ok().map(drop)
}
