//! Which path leads to which service, in gRPC and in the JSON gateway, and which right that needs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{Either, Empty};
use hyper::body::Incoming;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, ORIGIN};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Request, StatusCode};
use raft_node_cluster::monitoring;
use raft_node_cluster::monitoring::probes::Probe;
use raft_node_cluster::monitoring::{Exposition, probes};
use raft_node_kv::access::Right;
use raft_node_kv::auth::Need;
use raft_node_kv::service::Error;
use raft_node_runtime::request_log::Summary;
use serde_json::json;
use tokio::time::timeout;
use tonic::Code;

use super::api::{Client, Messages};
use super::base::errors::Status;
use super::base::streams::Protection;
use super::base::{VERSION, token};
use super::metrics::grpc::UNARY;
use super::rpc::body::RequestBody;
use super::rpc::call::{Call, Stage};
use super::rpc::format::{Format, Message, Response, Streamed, document};
use super::rpc::reply::{Reply, Unsent};
use super::rpc::request::Compression;
use super::services::health::health_document;
use super::services::{auth, cluster, health, kv, lease, lock, maintenance, watch};

/// How long the body of a request is read that is answered without it.
const DISCARD_WITHIN: Duration = Duration::from_secs(1);

const PLAIN: &str = "text/plain; charset=utf-8";
const BOTH_STREAMS: &str = "bidi_stream";
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

static CLIENT_VERSION: HeaderName = HeaderName::from_static("client-api-version");
static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
static HAS_LEADER_IN_GATEWAY: HeaderName = HeaderName::from_static("grpc-metadata-hasleader");

/// Who may call a route while authentication is on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Callers {
    Anybody,
    /// Anybody may open the stream. Each watch on it is checked.
    Watcher,
    /// Anybody with `etcd.public_member_list`, and otherwise any user.
    Lister,
    User,
    Root,
}

struct Route {
    grpc: &'static str,
    /// Paths in the gateway, behind the version.
    json: &'static [&'static str],
    /// What `[access]` must grant.
    right: Right,
    callers: Callers,
    /// Its `grpc_type` in the metrics.
    kind: &'static str,
    handler: fn(Call, RequestBody) -> BoxFuture<'static, Result<Response, Status>>,
}

macro_rules! kind {
    (stream) => {
        "server_stream"
    };
    (both_streams) => {
        BOTH_STREAMS
    };
    ($other:ident) => {
        UNARY
    };
}

macro_rules! routes {
    ($($grpc:literal $json:tt $right:ident $callers:ident $kind:ident $handler:path;)*) => {
        &[$(Route {
            grpc: $grpc,
            json: &$json,
            right: Right::$right,
            callers: Callers::$callers,
            kind: kind!($kind),
            handler: |call, body| Box::pin($kind(call, body, $handler)),
        }),*]
    };
}

/// A call may need more than what stands here, depending on its request.
const ROUTES: &[Route] = routes! {
    "/etcdserverpb.KV/Range" ["kv/range"] Read User read kv::range;
    "/etcdserverpb.KV/Put" ["kv/put"] Write User write kv::put;
    "/etcdserverpb.KV/Txn" ["kv/txn"] Read User write kv::txn;
    "/etcdserverpb.KV/DeleteRange" ["kv/deleterange"] Write User write kv::delete;
    "/etcdserverpb.KV/Compact" ["kv/compaction"] Write Root write kv::compact;
    "/etcdserverpb.Watch/Watch" ["watch"] Read Watcher both_streams watch::watch;
    "/etcdserverpb.Lease/LeaseGrant" ["lease/grant"] Write User write lease::grant;
    "/etcdserverpb.Lease/LeaseRevoke" ["lease/revoke", "kv/lease/revoke"] Write User write lease::revoke;
    "/etcdserverpb.Lease/LeaseKeepAlive" ["lease/keepalive"] Write User both_streams lease::keep_alive;
    "/etcdserverpb.Lease/LeaseTimeToLive" ["lease/timetolive", "kv/lease/timetolive"] Read User read lease::time_to_live;
    "/etcdserverpb.Lease/LeaseLeases" ["lease/leases", "kv/lease/leases"] Read User read lease::list;
    "/etcdserverpb.Cluster/MemberList" ["cluster/member/list"] Read Lister read cluster::list;
    "/etcdserverpb.Cluster/MemberAdd" ["cluster/member/add"] Administer Root write cluster::add;
    "/etcdserverpb.Cluster/MemberUpdate" ["cluster/member/update"] Administer Root write cluster::update;
    "/etcdserverpb.Cluster/MemberRemove" ["cluster/member/remove"] Administer Root write cluster::remove;
    "/etcdserverpb.Cluster/MemberPromote" ["cluster/member/promote"] Administer Root write cluster::promote;
    "/etcdserverpb.Maintenance/Status" ["maintenance/status"] Read User read maintenance::node_status;
    "/etcdserverpb.Maintenance/Alarm" ["maintenance/alarm"] Read User write maintenance::alarm;
    "/etcdserverpb.Maintenance/Defragment" ["maintenance/defragment"] Administer Root write maintenance::defragment;
    "/etcdserverpb.Maintenance/Hash" ["maintenance/hash"] Read Root read maintenance::hash;
    "/etcdserverpb.Maintenance/HashKV" ["maintenance/hashkv"] Read Root read maintenance::hash_kv;
    "/etcdserverpb.Maintenance/Snapshot" ["maintenance/snapshot"] Administer Root stream maintenance::snapshot;
    "/etcdserverpb.Maintenance/MoveLeader" ["maintenance/transfer-leadership"] Administer Root write maintenance::move_leader;
    "/etcdserverpb.Auth/AuthStatus" ["auth/status"] Read Anybody read auth::status_of;
    "/etcdserverpb.Auth/Authenticate" ["auth/authenticate"] Read Anybody secret auth::authenticate;
    "/etcdserverpb.Auth/AuthEnable" ["auth/enable"] Administer Root write auth::enable;
    "/etcdserverpb.Auth/AuthDisable" ["auth/disable"] Administer Root write auth::disable;
    "/etcdserverpb.Auth/UserAdd" ["auth/user/add"] Administer Root secret auth::add_user;
    "/etcdserverpb.Auth/UserGet" ["auth/user/get"] Read User read auth::get_user;
    "/etcdserverpb.Auth/UserList" ["auth/user/list"] Read Root read auth::list_users;
    "/etcdserverpb.Auth/UserDelete" ["auth/user/delete"] Administer Root write auth::delete_user;
    "/etcdserverpb.Auth/UserChangePassword" ["auth/user/changepw"] Administer Root secret auth::change_password;
    "/etcdserverpb.Auth/UserGrantRole" ["auth/user/grant"] Administer Root write auth::grant_role;
    "/etcdserverpb.Auth/UserRevokeRole" ["auth/user/revoke"] Administer Root write auth::revoke_role;
    "/etcdserverpb.Auth/RoleAdd" ["auth/role/add"] Administer Root write auth::add_role;
    "/etcdserverpb.Auth/RoleGet" ["auth/role/get"] Read User read auth::get_role;
    "/etcdserverpb.Auth/RoleList" ["auth/role/list"] Read Root read auth::list_roles;
    "/etcdserverpb.Auth/RoleDelete" ["auth/role/delete"] Administer Root write auth::delete_role;
    "/etcdserverpb.Auth/RoleGrantPermission" ["auth/role/grant"] Administer Root write auth::grant_permission;
    "/etcdserverpb.Auth/RoleRevokePermission" ["auth/role/revoke"] Administer Root write auth::revoke_permission;
    "/v3lockpb.Lock/Lock" ["lock/lock"] Write User wait lock::lock;
    "/v3lockpb.Lock/Unlock" ["lock/unlock"] Write User write lock::unlock;
    "/v3electionpb.Election/Campaign" ["election/campaign"] Write User wait lock::campaign;
    "/v3electionpb.Election/Proclaim" ["election/proclaim"] Write User write lock::proclaim;
    "/v3electionpb.Election/Leader" ["election/leader"] Read User read lock::leader;
    "/v3electionpb.Election/Observe" ["election/observe"] Read User stream lock::observe;
    "/v3electionpb.Election/Resign" ["election/resign"] Write User write lock::resign;
    "/grpc.health.v1.Health/Check" [] Read Anybody read health::check;
    "/grpc.health.v1.Health/Watch" [] Read Anybody stream health::watch;
};

/// The path and the type of each method, by its position.
pub(super) fn methods() -> impl Iterator<Item = (&'static str, &'static str)> {
    ROUTES.iter().map(|route| (route.grpc, route.kind))
}

/// The part of a path behind the gateway's version.
fn gateway_path(path: &str) -> Option<&str> {
    ["/v3/", "/v3beta/"].iter().find_map(|version| path.strip_prefix(version))
}

/// Whether a call to this path sends a stream of requests.
pub(super) fn streams_requests(path: &str) -> bool {
    let mut streams = ROUTES.iter().filter(|route| route.kind == BOTH_STREAMS);
    match gateway_path(path) {
        Some(path) => streams.any(|route| route.json.contains(&path)),
        None => streams.any(|route| route.grpc == path),
    }
}

impl Route {
    /// Its label in the metrics.
    fn method(&self) -> &'static str {
        match self.grpc {
            "/grpc.health.v1.Health/Check" => "HealthCheck",
            "/grpc.health.v1.Health/Watch" => "HealthWatch",
            path => path.rsplit('/').next().unwrap_or_default(),
        }
    }
}

/// The beginnings of paths that etcd has and we do not, in gRPC and in the gateway, and what to do instead.
const UNSUPPORTED: [(&str, &str, &str); 2] = [
    (
        "/etcdserverpb.Maintenance/Downgrade",
        "maintenance/downgrade",
        "a cluster with history cannot return to a version without it",
    ),
    ("/etcdserverpb.KV/RangeStream", "kv/rangestream", "use Range, in pages"),
];

async fn read<Q: Message, R: Reply, F>(
    mut call: Call,
    body: RequestBody,
    handler: impl FnOnce(Arc<Client>, Q) -> F,
) -> Result<Response, Status>
where
    F: Future<Output = Result<R, Status>>,
{
    let (request, _charge) = call.request(body).await?;
    let reply = call.carry_out(request, handler).await?;
    Ok(call.response(reply).await?)
}

/// If there is no room for the response, the client must not think that nothing was done.
async fn write<Q: Message, R: Reply, F>(
    mut call: Call,
    body: RequestBody,
    handler: impl FnOnce(Arc<Client>, Q) -> F,
) -> Result<Response, Status>
where
    F: Future<Output = Result<R, Status>>,
{
    let (request, _charge) = call.request(body).await?;
    let reply = call.carry_out(request, handler).await?;
    let refusal = if reply.is_read_only() { Status::from } else { Unsent::after_write };
    call.response(reply).await.map_err(refusal)
}

/// For a write that may wait without an end.
async fn wait<Q: Message, R: Reply, F>(
    mut call: Call,
    body: RequestBody,
    handler: impl FnOnce(Arc<Client>, Q) -> F,
) -> Result<Response, Status>
where
    F: Future<Output = Result<R, Status>>,
{
    let (request, _charge) = call.request(body).await?;
    call.lasting = Some(call.client.lasting.admit()?);
    let reply = call.carry_out(request, handler).await?;
    call.response(reply).await.map_err(Unsent::after_write)
}

/// For a request with a password. Why that cannot be decoded is not told, since the reason may quote it.
async fn secret<Q: Message, R: Reply, F>(
    mut call: Call,
    body: RequestBody,
    handler: impl FnOnce(Arc<Client>, Q) -> F,
) -> Result<Response, Status>
where
    F: Future<Output = Result<R, Status>>,
{
    const MALFORMED: &str = "the request is malformed or too large";
    let (request, charge) = call.request(body).await.map_err(|status| match status.code() {
        Code::InvalidArgument | Code::Internal => Status::new(status.code(), MALFORMED),
        _ => status,
    })?;
    // The request may wait for long, and must not keep buffers from other clients meanwhile.
    if charge.is_some() {
        return Err(Status::new(Code::InvalidArgument, MALFORMED));
    }
    let reply = call.carry_out(request, handler).await?;
    call.response(reply).await.map_err(Unsent::after_write)
}

async fn stream<Q: Message, R: Message>(
    mut call: Call,
    body: RequestBody,
    handler: fn(Arc<Client>, Q) -> Messages<R>,
) -> Result<Response, Status> {
    let request = call.request(body).await?.0;
    match call.need {
        // Otherwise anybody could take all places of the port.
        None => call.stage.get_mut().open(&call.client)?,
        // Backups are few, and they end.
        Some(Need::Root) => {}
        Some(_) => call.lasting = Some(call.client.lasting.admit()?),
    }
    let messages = handler(call.client.clone(), request);
    Ok(Arc::new(call).responses(messages))
}

async fn both_streams<Q: Message, R: Streamed>(
    mut call: Call,
    body: RequestBody,
    handler: fn(Arc<Client>, Messages<Q>, Protection) -> Messages<R>,
) -> Result<Response, Status> {
    call.wait_for_turn().await?;
    let protection = Protection::new(call.client.activity.clone());
    call.protection = Some(protection.clone());
    let call = Arc::new(call);
    let messages = handler(call.client.clone(), call.clone().requests(body), protection);
    Ok(call.responses(messages))
}

pub(super) async fn respond(client: Arc<Client>, request: Request<RequestBody>) -> Response {
    let (head, body) = request.into_parts();
    let is_grpc = head.headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    let format = if is_grpc { Format::Grpc } else { Format::Json };
    let Some(stage) = Stage::new(&client) else { return refuse_unread(body, format).await };
    let path = head.uri.path();
    let in_gateway = gateway_path(path).filter(|_| !is_grpc && client.api.options.serves_gateway);
    let is_meant = |route: &Route| {
        in_gateway.map_or(is_grpc && client.has_grpc && route.grpc == path, |path| route.json.contains(&path))
    };
    let Some(position) = ROUTES.iter().position(is_meant) else {
        Box::pin(discard(body, format)).await;
        let _serving = client.activity.serving();
        return Box::pin(respond_otherwise(&client, format, &head, in_gateway)).await;
    };
    let (route, api, began) = (&ROUTES[position], client.api.clone(), Instant::now());
    let started = Arc::new(api.metrics.grpc.start(position));
    let is_stream = route.kind != UNARY;
    api.metrics.grpc.count_client(head.headers.get(&CLIENT_VERSION).map_or(&[], HeaderValue::as_bytes), is_stream);
    let method = route.method();
    let admit = || {
        if head.method != Method::POST {
            return Err(Status::new(Code::Unimplemented, "Method Not Allowed"));
        }
        // Otherwise any page in a browser could write to a port on the user's machine.
        if head.headers.contains_key(ORIGIN) {
            return Err(Status::new(Code::PermissionDenied, "requests from web pages are not served"));
        }
        client.may(route.right).inspect_err(|denial| client.audit_denial(denial, || Summary::of(method)))?;
        let needs_leader = needs_leader(&head.headers, format);
        if needs_leader && route.grpc == WATCH {
            api.has_leader_watches.store(true, Ordering::Relaxed);
        }
        if needs_leader && client.kv_service().raft().leader().borrow().is_none() {
            return Err(Error::NoLeader.into());
        }
        let compression = Compression::of(&head.headers);
        Ok(Call {
            client,
            method,
            format,
            compression,
            needs_leader,
            need: None,
            stage: stage.into(),
            protection: None,
            lasting: None,
            // Logins wait within limits of their own, under which one address cannot hold up another.
            takes_turns: route.grpc != AUTHENTICATE,
            turn: None,
            started: is_stream.then(|| started.clone()),
        })
    };
    let admitted = match admit() {
        Ok(call) => authorized(call, route, &head.headers).await,
        refused => refused,
    };
    let outcome = match admitted {
        Ok(call) => (route.handler)(call, body).await,
        Err(refusal) => {
            Box::pin(discard(body, format)).await;
            Err(refusal)
        }
    };
    let code = outcome.as_ref().map_or_else(Status::code, |_| Code::Ok);
    api.metrics.count(method, code, began.elapsed());
    if !is_stream || outcome.is_err() {
        started.end_with(code);
    }
    outcome.unwrap_or_else(|status| format.failure(&status))
}

/// Refuses a call whose client keeps too many others waiting. The response has no body, which might stay unread too.
async fn refuse_unread(body: RequestBody, format: Format) -> Response {
    discard(body, Format::Grpc).await;
    let mut response = format.failure(&Error::Busy.into()).map(|_| Either::Right(Empty::new()));
    response.headers_mut().remove(CONTENT_LENGTH);
    response
}

/// Gives a call its caller, unless that may not make it.
async fn authorized(mut call: Call, route: &Route, headers: &HeaderMap) -> Result<Call, Status> {
    let callers = route.callers;
    // The waits are boxed, since most clusters have no users.
    if callers != Callers::Anybody && token::find(headers).is_some() {
        call.client = Box::pin(auth::identify(call.client, headers)).await?;
    }
    let need = match callers {
        Callers::Anybody | Callers::Watcher => return Ok(call),
        Callers::Lister if call.client.api.has_public_member_list => return Ok(call),
        Callers::Lister | Callers::User => Need::User,
        Callers::Root => Need::Root,
    };
    call.need = Some(need.clone());
    if call.client.kv_service().auth().is_used() {
        let verdict = Box::pin(call.client.authorize(need)).await.map_err(Status::from);
        verdict.inspect_err(|denial| call.client.audit_denial(denial, || Summary::of(call.method)))?;
    }
    Ok(call)
}

fn needs_leader(headers: &HeaderMap, format: Format) -> bool {
    let name = if format == Format::Grpc { &HAS_LEADER } else { &HAS_LEADER_IN_GATEWAY };
    headers.get(name).is_some_and(|value| value == "true")
}

/// The response of a node that cannot serve, if the request is for a watch stream that needs a leader.
pub(super) async fn refuse_leader_watch(request: Request<Incoming>) -> Option<Response> {
    if request.uri().path() != WATCH || !needs_leader(request.headers(), Format::Grpc) {
        return None;
    }
    discard(RequestBody::OnDemand(request.into_body()), Format::Grpc).await;
    Some(Format::Grpc.failure(&Error::NoLeader.into()))
}

/// Reads a body that is not needed. If it were dropped, HTTP/2 would reset its stream. Then some clients lose the
/// response, and the frames that are still on their way count as errors, of which a connection may have only so many.
async fn discard(body: RequestBody, format: Format) {
    let read = timeout(DISCARD_WITHIN, body.skip());
    match format {
        // A stream of requests does not end before the response.
        Format::Grpc => drop(tokio::spawn(read)),
        Format::Json => drop(read.await),
    }
}

async fn respond_otherwise(client: &Client, format: Format, head: &Parts, in_gateway: Option<&str>) -> Response {
    let uri = &head.uri;
    let (path, health) = (uri.path(), &client.api.node.health);
    let is_meant = |(grpc, json, _): &&(&str, &str, &str)| {
        in_gateway.map_or(path.starts_with(grpc), |path| path.starts_with(json))
    };
    let text = |value: serde_json::Value| Bytes::from(value.to_string());
    match (format, path, UNSUPPORTED.iter().find(is_meant)) {
        (_, _, Some((_, _, instead))) => {
            format.failure(&Status::new(Code::Unimplemented, format!("not supported: {instead}")))
        }
        (Format::Grpc, ..) => format.failure(&Status::new(Code::Unimplemented, "unknown service or method")),
        (_, "/version", _) => {
            document(StatusCode::OK, text(json!({ "etcdserver": VERSION, "etcdcluster": VERSION, "storage": VERSION })))
        }
        (_, "/health", _) => {
            let found = probes::health(health, uri.query()).await;
            let code = if found.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
            document(code, health_document(&found).into())
        }
        (_, "/metrics", _) => {
            let exposition = Exposition::accepted(&head.headers);
            match monitoring::metrics(&client.api.node.findings, exposition).await {
                Ok(metrics) => page(StatusCode::OK, exposition.content_type(), metrics),
                Err(why) => page(StatusCode::SERVICE_UNAVAILABLE, PLAIN, why),
            }
        }
        _ => {
            let Some(probe) = Probe::of(uri) else { return format.failure(&Status::new(Code::NotFound, "Not Found")) };
            let (code, lines) = probe.answer(health).await;
            page(code, PLAIN, lines)
        }
    }
}

fn page(code: StatusCode, kind: &'static str, text: String) -> Response {
    let mut response = document(code, text.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
