//! Which path leads to which service, in gRPC and in the JSON gateway, and which right that needs.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, ORIGIN};
use hyper::{Method, Request, StatusCode};
use serde_json::json;
use tonic::{Code, Status};

use super::api::{Client, Messages, Right};
use super::call::Call;
use super::format::{Format, Message, Response, document};
use super::maintenance::VERSION;
use super::reply::{Reply, Unsent};
use super::request::Compression;
use super::{cluster, kv, lease, lock, maintenance, watch};
use crate::history::Error;
use crate::kv::history::{Query, State};

struct Route {
    grpc: &'static str,
    /// Paths in the gateway, behind the version.
    json: &'static [&'static str],
    right: Right,
    handler: fn(Call, Incoming) -> BoxFuture<'static, Result<Response, Status>>,
}

macro_rules! routes {
    ($($grpc:literal $json:tt $right:ident $kind:ident $handler:path;)*) => {
        &[$(Route {
            grpc: $grpc,
            json: &$json,
            right: Right::$right,
            handler: |call, body| Box::pin($kind(call, body, $handler)),
        }),*]
    };
}

/// A transaction and an alarm may need more than the right here, depending on the request.
const ROUTES: &[Route] = routes! {
    "/etcdserverpb.KV/Range" ["kv/range"] Read read kv::range;
    "/etcdserverpb.KV/Put" ["kv/put"] Write write kv::put;
    "/etcdserverpb.KV/Txn" ["kv/txn"] Read write kv::txn;
    "/etcdserverpb.KV/DeleteRange" ["kv/deleterange"] Write write kv::delete;
    "/etcdserverpb.KV/Compact" ["kv/compaction"] Write write kv::compact;
    "/etcdserverpb.Watch/Watch" ["watch"] Read both_streams watch::watch;
    "/etcdserverpb.Lease/LeaseGrant" ["lease/grant"] Write write lease::grant;
    "/etcdserverpb.Lease/LeaseRevoke" ["lease/revoke", "kv/lease/revoke"] Write write lease::revoke;
    "/etcdserverpb.Lease/LeaseKeepAlive" ["lease/keepalive"] Write both_streams lease::keep_alive;
    "/etcdserverpb.Lease/LeaseTimeToLive" ["lease/timetolive", "kv/lease/timetolive"] Read read lease::time_to_live;
    "/etcdserverpb.Lease/LeaseLeases" ["lease/leases", "kv/lease/leases"] Read read lease::list;
    "/etcdserverpb.Cluster/MemberList" ["cluster/member/list"] Read read cluster::list;
    "/etcdserverpb.Cluster/MemberRemove" ["cluster/member/remove"] Administer write cluster::remove;
    "/etcdserverpb.Cluster/MemberPromote" ["cluster/member/promote"] Administer write cluster::promote;
    "/etcdserverpb.Maintenance/Status" ["maintenance/status"] Read read maintenance::node_status;
    "/etcdserverpb.Maintenance/Alarm" ["maintenance/alarm"] Read write maintenance::alarm;
    "/etcdserverpb.Maintenance/Defragment" ["maintenance/defragment"] Administer write maintenance::defragment;
    "/etcdserverpb.Maintenance/Hash" ["maintenance/hash"] Read read maintenance::hash;
    "/etcdserverpb.Maintenance/HashKV" ["maintenance/hashkv"] Read read maintenance::hash_kv;
    "/etcdserverpb.Maintenance/Snapshot" ["maintenance/snapshot"] Administer stream maintenance::snapshot;
    "/etcdserverpb.Maintenance/MoveLeader" ["maintenance/transfer-leadership"] Administer write maintenance::move_leader;
    "/etcdserverpb.Auth/AuthStatus" ["auth/status"] Read read cluster::auth_status;
    "/etcdserverpb.Auth/Authenticate" ["auth/authenticate"] Read read cluster::authenticate;
    "/v3lockpb.Lock/Lock" ["lock/lock"] Write write lock::lock;
    "/v3lockpb.Lock/Unlock" ["lock/unlock"] Write write lock::unlock;
    "/v3electionpb.Election/Campaign" ["election/campaign"] Write write lock::campaign;
    "/v3electionpb.Election/Proclaim" ["election/proclaim"] Write write lock::proclaim;
    "/v3electionpb.Election/Leader" ["election/leader"] Read read lock::leader;
    "/v3electionpb.Election/Observe" ["election/observe"] Read stream lock::observe;
    "/v3electionpb.Election/Resign" ["election/resign"] Write write lock::resign;
};

/// The beginnings of paths that etcd has and we do not, in gRPC and in the gateway, and what to do instead.
const UNSUPPORTED: [(&str, &str, &str); 5] = [
    (
        "/etcdserverpb.Cluster/MemberAdd",
        "cluster/member/add",
        "start the node with `raft-node serve --join`, then run `raft-node member add`",
    ),
    (
        "/etcdserverpb.Cluster/MemberUpdate",
        "cluster/member/update",
        "set `node.advertise` in the node's file, and restart it",
    ),
    (
        "/etcdserverpb.Maintenance/Downgrade",
        "maintenance/downgrade",
        "a cluster with history cannot return to a version without it",
    ),
    (
        "/etcdserverpb.Auth/",
        "auth/",
        "there are no users or roles; client certificates and `[access]` in the node's file decide",
    ),
    ("/etcdserverpb.KV/RangeStream", "kv/rangestream", "use Range, in pages"),
];

async fn read<Q: Message, R: Reply, F>(
    call: Call,
    body: Incoming,
    handler: fn(Arc<Client>, Q) -> F,
) -> Result<Response, Status>
where
    F: Future<Output = Result<R, Status>>,
{
    let (request, _charge) = call.request(body).await?;
    let reply = handler(call.client.clone(), request).await?;
    Ok(call.response(reply).await?)
}

/// If there is no room for the response, the client must not think that nothing was done.
async fn write<Q: Message, R: Reply, F>(
    call: Call,
    body: Incoming,
    handler: fn(Arc<Client>, Q) -> F,
) -> Result<Response, Status>
where
    F: Future<Output = Result<R, Status>>,
{
    let (request, _charge) = call.request(body).await?;
    let reply = handler(call.client.clone(), request).await?;
    let refusal = if reply.is_read_only() { Status::from } else { Unsent::after_write };
    call.response(reply).await.map_err(refusal)
}

async fn stream<Q: Message, R: Message>(
    call: Call,
    body: Incoming,
    handler: fn(Arc<Client>, Q) -> Messages<R>,
) -> Result<Response, Status> {
    let messages = handler(call.client.clone(), call.request(body).await?.0);
    Ok(call.responses(messages))
}

#[expect(clippy::unused_async, reason = "every kind of route has this signature")]
async fn both_streams<Q: Message, R: Message>(
    call: Call,
    body: Incoming,
    handler: fn(Arc<Client>, Messages<Q>) -> Messages<R>,
) -> Result<Response, Status> {
    let messages = handler(call.client.clone(), call.requests(body));
    Ok(call.responses(messages))
}

pub(super) async fn respond(client: Arc<Client>, request: Request<Incoming>) -> Response {
    let (head, body) = request.into_parts();
    let is_grpc = head.headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    let (format, path) = (if is_grpc { Format::Grpc } else { Format::Json }, head.uri.path());
    let in_gateway = ["/v3/", "/v3beta/"].iter().find_map(|version| path.strip_prefix(version)).filter(|_| !is_grpc);
    let is_meant = |route: &&Route| in_gateway.map_or(is_grpc && route.grpc == path, |path| route.json.contains(&path));
    let Some(route) = ROUTES.iter().find(is_meant) else {
        return Box::pin(respond_otherwise(&client, format, path, in_gateway)).await;
    };
    let (api, began) = (client.api.clone(), Instant::now());
    let outcome = async {
        if head.method != Method::POST {
            return Err(Status::unimplemented("Method Not Allowed"));
        }
        // Otherwise any page in a browser could write to a port on the user's machine.
        if head.headers.contains_key(ORIGIN) {
            return Err(Status::permission_denied("requests from web pages are not served"));
        }
        client.may(route.right)?;
        let needs_leader = head
            .headers
            .get(if is_grpc { "hasleader" } else { "grpc-metadata-hasleader" })
            .is_some_and(|it| it == "true");
        if needs_leader && client.history().raft().leader().borrow().is_none() {
            return Err(Error::NoLeader.into());
        }
        let place = api.calls.charge(1).ok_or(Error::Busy)?;
        let compression = Compression::of(&head.headers);
        (route.handler)(Call { client, format, compression, needs_leader, _place: place }, body).await
    };
    let outcome = outcome.await;
    let method = route.grpc.rsplit('/').next().unwrap_or_default();
    api.metrics.count(method, outcome.as_ref().map_or_else(Status::code, |_| Code::Ok), began.elapsed());
    outcome.unwrap_or_else(|status| format.failure(&status))
}

async fn respond_otherwise(client: &Client, format: Format, path: &str, in_gateway: Option<&str>) -> Response {
    let is_meant = |(grpc, json, _): &&(&str, &str, &str)| {
        in_gateway.map_or(path.starts_with(grpc), |path| path.starts_with(json))
    };
    let text = |value: serde_json::Value| Bytes::from(value.to_string());
    match (format, path, UNSUPPORTED.iter().find(is_meant)) {
        (_, _, Some((_, _, instead))) => format.failure(&Status::unimplemented(format!("not supported: {instead}"))),
        (Format::Grpc, ..) => format.failure(&Status::unimplemented("unknown service or method")),
        (_, "/version", _) => document(StatusCode::OK, text(json!({ "etcdserver": VERSION, "etcdcluster": VERSION }))),
        (_, "/health" | "/readyz" | "/livez", _) => match health(client, path != "/livez").await {
            Ok(()) => document(StatusCode::OK, text(json!({ "health": "true", "reason": "" }))),
            Err(why) => document(StatusCode::SERVICE_UNAVAILABLE, text(json!({ "health": "false", "reason": why }))),
        },
        _ => format.failure(&Status::not_found("Not Found")),
    }
}

/// Whether the node answers; and for `is_ready`, whether clients can read and write there.
async fn health(client: &Client, is_ready: bool) -> Result<(), String> {
    let history = client.history();
    if !is_ready {
        return history.peek::<State>(&Query::State).await.map(drop).map_err(|error| error.to_string());
    }
    if history.raft().leader().borrow().is_none() {
        return Err("RAFT NO LEADER".to_owned());
    }
    let state = history
        .read::<State>(&Query::State, crate::Consistency::Linearizable)
        .await
        .map_err(|error| error.to_string())?;
    let alarm = (!state.value.alarms.is_empty()).then(|| "ALARM NOSPACE".to_owned());
    alarm.or_else(&client.api.node.problem).map_or(Ok(()), Err)
}
