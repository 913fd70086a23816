//! Users and roles at the native port, where a client is the user that its certificate names.

use std::time::Duration;

use futures_util::future::BoxFuture;
use raft_core::GroupId;
use raft_net::{ClientConnection, harmless};
use raft_node::client::protocol::{Request, Response};
use raft_node::kv::KvMonitor;
use raft_node_kv::auth::{Caller, Need};
use raft_node_kv::commands;
use raft_node_kv::commands::{AuthFailure, Failure, Phase};

use super::application::KvApplication;

/// The response of a node that cannot wrap a request yet, or did not know that it must. Nothing has taken effect.
const STARTING: Response = Response::Busy { retry_after: Duration::from_millis(50) };

/// Checks the requests that do not come before the store.
pub(super) fn admit(store: &KvMonitor, name: &str, request: &Request) -> Result<(), Response> {
    match request {
        Request::Transfer { .. } | Request::Snapshot { .. } | Request::Member { .. } | Request::Backup { .. } => store
            .auth()
            .check(Some(&Caller::Certificate(name.to_owned())), &[Need::Root])
            .map_err(|failure| refusal(name, failure)),
        Request::Status { .. } | Request::Read { .. } | Request::Write { .. } => Ok(()),
    }
}

/// Gives a client the `response` only if the client may still make the request by then. A node that was behind has admitted
/// the request by the users that it knew, and has caught up since.
pub(super) fn if_still_admitted(
    application: &KvApplication,
    name: &str,
    request: &Request,
    response: BoxFuture<'static, Response>,
) -> BoxFuture<'static, Response> {
    if ClientConnection::node_named(name).is_some() {
        return response;
    }
    let Some(store) = application.store.get().cloned() else { return Box::pin(std::future::ready(STARTING)) };
    let (name, request) = (name.to_owned(), request.clone());
    Box::pin(async move {
        let response = response.await;
        admit(&store, &name, &request).err().unwrap_or(response)
    })
}

fn refusal(name: &str, failure: AuthFailure) -> Response {
    let name = harmless(name);
    Response::BadRequest(format!(
        "{failure}: authentication is on, so the client `{name}` needs a user of that name with a role for this request"
    ))
}

/// While history is on, it carries out the writes of the native port, too. Once there are users, the writes and reads of
/// clients are wrapped. Members have wrapped what they forward.
pub(super) fn through_history(
    application: &KvApplication,
    name: &str,
    request: &Request,
) -> Option<BoxFuture<'static, Response>> {
    let kv_service =
        || application.kv_service.get()?.upgrade().filter(|kv_service| kv_service.progress().phase == Phase::On);
    let is_client = || ClientConnection::node_named(name).is_none();
    let has_users = application.store.get().is_some_and(|store| store.auth().is_used());
    let caller = (has_users && is_client()).then(|| Caller::Certificate(name.to_owned()));
    match request {
        Request::Write { .. } | Request::Read { .. } if caller.is_some() && kv_service().is_none() => {
            Some(Box::pin(std::future::ready(STARTING)))
        }
        Request::Write { command, .. } => {
            let (kv_service, is_client) = (kv_service()?, is_client());
            let command = kv_service.wrap(caller.as_ref(), command.clone());
            Some(Box::pin(async move {
                let response = kv_service.carry_out(command).await;
                if is_client { explained(caller.as_ref(), response) } else { response }
            }))
        }
        Request::Read { group: GroupId::FIRST, consistency, query } => {
            let (caller, kv_service, consistency) = (caller?, kv_service()?, *consistency);
            let query = kv_service.wrap(Some(&caller), query.clone());
            Some(Box::pin(async move { explained(Some(&caller), kv_service.answer(query, consistency).await) }))
        }
        _ => None,
    }
}

/// The native protocol has no reply for the store's refusal.
fn explained(caller: Option<&Caller>, response: Response) -> Response {
    if let Response::Done(reply) = &response
        && let Ok(commands::Response::<()> { result: Err(Failure::Auth(failure)), .. }) = commands::decode(reply)
    {
        return caller.and_then(Caller::name).map_or(STARTING, |name| refusal(name, failure));
    }
    response
}
