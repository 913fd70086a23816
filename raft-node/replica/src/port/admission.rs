//! Who may ask a replica for what.

use std::io;

use raft_net::ClientConnection;
use raft_node_api::protocol::{Request, Response};
use raft_node_api::sessions::command_of;
use raft_node_runtime::cluster::status::shards;
use raft_node_runtime::server::Checker;

use super::clients::is_remote;
use crate::application::format::{self, Entry};
use crate::application::replicated::Application;
use crate::application::stamp;
use crate::error::caught;
use crate::machine::{check_time, check_version};

/// Members may forward commands and changes of the membership. Clients may administer the cluster, but neither write nor
/// read raw bytes. The calls of a `Remote` go on to the check of their rights. The report on shards is open to all, as the
/// status is.
pub(crate) fn admit(caller: &str, request: &Request) -> Result<(), Response> {
    if ClientConnection::node_named(caller).is_some() || is_remote(request) || shards::is_query(request) {
        return Ok(());
    }
    let call = match request {
        Request::Write { command, .. } if !matches!(Entry::of(command), Entry::Checksum(_)) => "submit",
        // An empty query only asks whether the node is up to date.
        Request::Read { query, .. } if !query.is_empty() => "read",
        _ => return Ok(()),
    };
    Err(Response::BadRequest(format!(
        "this node is a `Replica`, and has no key-value store: its own program calls `Replica::{call}`"
    )))
}

/// Starts the thread that decodes forwarded commands before they are proposed.
pub(crate) fn checker<A: Application>() -> io::Result<Checker> {
    let panicked = |text| Err(format!("cannot decode the command: that has panicked: {text}"));
    Checker::start(move |proposal| caught(|| check::<A>(proposal)).unwrap_or_else(panicked))
}

/// Refuses a proposal that would stop this node if it were in the log.
pub(crate) fn check<A: Application>(proposal: &[u8]) -> Result<(), String> {
    let (time, proposal) = stamp::split(proposal);
    check_time::<A>(time.is_some()).map_err(|_| "does not use the agreed time".to_owned())?;
    let Some(payload) = command_of(proposal) else { return Ok(()) };
    match Entry::of(payload) {
        Entry::Command | Entry::Tick | Entry::Other => match format::decode::<A::Command>(format::COMMAND, payload) {
            Ok(_) => Ok(()),
            Err(why) => Err(format!("cannot decode the command: {why}")),
        },
        Entry::RequireVersion(version) => {
            check_version::<A>(version).map_err(|_| format!("has only version {} of the application", A::VERSION))
        }
        Entry::Checksum(_) => Ok(()),
    }
}
