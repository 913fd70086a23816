//! The one trait between the port and an application.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use raft_core::GroupId;
use raft_node_api::ShardId;
use raft_node_api::protocol::{Request, Response};

use super::status::ServiceStatus;
use super::ticket::Batch;
use crate::base::logging::request_log::Summary;

/// The application of one group, as the port of its node sees it.
///
/// `caller` is the name in the certificate of a client or of another node. A node that calls has passed the rule of
/// membership. An error is the caller's response.
///
/// The methods are called on the thread of the node's loop, so they must return at once. The port asks only the home
/// group's service to [`resolve`](Self::resolve) and to [`summarize`](Self::summarize).
pub trait GroupService: Send + Sync + 'static {
    /// Takes requests that have come together on one connection, in their order. None asks for the status.
    ///
    /// [`carry_out`](crate::server::carry_out) hands those to the group that need nothing else.
    fn serve(self: Arc<Self>, batch: Batch);

    /// The service's part of the answer to a `request` for the status.
    ///
    /// # Errors
    /// The caller may not ask.
    fn status(&self, caller: &str, request: &Request) -> Result<ServiceStatus, Response>;

    /// Names the group that is to answer a `request` whose own group is not open on this node.
    ///
    /// # Errors
    /// There is none. That is the default.
    fn resolve(&self, _caller: &str, request: &Request) -> Result<GroupId, Response> {
        Err(without_shards(request.group()))
    }

    /// The method and the keys of a slow or large request, for the log.
    fn summarize(&self, _request: &Request) -> Option<Summary> {
        None
    }

    /// The service's work in the background. It runs on the runtime that has called [`Node::serve`](crate::Node::serve),
    /// and is cancelled when the group has stopped.
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

/// The response of a node that has no shards to a request for a `group` that is not open.
pub fn without_shards(group: GroupId) -> Response {
    match ShardId::of(group) {
        Some((shard, ShardId::ANY_GENERATION)) => Response::BadRequest(format!(
            "the call is for shard {shard}, but this cluster has no shards: leave out `.shard(..)`"
        )),
        _ => Response::NoGroup,
    }
}
