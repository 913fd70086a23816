//! Users and roles at the native port, where a client is the user that its certificate names.

use raft_net::harmless;
use raft_node_api::protocol::{Request, Response};

use super::leader::{BUSY, FutureResponse};
use super::summary::audit_denial;
use crate::auth::{Caller, Need};
use crate::commands::{AuthFailure, Failure};
use crate::{KvMonitor, commands};

/// The response of a node that cannot wrap a request yet, or did not know that it must. Nothing has taken effect.
pub(super) const STARTING: Response = BUSY;

/// Checks the requests that do not come before the store.
pub(super) fn admit(store: &KvMonitor, name: &str, request: &Request) -> Result<(), Response> {
    match request {
        Request::Transfer { .. }
        | Request::Snapshot { .. }
        | Request::Member { .. }
        | Request::Backup { .. }
        | Request::Bootstrap { .. } => store
            .auth()
            .check(Some(&Caller::Certificate(name.to_owned())), &[Need::Root])
            .map_err(|failure| refusal(name, failure)),
        Request::Status { .. } | Request::Read { .. } | Request::Write { .. } => Ok(()),
    }
}

/// Gives a client the `response` only if the client may still make the request by then. A node that was behind has admitted
/// the request by the users that it knew, and has caught up since.
pub(super) fn if_still_admitted(
    store: &KvMonitor,
    name: &str,
    request: &Request,
    response: FutureResponse,
) -> FutureResponse {
    let store = store.clone();
    let (name, request) = (name.to_owned(), request.clone());
    Box::pin(async move {
        let response = response.await;
        admit(&store, &name, &request)
            .inspect_err(|denial| audit_denial(&name, &request, denial))
            .err()
            .unwrap_or(response)
    })
}

fn refusal(name: &str, failure: AuthFailure) -> Response {
    let name = harmless(name);
    Response::BadRequest(format!(
        "{failure}: authentication is on, so the client `{name}` needs a user of that name with a role for this request"
    ))
}

/// The native protocol has no reply for the store's refusal.
pub(super) fn explained(caller: Option<&Caller>, request: &Request, response: Response) -> Response {
    if let Response::Done(reply) = &response
        && let Ok(commands::Response::<()> { result: Err(Failure::Auth(failure)), .. }) = commands::decode(reply)
    {
        let Some(name) = caller.and_then(Caller::name) else { return STARTING };
        let denial = refusal(name, failure);
        audit_denial(name, request, &denial);
        return denial;
    }
    response
}
