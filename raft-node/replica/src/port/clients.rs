//! Serves the requests for which the application's code runs: those of [`Remote`](crate::Remote)s and of administrators,
//! and the commands that members forward.
//!
//! The native port hands over the requests that have come together. One task on the application's runtime decodes them, asks
//! the closure, and proposes all commands in one batch. So an idle replica has neither a thread nor a task for its
//! clients. The replies go from the state machine straight to the port.
//!
//! If the application has [quick](crate::App::is_quick) commands, the node's loop serves a few short commands itself, which
//! saves the way to the task and back. Otherwise the application's code never runs on the loop.
//!
//! # The path of `Remote::submit`
//!
//! 1. The `Remote` encodes the command in a session from its pool, and sends it to the node that probably leads.
//! 2. The native port finds the group. For a shard, the home group's service names the copy here, or another node.
//! 3. `clients/writes.rs` decodes the command, encodes it anew, and has `rights.rs` ask the application's closure. So
//!    the log never gets a client's own bytes.
//! 4. `application/owners.rs` checks that the session belongs to the name in the client's certificate.
//! 5. The command gets its stamp, and is proposed with its batch. Only a command that has to wait, for the members'
//!    versions or for its session's owner, gets a task.
//! 6. The client's `retry.rs` judges the response, and after a failure may send the same bytes again.

mod admin;
mod forwarded;
mod reads;
mod shards;
mod watch;
mod writes;

use std::sync::Arc;

use bytes::Bytes;
use raft_node_api::protocol::{Request, Response};
use raft_node_api::{Consistency, RequestError};
use raft_node_remote::{job, wire};
use raft_node_runtime::audit;
use raft_node_runtime::backups::Backups;
use raft_node_runtime::cluster::route::Router;
use raft_node_runtime::cluster::status::shards::{QUERY, is_query};
use raft_node_runtime::server::{Batch, Ticket, carry_out};
use tokio::runtime::Handle;

#[cfg(feature = "fuzzing")]
pub(crate) use self::forwarded::check;
pub(crate) use self::reads::WAIT_FOR;
pub(crate) use self::writes::Decoded;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::writes::normalise;
use super::rights::{Admin, Caller, Rights};
use crate::application::owners::Owners;
use crate::application::replicated::{Application, State};
use crate::error::ReplicaError;
use crate::peers::members;
use crate::peers::versions::Gate;
use crate::state::quick::Thread;
use crate::state::shared::Shared;

/// Most characters of a refusal. A decoder's error may quote all of a request.
const REFUSAL_CHARS: usize = 1000;
/// Most commands of a batch that the loop serves itself, and most bytes of all of them.
const LOOP_COMMANDS: usize = 16;
const LOOP_BYTES: usize = 8 << 10;

/// The queries of a batch.
#[derive(Default)]
struct Reads {
    stale: Vec<(Ticket, Bytes)>,
    linearizable: Vec<(Ticket, Bytes)>,
}

pub(crate) struct Clients<A> {
    router: Arc<Router>,
    shared: Arc<Shared>,
    state: State<A>,
    rights: Rights<A>,
    owners: Owners,
    versions: Gate,
    /// Members get backups, too.
    pub(super) backups: Arc<Backups>,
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
            backups: Arc::default(),
            runtime,
        })
    }

    fn caller<'a>(&self, name: &'a str) -> Caller<'a> {
        Caller { name, group: self.router.raft.group() }
    }

    /// Whether a request that was admitted is one for [`take`](Self::take).
    pub(super) fn takes(&self, caller: &str, request: &Request) -> bool {
        matches!(request, Request::Write { .. })
            || is_remote(request)
            || is_query(request)
            || job::ask_in(request).is_some()
            || admin_call(request).is_some() && !self.caller(caller).is_member()
    }

    /// Called on the node's loop.
    pub(super) fn take(self: &Arc<Self>, requests: Batch) {
        if requests.is_empty() {
            return;
        }
        if self.is_fit_for_loop(&requests) {
            let reads = self.dispatch(requests, Thread::Loop);
            debug_assert!(reads.stale.is_empty() && reads.linearizable.is_empty());
        } else {
            self.runtime.spawn(self.clone().serve(requests));
        }
    }

    /// Whether the requests are a few short commands of an application that has quick ones.
    fn is_fit_for_loop(&self, requests: &Batch) -> bool {
        let command_bytes = |(ticket, request): &(Ticket, Request)| match request {
            Request::Write { command, .. } if is_remote(request) || self.caller(ticket.caller()).is_member() => {
                Some(command.len())
            }
            _ => None,
        };
        self.shared.quick_commands.exist()
            && requests.len() <= LOOP_COMMANDS
            && requests.iter().map(command_bytes).sum::<Option<usize>>().is_some_and(|bytes| bytes <= LOOP_BYTES)
    }

    async fn serve(self: Arc<Self>, requests: Batch) {
        let Reads { stale, linearizable } = self.dispatch(requests, Thread::Other);
        tokio::join!(self.read_stale(stale), self.read(linearizable));
    }

    /// Serves all requests but the queries, which it returns.
    fn dispatch(self: &Arc<Self>, requests: Batch, thread: Thread) -> Reads {
        let mut reads = Reads::default();
        let Some((first, _)) = requests.first() else { return reads };
        let of_group = self.rights.check_group(self.caller(first.caller()));
        let is_member = self.caller(first.caller()).is_member();
        let mut writes = Vec::new();
        let mut forwarded = Vec::new();
        for (ticket, mut request) in requests {
            if is_remote(&request)
                && let Err(refusal) = of_group.clone().and_then(|()| self.check_shard_count(&mut request))
            {
                refuse(ticket, refusal);
                continue;
            }
            match request {
                _ if let Some(ask) = job::ask_in(&request) => {
                    self.runtime.spawn(self.clone().answer_ask(ticket, ask.clone()));
                }
                Request::Backup { piece, .. } => self.send_backup(ticket, piece),
                Request::Write { command, .. } if wire::is_remote(&command) => writes.push((ticket, command)),
                Request::Write { command, .. } if is_member => forwarded.push((ticket, command)),
                Request::Read { query, consistency, .. } if query == QUERY => {
                    self.runtime.spawn(self.clone().report_shards(ticket, consistency));
                }
                Request::Read { query, consistency: Consistency::Stale, .. } => reads.stale.push((ticket, query)),
                Request::Read { query, .. } => reads.linearizable.push((ticket, query)),
                request => self.administer(ticket, request),
            }
        }
        self.submit_forwarded(forwarded);
        self.submit(writes, thread);
        reads
    }

    /// Takes the client's number of shards off a `request`, and refuses one that is not this node's. A node starts only
    /// with a number that fits its map.
    fn check_shard_count(&self, request: &mut Request) -> Result<(), ReplicaError> {
        let (Request::Write { command: body, .. } | Request::Read { query: body, .. }) = request else { return Ok(()) };
        let Some(count) = wire::take_shard_count(body).filter(|count| Some(*count) != self.shared.shard_count) else {
            return Ok(());
        };
        let own = self.shared.shard_count.map_or_else(|| "none".to_owned(), |own| own.to_string());
        let node = self.router.raft.id();
        Err(ReplicaError::Refused(format!("this client sets `shard_count({count})`, but node {node} sets {own}")))
    }

    fn administer(self: &Arc<Self>, ticket: Ticket, request: Request) {
        let Some(admin) = admin_call(&request) else { return };
        if admin == Admin::ChangeMembers
            && let Err(refusal) = members::check_changeable(&self.router)
        {
            return refuse(ticket, refusal);
        }
        let by = ticket.requester();
        if let Err(refusal) = self.authorize(by, admin, None, admin.action()) {
            return refuse(ticket, refusal);
        }
        // A change of the members has a line of its own. A follower sends the other calls for the leader on.
        if admin == Admin::Snapshot || admin != Admin::ChangeMembers && self.leads() {
            audit::call(by, &format!("{}{}", admin.action(), self.caller(ticket.caller()).place()));
        }
        match request {
            Request::Member { change, .. } if self.shared.home.is_some() => {
                self.runtime.spawn(self.clone().change_home(ticket, change));
            }
            Request::Bootstrap { is_dry_run, .. } if let Some(bootstrap) = self.shared.bootstrap.clone() => {
                let client = ticket.caller().to_owned();
                let response = bootstrap.respond(self.router.raft.clone(), client, is_dry_run);
                ticket.respond_later(response);
            }
            request => carry_out([(ticket, request)]),
        }
    }

    fn leads(&self) -> bool {
        *self.router.raft.leader().borrow() == Some(self.router.raft.id())
    }

    /// Sends the client to the leader, or to any other node. Nothing was done.
    fn redirect(&self, ticket: Ticket) {
        let raft = &self.router.raft;
        let hint = raft.leader().borrow().filter(|leader| *leader != raft.id());
        ticket.fail(RequestError::NotLeader { hint });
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
        Request::Member { .. } | Request::Bootstrap { .. } => Some(Admin::ChangeMembers),
        Request::Transfer { .. } => Some(Admin::TransferLeadership),
        Request::Snapshot { .. } => Some(Admin::Snapshot),
        Request::Backup { .. } => Some(Admin::Backup),
        // A client needs these to find the members, and to stay with its cluster.
        Request::Read { .. } | Request::Status { .. } => None,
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
