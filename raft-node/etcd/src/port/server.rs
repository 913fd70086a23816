//! The port: its threads, and its sockets, which listen while the node can serve.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use raft_net::ports::{CLIENT_TIMEOUT, OpenFiles, Origin, Places};
use raft_net::tcp::ServerIdentity;
use raft_node_kv::access::Right;
use tokio::runtime::{self, Runtime};
use tokio::sync::watch::error::RecvError;
use tokio::sync::watch::{self};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::availability::Unavailable;
use super::connection::Refusal;
use super::sockets::{self, CannotListen, Reserved};
use super::tls::{Tls, TlsRefusal};
use super::{availability, connection, farewell};
use crate::api::{Api, Client, Node, Token};
use crate::base::budget::Budget;
use crate::base::passwords::Passwords;
use crate::base::settings::{Address, PortSettings};
use crate::base::streams::Lasting;
use crate::base::url::{self, SocketUrl};
use crate::hub::Hub;
use crate::metrics::Metrics;
use crate::metrics::grpc::GrpcMetrics;
use crate::routes;

/// Most requests and streams in progress. About as many may wait for their clients.
const MAX_CALLS: usize = 1 << 16;
/// Most backups at a time.
const MAX_BACKUPS: usize = 4;
/// Most threads. More would only wait for the node's loop.
const MAX_THREADS: usize = 8;
/// Lists whose counts are remembered.
const COUNTS: usize = 1024;
/// How long the requests in progress get when the node stops.
const STOP_WITHIN: Duration = Duration::from_secs(1);
/// Pause after the port could not listen or accept, because there are too many open files, say.
const PAUSE: Duration = Duration::from_millis(100);
/// Time before a warning is repeated, and the most different ones in that time.
const WARN_AGAIN_AFTER: Duration = Duration::from_secs(10);
const MAX_WARNINGS: usize = 16;

const OPEN_TO_ALL: &str = "whoever reaches this port may read, write and administer";

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    #[error("the clients of etcd's API cannot be served (`etcd.listen`, or --listen-client-urls)")]
    Listen(#[from] CannotListen),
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
    config: PortSettings,
    sockets: Vec<Reserved>,
    tls: Option<watch::Receiver<ServerIdentity>>,
    metrics: Arc<Metrics>,
    runtime: runtime::Handle,
    threads: Threads,
}

/// A port that serves whenever its node can. Dropping it closes all connections.
pub struct Server {
    listening: JoinHandle<()>,
    calls: Arc<Budget>,
    failures: mpsc::Receiver<CannotListen>,
    _threads: Threads,
}

/// As many places as the settings and the limit of open files allow.
fn places(config: &PortSettings) -> Arc<Places> {
    let files = OpenFiles::of_process();
    let expected = config.expected_connections;
    if files.etcd_clients < expected {
        tracing::warn!(
            "the process may open {} files, so the etcd port takes {} connections instead of {expected}: raise `ulimit -n`, or \
             systemd's `LimitNOFILE`",
            files.limit,
            files.etcd_clients
        );
    }
    Places::new(config.max_connections.min(files.etcd_clients), CLIENT_TIMEOUT)
}

impl Port {
    /// `tls` has what the files in `config` hold, as that changes.
    pub fn bind(config: PortSettings, tls: Option<watch::Receiver<ServerIdentity>>) -> Result<Port, StartError> {
        let buffered = Budget::new(config.max_buffered_bytes);
        let metrics =
            Metrics::new(places(&config), Budget::new(MAX_CALLS), buffered, GrpcMetrics::new(routes::methods()));
        let metrics = Arc::new(metrics.with_certificate(tls.clone()));
        let sockets = sockets::reserve(&config.options.listeners)?;
        // TLS, HTTP/2 and protobuf must not hold up the node's loop, which needs a processor, too.
        let count = std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).clamp(1, MAX_THREADS));
        let threads =
            runtime::Builder::new_multi_thread().worker_threads(count).thread_name("etcd-api").enable_all().build();
        let threads = threads.map_err(StartError::Threads)?;
        Ok(Port { config, sockets, tls, metrics, runtime: threads.handle().clone(), threads: Threads(Some(threads)) })
    }

    pub fn metrics(&self) -> Arc<Metrics> {
        self.metrics.clone()
    }

    /// The URL that the other nodes and the clients are told.
    pub fn url(&self) -> String {
        let url = &self.config.advertise;
        let first = self.sockets.iter().find_map(|socket| socket.address().tcp());
        match (url.strip_suffix(":0"), first, SocketUrl::parse(url)) {
            (Some(host), Some(address), Ok(None)) => format!("{host}:{}", address.port()),
            _ => url.clone(),
        }
    }

    pub fn serve(self, node: Node) -> Server {
        let url = self.url();
        let Port { config, sockets, tls, metrics, runtime, threads } = self;
        let _inside = runtime.enter();
        let node = Arc::new(node);
        let hub = Hub::new(node.kv_service.clone(), metrics.clone());
        let calls = metrics.calls.clone();
        let is_public = |address: &Address| address.tcp().is_some_and(|address| !address.ip().is_loopback());
        for listen in config.options.listeners.iter().filter(|it| !it.has_tls && is_public(&it.address)) {
            let what = if node.kv_service.auth().is_enabled() {
                "passwords and tokens are sent in the clear"
            } else {
                OPEN_TO_ALL
            };
            let setting = node.setting_names.without_tls;
            tracing::warn!(address = %listen.address, "{setting}: {what}");
        }
        let (followed, raft) = (metrics.clone(), node.kv_service.raft().clone());
        runtime.spawn(async move { followed.server.follow(&raft).await });
        let (verdicts, verdict) = watch::channel(Some(Unavailable::Starting));
        runtime.spawn(availability::follow(node.clone(), verdicts));
        let (failed, failures) = mpsc::channel(1);
        let listener = Acceptor {
            passwords: Passwords::new(config.options.bcrypt_cost),
            backups: Arc::new(Semaphore::new(MAX_BACKUPS)),
            config,
            url,
            reserved: sockets,
            has_opened: AtomicBool::new(false),
            failed,
            tls: tls.map(Tls),
            node,
            hub: hub.clone(),
            metrics,
            awaited: Budget::new(MAX_CALLS),
            warnings: Arc::default(),
        };
        runtime.spawn(async move { hub.run().await });
        Server { listening: runtime.spawn(listener.run(verdict)), calls, failures, _threads: threads }
    }
}

impl Server {
    /// Returns if the port cannot open for the first time, although it goes on trying. Another program may have taken
    /// an address since it was reserved.
    pub async fn cannot_open(&mut self) -> StartError {
        match self.failures.recv().await {
            Some(failure) => failure.into(),
            None => std::future::pending().await,
        }
    }

    /// Sends the clients to other nodes, and waits a moment for the requests in progress.
    pub async fn stop(&self) {
        self.listening.abort();
        let end = Instant::now() + STOP_WITHIN;
        while (self.calls.used() > 0 || !self.listening.is_finished()) && Instant::now() < end {
            sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Opens and closes the port.
struct Acceptor {
    config: PortSettings,
    url: String,
    reserved: Vec<Reserved>,
    has_opened: AtomicBool,
    /// Gets the reason why the port cannot open for the first time.
    failed: mpsc::Sender<CannotListen>,
    tls: Option<Tls>,
    node: Arc<Node>,
    hub: Arc<Hub>,
    metrics: Arc<Metrics>,
    /// Counts the calls that wait for their clients.
    awaited: Arc<Budget>,
    passwords: Arc<Passwords>,
    backups: Arc<Semaphore>,
    warnings: Arc<Warnings>,
}

impl Acceptor {
    async fn run(self, mut verdict: watch::Receiver<Option<Unavailable>>) {
        loop {
            let current = *verdict.borrow_and_update();
            let changed = match current {
                None => self.open(&mut verdict).await,
                Some(Unavailable::Starting | Unavailable::Restored) => verdict.changed().await,
                Some(why) => {
                    tracing::warn!("the etcd port is closed, so that its clients turn to other nodes: {why}");
                    verdict.changed().await
                }
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Serves until the `verdict` changes, or this is dropped. Then the streams end, and each connection closes once
    /// its requests are answered.
    async fn open(&self, verdict: &mut watch::Receiver<Option<Unavailable>>) -> Result<(), RecvError> {
        let listeners: Vec<_> = self.reserved.iter().map(|reserved| self.listen(reserved)).collect();
        let listeners = tokio::select! {
            listeners = join_all(listeners) => listeners,
            changed = verdict.changed() => return changed,
        };
        self.has_opened.store(true, Ordering::Relaxed);
        let open = watch::Sender::new(());
        let api = Arc::new(Api {
            max_txn_ops: self.config.max_txn_ops,
            id_by_name: url::hash(&self.node.cluster),
            node: self.node.clone(),
            max_request_bytes: self.config.max_request_bytes,
            progress_interval: self.config.progress_interval,
            token_ttl: self.config.token_ttl,
            has_public_member_list: self.config.public_member_list,
            options: self.config.options.clone(),
            backups: self.backups.clone(),
            passwords: self.passwords.clone(),
            hub: self.hub.clone(),
            metrics: self.metrics.clone(),
            gateway_calls: (self.config.options.max_streams)
                .map(|most| Arc::new(Semaphore::new(MAX_CALLS.min(most as usize)))),
            adding_learner: tokio::sync::Mutex::default(),
            counts: quick_cache::sync::Cache::new(COUNTS),
            has_leader_watches: false.into(),
            open: open.subscribe(),
        });
        self.metrics.is_open.set(1);
        tracing::info!(url = self.url, "etcd's API is served");
        let takes_any_client =
            self.config.options.tls.as_ref().is_some_and(|tls| tls.is_client_cert_optional || tls.ca.is_none());
        let accepting: Vec<_> = listeners.iter().map(|listener| self.accept(listener, &api)).collect();
        tokio::select! {
            changed = verdict.changed() => changed?,
            _ = join_all(accepting) => {}
            () = self.warn_while_open_to_all(), if takes_any_client => {}
        }
        drop(open);
        self.metrics.is_open.set(0);
        if api.has_leader_watches.load(Ordering::Relaxed) {
            let closing: Vec<_> = listeners
                .into_iter()
                .map(|listener| farewell::close(listener, self.tls.clone(), &self.metrics.places))
                .collect();
            join_all(closing).await;
        }
        Ok(())
    }

    /// Warns whenever authentication is off. Never returns.
    async fn warn_while_open_to_all(&self) {
        // The sender lives as long as `self`.
        let mut auth = self.node.kv_service.store().auth_changes();
        loop {
            drop(auth.wait_for(|auth| !auth.is_enabled()).await);
            let setting = self.node.setting_names.without_client_certificates;
            tracing::warn!(url = self.url, "{setting}, and authentication is off: {OPEN_TO_ALL}");
            drop(auth.wait_for(|auth| auth.is_enabled()).await);
        }
    }

    async fn listen(&self, reserved: &Reserved) -> sockets::Listener {
        loop {
            let failure = match reserved.listen() {
                Ok(listener) => return listener,
                Err(failure) => failure,
            };
            self.pause_after(&failure.to_string(), &failure.source).await;
            if !self.has_opened.load(Ordering::Relaxed) {
                // The first reason is enough.
                let _ = self.failed.try_send(failure);
            }
        }
    }

    async fn accept(&self, listener: &sockets::Listener, api: &Arc<Api>) {
        loop {
            let accepted = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    self.pause_after("cannot take a connection to the etcd API", &error).await;
                    continue;
                }
            };
            let from = accepted.from;
            let Some(place) = self.metrics.places.admit(Origin::host(from.ip())).await else {
                report(&self.metrics, &self.warnings, from, &Refusal::TooMany);
                continue;
            };
            let tls = self.tls.clone();
            let (metrics, warnings) = (self.metrics.clone(), self.warnings.clone());
            // One client cannot take all.
            let buffered = metrics.buffered.part(self.config.max_buffered_bytes / 2);
            let client = Client {
                api: api.clone(),
                right: Right::Administer,
                caller: None,
                token: Token::None,
                from,
                has_grpc: false,
                buffered,
                activity: place.activity().clone(),
                lasting: Lasting::new(metrics.lasting.clone()),
                awaited: self.awaited.part(MAX_CALLS),
            };
            tokio::spawn(async move {
                let served = place.run(Box::pin(connection::admit(client, accepted, tls))).await;
                if let Err(refusal) = served.unwrap_or_else(|eviction| Err(eviction.into())) {
                    report(&metrics, &warnings, from, &refusal);
                }
            });
        }
    }

    async fn pause_after(&self, failure: &str, error: &io::Error) {
        if self.warnings.is_due(failure) {
            tracing::warn!(url = self.url, %error, "{failure}");
        }
        sleep(PAUSE).await;
    }
}

/// Counts and logs a connection that is not served, or not any more.
fn report(metrics: &Metrics, warnings: &Warnings, from: SocketAddr, refusal: &Refusal) {
    let (counter, fate) = match refusal {
        Refusal::Evicted(_) => (&metrics.evicted_connections, "closed"),
        _ => (&metrics.refused_connections, "refused"),
    };
    counter.inc();
    let why = raft_net::harmless(&refusal.to_string());
    // Load balancers probe the port by connecting.
    if *refusal != Refusal::Tls(TlsRefusal::Gone) && warnings.is_due(&why) {
        tracing::warn!(why = format!("{from}: {why}"), "a connection to the etcd API is {fate}");
    }
}

/// The recent warnings. Clients may be many and connect again at once, and one's mistake must not hide another's.
#[derive(Default)]
struct Warnings(Mutex<HashMap<String, Instant>>);

impl Warnings {
    fn is_due(&self, text: &str) -> bool {
        let mut recent = self.0.lock();
        recent.retain(|_, at| at.elapsed() < WARN_AGAIN_AFTER);
        let is_due = recent.len() < MAX_WARNINGS && !recent.contains_key(text);
        if is_due {
            recent.insert(text.to_owned(), Instant::now());
        }
        is_due
    }
}
