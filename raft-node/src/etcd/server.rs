//! The port: its threads, its connections, and who is at their other ends.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use raft_core::GroupId;
use raft_node_api::protocol::Request;
use ring::digest::{SHA256, digest};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::{self, Runtime};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::api::{Api, Client, Node, Right};
use super::authority::AnyAuthority;
use super::budget::Budget;
use super::hub::Hub;
use super::metrics::Metrics;
use super::{routes, tls};
use crate::config::EtcdConfig;

/// Most requests and streams in progress: of the node, and of one connection.
const MAX_CALLS: usize = 1 << 16;
const MAX_STREAMS: u32 = 1 << 14;
/// Most threads. More would only wait for the node's loop.
const MAX_THREADS: usize = 8;
/// Lists whose counts are remembered.
const COUNTS: usize = 1024;
/// How long a client may take for its handshake.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// A connection that is silent for so long is probed.
const KEEP_ALIVE: Duration = Duration::from_mins(1);
/// A client that takes none of its large replies for so long is cut off, if others need the memory.
const STUCK_AFTER: Duration = Duration::from_secs(15);
/// How long the requests in progress get when the node stops.
const STOP_WITHIN: Duration = Duration::from_secs(1);
/// Pause after a connection could not be accepted, because there are too many open files, say.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    #[error("cannot listen at `etcd.listen`, {0}")]
    Listen(SocketAddr, #[source] io::Error),
    #[error("the certificates of `[etcd]` cannot be used")]
    Tls(#[from] raft_net::TlsError),
    #[error("cannot start the threads of the etcd API")]
    Threads(#[source] io::Error),
}

/// Threads that are not waited for, so that they can be dropped within another runtime.
struct Threads(Option<Runtime>);

impl Drop for Threads {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// A port that is bound. It refuses connections until it [serves](Self::serve), so clients turn to another node.
pub struct Port {
    config: EtcdConfig,
    socket: TcpSocket,
    tls: Option<watch::Receiver<TlsAcceptor>>,
    metrics: Arc<Metrics>,
    runtime: runtime::Handle,
    threads: Threads,
}

/// A port that serves. Dropping it closes all connections.
pub struct Server {
    is_stopping: watch::Sender<bool>,
    calls: Arc<Budget>,
    _threads: Threads,
}

impl Port {
    pub fn bind(config: &EtcdConfig) -> Result<Port, StartError> {
        let metrics = Arc::new(Metrics::new(Budget::new(config.max_buffered_bytes)));
        let tls = config.tls.clone().map(|files| tls::keep(files, metrics.clone())).transpose()?;
        let address = config.listen;
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        let socket =
            socket.and_then(|socket| socket.set_reuseaddr(true).and_then(|()| socket.bind(address)).map(|()| socket));
        let socket = socket.map_err(|error| StartError::Listen(address, error))?;
        // TLS, HTTP/2 and protobuf must not hold up the node's loop, which needs a processor, too.
        let count = std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).clamp(1, MAX_THREADS));
        let threads =
            runtime::Builder::new_multi_thread().worker_threads(count).thread_name("etcd-api").enable_all().build();
        let threads = threads.map_err(StartError::Threads)?;
        let tls = tls.map(|(current, task)| {
            threads.spawn(task);
            current
        });
        Ok(Port {
            config: config.clone(),
            socket,
            tls,
            metrics,
            runtime: threads.handle().clone(),
            threads: Threads(Some(threads)),
        })
    }

    pub fn metrics(&self) -> Arc<Metrics> {
        self.metrics.clone()
    }

    /// The URL that the other nodes and the clients are told.
    pub fn url(&self) -> String {
        let port = self.socket.local_addr().map_or(0, |address| address.port());
        let url = &self.config.advertise;
        url.strip_suffix(":0").map_or_else(|| url.clone(), |host| format!("{host}:{port}"))
    }

    pub fn serve(self, node: Node) -> Result<Server, StartError> {
        let url = self.url();
        let Port { config, socket, tls, metrics, runtime, threads } = self;
        let _inside = runtime.enter();
        let listener = socket.listen(4096).map_err(|error| StartError::Listen(config.listen, error))?;
        let (hub, calls) = (Hub::new(node.history.clone(), metrics.clone()), Budget::new(MAX_CALLS));
        let name = digest(&SHA256, node.cluster.as_bytes());
        let is_stopping = watch::Sender::new(false);
        let api = Api {
            cluster_id: name.as_ref().first_chunk().map_or(1, |first| u64::from_be_bytes(*first)),
            node,
            max_request_bytes: config.max_request_bytes,
            hub: hub.clone(),
            metrics,
            calls: calls.clone(),
            counts: quick_cache::sync::Cache::new(COUNTS),
            is_stopping: is_stopping.subscribe(),
        };
        if tls.is_none() && !config.listen.ip().is_loopback() {
            tracing::warn!(address = %config.listen, "`etcd.insecure`: whoever reaches this port may read, write and administer");
        }
        runtime.spawn(async move { hub.run().await });
        runtime.spawn(accept(listener, Arc::new(api), tls, config));
        tracing::info!(url, "etcd's API is served");
        Ok(Server { is_stopping, calls, _threads: threads })
    }
}

impl Server {
    /// Sends the clients to other nodes, and waits a moment for the requests in progress.
    pub async fn stop(&self) {
        self.is_stopping.send_replace(true);
        let end = Instant::now() + STOP_WITHIN;
        while self.calls.used() > 0 && Instant::now() < end {
            sleep(Duration::from_millis(5)).await;
        }
    }
}

async fn accept(listener: TcpListener, api: Arc<Api>, tls: Option<watch::Receiver<TlsAcceptor>>, config: EtcdConfig) {
    let mut warned = None::<Instant>;
    let (failures, mut failed) = tokio::sync::mpsc::channel::<String>(1);
    loop {
        let stream = tokio::select! {
            accepted = listener.accept() => accepted,
            () = api.stopping() => return,
            Some(why) = failed.recv() => {
                // Clients may be many, and connect again at once.
                if warned.is_none_or(|at| at.elapsed() >= HANDSHAKE_WITHIN) {
                    warned = Some(Instant::now());
                    tracing::warn!(why = raft_net::harmless(&why), "a connection to the etcd API is refused");
                }
                continue;
            }
        };
        let Ok((stream, from)) = stream.inspect_err(|error| drop(failures.try_send(error.to_string()))) else {
            sleep(PAUSE).await;
            continue;
        };
        let (api, failures, tls) = (api.clone(), failures.clone(), tls.as_ref().map(|tls| tls.borrow().clone()));
        let is_beyond = api.metrics.connections.inc() as usize >= config.max_connections;
        // One client cannot take all.
        let buffered = api.metrics.buffered.part(config.max_buffered_bytes / 2);
        tokio::spawn(async move {
            let client = Client { api: api.clone(), right: Right::Administer, buffered };
            let served =
                if is_beyond { Err("see `etcd.max_connections`".to_owned()) } else { admit(client, stream, tls).await };
            if let Err(why) = served {
                api.metrics.refused_connections.inc();
                let _ = failures.try_send(format!("{from}: {why}"));
            }
            api.metrics.connections.dec();
        });
    }
}

/// Finds out who the client is, and serves it.
async fn admit(mut client: Client, stream: TcpStream, tls: Option<TlsAcceptor>) -> Result<(), String> {
    // A connection that is gone already fails below.
    let _ = stream.set_nodelay(true);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE));
    let Some(tls) = tls else {
        serve(client, stream).await;
        return Ok(());
    };
    let stream = timeout(HANDSHAKE_WITHIN, tls.accept(stream)).await.map_err(|_| "no TLS handshake in time")?;
    let stream = stream.map_err(|error| format!("TLS: {error}"))?;
    let Node { cluster, access, .. } = &client.api.node;
    let name =
        stream.get_ref().1.peer_certificates().and_then(|chain| raft_net::tcp::client_name(chain.first()?, cluster));
    let name = name.ok_or("its certificate names no client of this cluster")?;
    let group = GroupId::FIRST;
    let needs = [
        (Right::Administer, Request::Snapshot { group }),
        (Right::Write, Request::Write { group, command: Bytes::new() }),
    ];
    client.right =
        needs.iter().find(|(_, request)| access.admit(&name, request).is_ok()).map_or(Right::Read, |(right, _)| *right);
    serve(client, stream).await;
    Ok(())
}

async fn serve(client: Client, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    let client = Arc::new(client);
    let (api, buffered) = (client.api.clone(), client.buffered.clone());
    let service = service_fn(move |request| {
        let response = routes::respond(client.clone(), request);
        async move { Ok::<_, Infallible>(response.await) }
    });
    let mut http = auto::Builder::new(TokioExecutor::new());
    // Clients cancel many calls at once, when they time out together.
    http.http2().max_concurrent_streams(MAX_STREAMS).max_pending_accept_reset_streams(MAX_STREAMS as usize);
    http.http2().timer(TokioTimer::new()).auto_date_header(false);
    let mut connection = pin!(http.serve_connection(TokioIo::new(AnyAuthority::new(stream)), service));
    // Errors are the client's: it is gone, or does not speak HTTP.
    tokio::select! {
        _ = &mut connection => return,
        () = buffered.is_stuck(STUCK_AFTER) => {
            return tracing::warn!(bytes = buffered.used(), "closing a connection of the etcd API: its client does not read");
        }
        () = api.stopping() => connection.as_mut().graceful_shutdown(),
    }
    let _ = connection.await;
}
