//! One connection: who is at its other end, and HTTP on it.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::rt::Executor as _;
use hyper::service::service_fn;
use hyper::{Request, Version};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use raft_net::ports::Eviction;
use raft_net::tcp::{NotAClient, client_name};
use raft_node_kv::access::PortClient;
use raft_node_kv::auth::Caller;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

use super::answer::Answer;
use super::authority::AnyAuthority;
use super::executor::Executor;
use super::gather::gather;
use super::observed::Observed;
use super::sockets::{Accepted, Opened, Stream};
use super::tls::{Tls, TlsRefusal};
use crate::api::Client;
use crate::base::budget::Budget;
use crate::base::gate::gated;
use crate::routes;
use crate::rpc::body::RequestBody;

/// Most requests and streams in progress.
const MAX_STREAMS: u32 = 1 << 14;
/// Bytes that a client may send ahead of what has been read: on one stream, and on all. A request of the default limit
/// fits into a stream's window, and the longest that can be allowed takes two round trips.
const STREAM_WINDOW: u32 = 2 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
/// Most bytes that are read ahead from the streams of requests of one connection: a keep-alive for each possible lease.
const READ_AHEAD: usize = 16 << 20;
/// Most bytes that a connection of HTTP/1 buffers in each direction. A header must fit.
const HTTP1_BUFFER: usize = 64 << 10;
/// A client that takes none of its large replies for so long is cut off, if others need the memory.
const STUCK_AFTER: Duration = Duration::from_secs(15);
/// How long a connection may outlast the port, besides two election timeouts. A request times out sooner.
const LEAVE_WITHIN: Duration = Duration::from_secs(8);

/// Why a connection is not served. "It" is the client.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("each connection of the full port has a call in progress: see `etcd.max_connections`, and `ulimit -n`")]
    TooMany,
    #[error(transparent)]
    Evicted(#[from] Eviction),
    #[error(transparent)]
    Tls(#[from] TlsRefusal),
    #[error(transparent)]
    NotAClient(#[from] NotAClient),
    #[error(
        "its certificate has no common name, which `[access]` needs: issue it with `-subj /CN=NAME` or `raft-node \
         cert client --name NAME`, or leave `[access]` empty"
    )]
    Unnamed,
    #[error("it has no certificate, so `[access]` cannot tell its rights: give it one, or leave `[access]` empty")]
    NoCertificate,
}

/// Finds out who the client is, and serves it.
pub(crate) async fn admit(mut client: Client, accepted: Accepted, tls: Option<Tls>) -> Result<(), Refusal> {
    let Some(Opened { stream, has_tls, serves_grpc }) = accepted.open().await else { return Ok(()) };
    client.has_grpc = serves_grpc;
    let Some(tls) = tls.filter(|_| has_tls) else {
        serve(client, stream).await;
        return Ok(());
    };
    tls.serve(stream, |stream| identify(client, stream)).await?
}

async fn identify(mut client: Client, stream: TlsStream<Stream>) -> Result<(), Refusal> {
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let (node, options) = (&client.api.node, &client.api.options);
    let name = match certificate.filter(|_| options.certificates_name_users) {
        Some(certificate) => client_name(certificate, &node.cluster, options.common_name)?,
        None => None,
    };
    let known = match &name {
        Some(name) => PortClient::Named(name),
        None if certificate.is_some() => PortClient::Unnamed,
        None => PortClient::NoCertificate,
    };
    let refusal = if certificate.is_some() { Refusal::Unnamed } else { Refusal::NoCertificate };
    client.right = node.access.right_at_etcd_port(known, node.is_etcd_mode).ok_or(refusal)?;
    client.caller = name.map(Caller::Certificate);
    serve(client, stream).await;
    Ok(())
}

async fn serve(client: Client, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    let stream = Observed::new(stream, client.activity.clone());
    let (stream, flusher) = gather(client.api.metrics.grpc.count_bytes(stream));
    let executor = Executor::default();
    // An error means that the client is gone.
    let _ = flusher.run(executor.run(serve_http(client, stream, executor.clone()))).await;
}

/// Reads a stream of requests ahead from its first frame on, also while its call waits. With HTTP/1, TCP holds the client back.
fn with_body(request: Request<Incoming>, read_ahead: &Arc<Budget>, executor: &Executor) -> Request<RequestBody> {
    if request.version() != Version::HTTP_2 || !routes::streams_requests(request.uri().path()) {
        return request.map(RequestBody::OnDemand);
    }
    request.map(|body| {
        let (body, reader) = RequestBody::read_ahead(body.into_data_stream(), read_ahead.clone());
        executor.execute(reader);
        body
    })
}

/// Why the node ends a connection.
enum Interruption {
    Unread,
    PiledUp,
    Stopping,
}

async fn serve_http(client: Client, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, executor: Executor) {
    let client = Arc::new(client);
    let (api, buffered) = (client.api.clone(), client.buffered.clone());
    let read_ahead = api.metrics.buffered.part(READ_AHEAD);
    let service = service_fn(|request| {
        let is_http1 = request.version() != Version::HTTP_2;
        let request = with_body(request, &read_ahead, &executor);
        let client = client.clone();
        async move {
            // With HTTP/1, all that has arrived until the response belongs to this call.
            if is_http1 {
                client.activity.set_unfinished(false);
            }
            let response = routes::respond(client.clone(), request).await;
            if is_http1 {
                client.activity.set_unfinished(false);
            }
            Ok::<_, Infallible>(response.map(|body| Answer::new(body, client)))
        }
    });
    let mut http = auto::Builder::new(executor.clone());
    http.http1().max_buf_size(HTTP1_BUFFER);
    http.http2().max_concurrent_streams(api.options.max_streams.map_or(MAX_STREAMS, |most| most.min(MAX_STREAMS)));
    // Clients cancel many calls at once, when they time out together.
    http.http2().max_pending_accept_reset_streams(MAX_STREAMS as usize);
    http.http2().initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    http.http2().timer(TokioTimer::new()).auto_date_header(false);
    if let Some(keep_alive) = api.options.keep_alive {
        http.http2().keep_alive_interval(keep_alive.interval).keep_alive_timeout(keep_alive.timeout);
    }
    let mut connection = pin!(http.serve_connection(TokioIo::new(AnyAuthority::new(stream)), service));
    let interruption = async {
        tokio::select! {
            () = buffered.is_stuck(STUCK_AFTER) => Interruption::Unread,
            () = read_ahead.is_stuck(STUCK_AFTER) => Interruption::PiledUp,
            () = api.stopping() => Interruption::Stopping,
        }
    };
    let interruption = tokio::select! {
        biased;
        interruption = gated(Box::pin(interruption)) => interruption,
        // Errors are the client's: it is gone, or does not speak HTTP.
        _ = &mut connection => return,
    };
    match interruption {
        Interruption::Unread => {
            return tracing::warn!(
                bytes = buffered.used(),
                "closing a connection of the etcd API: its client does not read"
            );
        }
        Interruption::PiledUp => {
            return tracing::warn!(
                bytes = read_ahead.used(),
                "closing a connection of the etcd API: its requests pile up"
            );
        }
        Interruption::Stopping => connection.as_mut().graceful_shutdown(),
    }
    // A client that does not read would keep its streams open for ever.
    let _ = timeout(LEAVE_WITHIN + 2 * api.node.election_timeout, connection).await;
}
