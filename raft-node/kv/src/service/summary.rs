//! What the logs may show of a request at the native port.

use bytes::Bytes;
use raft_node_api::kv;
use raft_node_api::protocol::{Request, Response};
use raft_node_runtime::audit;
use raft_node_runtime::request_log::{Requester, Summary};

use super::decoded::Decoded;
use crate::auth::{self, Need};
use crate::commands::{self, Command, Query};

/// The method of a request and its first range. `None` if it cannot be decoded, or is neither a command nor a query.
pub(super) fn summarize(request: &Request) -> Option<Summary> {
    let (method, needs) = match request {
        Request::Write { command, .. } => (method_of_command(command)?, auth::needs_of_command(command)),
        Request::Read { query, .. } => (method_of_query(query)?, auth::needs_of_query(query)),
        _ => return None,
    };
    let keys = needs.into_iter().find_map(|need| match need {
        Need::Keys(_, keys) => Some((keys.start, keys.end)),
        _ => None,
    });
    let (key, range_end): (Bytes, Bytes) = keys.unwrap_or_default();
    Some(Summary { method, key, range_end })
}

fn method_of_command(command: &[u8]) -> Option<&'static str> {
    Some(match Decoded::of(command).ok()? {
        Decoded::Native(kv::Command::Put { .. }) | Decoded::History(Command::Put(_)) => "Put",
        Decoded::Native(kv::Command::Delete { .. }) => "Delete",
        Decoded::Native(kv::Command::Cas { .. }) => "Cas",
        Decoded::Native(_) => "Session",
        Decoded::History(Command::Txn(_)) => "Txn",
        Decoded::History(Command::Compact { .. } | Command::CompactAll) => "Compact",
        Decoded::History(Command::Grant { .. } | Command::Revoke { .. } | Command::Renew { .. }) => "Lease",
        Decoded::History(_) => "History",
    })
}

fn method_of_query(query: &[u8]) -> Option<&'static str> {
    if !commands::is_marked(query) {
        return Some(match kv::Query::decode(query).ok()? {
            kv::Query::Get { .. } => "Get",
            kv::Query::Scan { .. } => "Scan",
        });
    }
    Some(match commands::decode(query).ok()? {
        Query::Slice { .. } => "Range",
        Query::Txn(_) => "Txn",
        Query::Changes { .. } => "Watch",
        Query::Lease { .. } | Query::Leases => "Lease",
        _ => "History",
    })
}

/// Records that the client with this `name` lacks the right to make a request, and so gets this `response`.
pub(super) fn audit_denial(name: &str, request: &Request, response: &Response) {
    if let Response::BadRequest(reason) = response {
        let summary = || summarize(request).unwrap_or_else(|| Summary::of(request.kind()));
        audit::denied(Requester { user: Some(name), address: None }, reason, summary);
    }
}
