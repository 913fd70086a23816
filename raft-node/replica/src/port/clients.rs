//! Serves the calls of [`Remote`](crate::Remote)s.
//!
//! The native port hands over the requests that have come together. One task on the application's runtime decodes them, asks
//! the closure, and proposes all commands in one batch. So the application's code never runs on the node's loop, and an
//! idle replica has neither a thread nor a task for its clients. The replies go from the state machine straight to the port.

mod reads;
mod shards;
mod watch;
mod writes;

use std::sync::Arc;

use raft_node_api::protocol::{Request, Response};
use raft_node_api::{Consistency, RequestError};
use raft_node_remote::wire;
use raft_node_runtime::cluster::route::Router;
use raft_node_runtime::cluster::status::shards::{QUERY, is_query};
use raft_node_runtime::server::{Taker, Ticket};
use tokio::runtime::Handle;

pub(crate) use self::reads::WAIT_FOR;
pub(crate) use self::writes::Checked;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::writes::normalise;
use super::rights::{Admin, Caller, Rights};
use crate::application::owners::Owners;
use crate::application::replicated::{Application, State};
use crate::error::ReplicaError;
use crate::peers::members;
use crate::peers::versions::Gate;
use crate::state::shared::Shared;

/// Most characters of a refusal. A decoder's error may quote all of a request.
const REFUSAL_CHARS: usize = 1000;

pub(crate) struct Clients<A> {
    router: Arc<Router>,
    shared: Arc<Shared>,
    state: State<A>,
    rights: Rights<A>,
    owners: Owners,
    versions: Gate,
    runtime: Handle,
}

impl<A: Application> Clients<A> {
    /// Must be called within the application's runtime.
    pub(crate) fn new(router: Arc<Router>, shared: Arc<Shared>, state: State<A>, rights: Rights<A>) -> Arc<Self> {
        let runtime = Handle::current();
        Arc::new(Clients {
            router,
            shared,
            state,
            rights,
            owners: Owners::default(),
            versions: Gate::default(),
            runtime,
        })
    }

    fn caller<'a>(&self, name: &'a str) -> Caller<'a> {
        Caller { name, group: self.router.raft.group() }
    }

    async fn serve(self: Arc<Self>, requests: Vec<(Ticket, Request)>) {
        let Some((first, _)) = requests.first() else { return };
        let of_group = self.rights.check_group(self.caller(first.caller()));
        let (mut writes, mut stale, mut linearizable) = (Vec::new(), Vec::new(), Vec::new());
        for (ticket, request) in requests {
            if is_remote(&request)
                && let Err(refusal) = &of_group
            {
                refuse(ticket, refusal.clone());
                continue;
            }
            match request {
                Request::Write { command, .. } if wire::is_remote(&command) => writes.push((ticket, command)),
                Request::Read { query, consistency, .. } if query == QUERY => {
                    self.runtime.spawn(self.clone().report_shards(ticket, consistency));
                }
                Request::Read { query, consistency: Consistency::Stale, .. } => stale.push((ticket, query)),
                Request::Read { query, .. } => linearizable.push((ticket, query)),
                request => self.administer(ticket, request),
            }
        }
        self.submit(writes);
        tokio::join!(self.read_stale(stale), self.read(linearizable));
    }

    fn administer(self: &Arc<Self>, ticket: Ticket, request: Request) {
        let Some(admin) = admin_call(&request) else { return };
        if admin == Admin::ChangeMembers
            && let Err(refusal) = members::check_changeable(&self.router)
        {
            return refuse(ticket, refusal);
        }
        if let Err(refusal) = self.rights.check_admin(self.caller(ticket.caller()), admin) {
            return refuse(ticket, refusal);
        }
        match request {
            Request::Write { command, .. } => self.router.raft.propose_batch(vec![ticket.propose(command)]),
            Request::Member { change, .. } if self.shared.home.is_some() => {
                self.runtime.spawn(self.clone().change_home(ticket, change));
            }
            request => ticket.pass_on(request),
        }
    }

    /// Sends the client to the leader, or to any other node. Nothing was done.
    fn redirect(&self, ticket: Ticket) {
        let raft = &self.router.raft;
        let hint = raft.leader().borrow().filter(|leader| *leader != raft.id());
        ticket.fail(RequestError::NotLeader { hint });
    }
}

impl<A: Application> Taker for Clients<A> {
    fn takes(&self, caller: &str, request: &Request) -> bool {
        is_remote(request) || is_query(request) || admin_call(request).is_some() && !self.caller(caller).is_member()
    }

    fn take(self: Arc<Self>, requests: Vec<(Ticket, Request)>) {
        self.runtime.clone().spawn(self.serve(requests));
    }
}

/// Whether a [`Remote`](crate::Remote) has sent the request.
pub(crate) fn is_remote(request: &Request) -> bool {
    matches!(request, Request::Write { command: body, .. } | Request::Read { query: body, .. } if wire::is_remote(body))
}

/// What a client's request administers, if it was admitted and does not come from a `Remote`.
fn admin_call(request: &Request) -> Option<Admin> {
    match request {
        // The only raw command that a client is admitted with.
        Request::Write { .. } => Some(Admin::Verify),
        Request::Member { .. } => Some(Admin::ChangeMembers),
        Request::Transfer { .. } => Some(Admin::TransferLeadership),
        Request::Snapshot { .. } => Some(Admin::Snapshot),
        // A client needs the first two to find the members, and to stay with its cluster. No client gets a backup.
        Request::Read { .. } | Request::Status { .. } | Request::Backup { .. } | Request::Bootstrap { .. } => None,
    }
}

/// Tells the client why its call has no effect. A `Remote` repeats a command after [`ReplicaError::Unavailable`].
fn refuse(ticket: Ticket, error: ReplicaError) {
    ticket.respond(&match error {
        ReplicaError::Stopped => Response::ShuttingDown,
        ReplicaError::Unavailable(why) => Response::Refused { later: true, why: short(&why) },
        ReplicaError::Refused(why) => Response::BadRequest(short(&why)),
        other => Response::BadRequest(short(&other.to_string())),
    });
}

/// Tells the client why this node's program cannot answer a query or a poll. A `Remote` then asks the other nodes.
fn decline(ticket: Ticket, why: &str) {
    ticket.respond(&Response::Refused { later: false, why: short(why) });
}

fn short(why: &str) -> String {
    why.chars().take(REFUSAL_CHARS).collect()
}
