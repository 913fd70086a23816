//! What an application adds to the native port of its node.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use raft_node_api::protocol::{Request, Response};
use raft_node_runtime::request_log::Summary;
use raft_node_runtime::server::{Checker, Service, Taker};

/// The response to a request that a [`GroupService`] carries out by itself.
pub type FutureResponse = Pin<Box<dyn Future<Output = Response> + Send>>;

/// The application of one group, as its node sees it. A request passes the methods in their order here.
///
/// `caller` is the name in the certificate of a client or of another node. An error is the caller's response. All
/// methods but [`run`](Self::run) are called on the thread of the node's loop, so they must return at once.
pub trait GroupService: Send + Sync + 'static {
    /// Decides whether the caller may make such a request. A node that calls has been found to be a member.
    fn admit(&self, caller: &str, request: &Request) -> Result<(), Response>;

    /// What takes over requests a batch at a time, if anything does. Those requests skip the methods below.
    fn taker(&self) -> Option<Arc<dyn Taker>> {
        None
    }

    /// May carry out a request in the node's place. `None` leaves the request to the node.
    fn handle(self: &Arc<Self>, _caller: &str, _request: &Request) -> Result<Option<FutureResponse>, Response> {
        Ok(None)
    }

    /// May change a command that the node is about to propose.
    fn rewrite(&self, _command: &mut Bytes) -> Result<(), Response> {
        Ok(())
    }

    /// The method and the keys of a slow or large request, for the log.
    fn summarize(_request: &Request) -> Option<Summary> {
        None
    }

    /// Starts the thread that checks each command before the node proposes it, if there is to be one.
    fn checker(&self) -> io::Result<Option<Checker>> {
        Ok(None)
    }

    /// The counters in the status of a node that is not monitored. A monitor collects them itself.
    fn counters(&self) -> BTreeMap<String, u64> {
        BTreeMap::new()
    }

    /// Its work in the background. It is cancelled when the node has stopped.
    fn run(self: Arc<Self>) -> impl Future<Output = ()> + Send;
}

/// Has the `port` pass the requests that it has admitted through `group`.
pub(super) fn attach<S: GroupService>(port: Service, group: &Arc<S>, checker: Option<Checker>) -> Service {
    let [handling, rewriting, counting] = std::array::from_fn(|_| group.clone());
    let port = port
        .taker(group.taker())
        .handler(move |caller, request| handling.handle(caller, request))
        .summarize(S::summarize)
        .rewrite(move |command| rewriting.rewrite(command))
        .metrics(Arc::new(move || counting.counters()));
    match checker {
        Some(checker) => port.checker(checker),
        None => port,
    }
}
