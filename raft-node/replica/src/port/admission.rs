//! Who may ask a replica for what.

use raft_net::ClientConnection;
use raft_node_api::protocol::{Request, Response};
use raft_node_remote::job;
use raft_node_runtime::cluster::status::shards;

use super::clients::is_remote;
use crate::application::format::Entry;

/// Members may forward commands and changes of the membership. Clients may administer the cluster, but neither write nor
/// read raw bytes. The calls of a `Remote`, and an administrator's jobs, go on to the check of their rights. The report on
/// shards is open to all, as the status is.
pub(crate) fn admit(caller: &str, request: &Request) -> Result<(), Response> {
    let is_for_clients = is_remote(request) || shards::is_query(request) || job::ask_in(request).is_some();
    if is_for_clients || ClientConnection::node_named(caller).is_some() {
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
