//! Monitoring over HTTP: `/metrics` has the node's state and counters for Prometheus, `/health`, `/readyz` and `/livez`
//! say how it is, and `/` is the status page.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;
use std::{fmt, io};

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioIo, TokioTimer};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use raft_core::Status;
use raft_net::ports::{Activity, CLIENT_TIMEOUT, OpenFiles, Origin, Places};
use raft_node_api::facts::names::{APP_REQUIRED_VERSION, APP_VERSION, DIGEST_INDEX, STORE_BYTES, STORE_KEYS};
use raft_node_api::protocol::NodeStatus;
use raft_node_runtime::{Durations, Raft};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;

use super::application::Application;
use super::exposition::Exposition;
use super::findings::Findings;
use super::health::{ANSWER_WITHIN, Cause, Health, Unhealthy, in_time};
use super::page::{self, Page};
use super::probes::{self, Probe};
use super::shards::Overview;
use super::status::{self, agreed_time_offset, links};
use super::voters::tolerated_failures;

const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json";
const PLAIN: &str = "text/plain; charset=utf-8";
/// How long a client may take to send the header of its next request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a connection could not be accepted (because there are too many open files, say).
const PAUSE: Duration = Duration::from_millis(100);
/// Most bytes that a connection buffers in each direction. A header must fit.
const BUFFER: usize = 64 << 10;
const STARTING: &str = "it is starting: it opens and verifies its store and its log";

/// The places of all ports for metrics, which share the open files of the process.
///
/// No connection there counts as idle: between two requests, the node is waiting for the client.
static PLACES: LazyLock<Arc<Places>> = LazyLock::new(|| Places::new(OpenFiles::of_process().metrics, CLIENT_TIMEOUT));

/// Counters of the node: the name in its status, the name in Prometheus (which adds `_total`), and what is counted.
const COUNTERS: [(&str, &str, &str); 18] = [
    ("log.writes", "log_writes", "Writes that were given to the log"),
    ("log.syncs", "log_syncs", "Syncs of the log, each with one write or more"),
    ("log.entries", "log_entries", "Entries written to the log"),
    ("log.bytes_written", "log_written_bytes", "Bytes written to the log"),
    ("log.compactions", "log_compactions", "How often the log was compacted"),
    ("snapshot.made", "snapshots_made", "Snapshots written to a file"),
    ("snapshot.sent", "snapshots_sent", "Snapshots that have arrived at a follower"),
    ("snapshot.failed", "snapshots_failed", "Snapshots that did not arrive at a follower"),
    ("snapshot.received", "snapshots_received", "Snapshots received"),
    ("snapshot.restored", "snapshots_restored", "Snapshots that the state machine has restored"),
    ("net.frames_sent", "network_sent_frames", "Frames sent to other nodes"),
    ("net.frames_received", "network_received_frames", "Frames received from other nodes"),
    ("net.frames_dropped", "network_dropped_frames", "Frames for other nodes that were not sent"),
    ("net.rejected", "network_rejected_connections", "Connections that were refused or cut off"),
    ("net.udp_bytes_sent", "network_sent_bytes", "Bytes sent in UDP datagrams, to nodes and clients"),
    ("net.udp_bytes_received", "network_received_bytes", "Bytes received in UDP datagrams, from nodes and clients"),
    ("net.udp_datagrams_sent", "network_sent_datagrams", "UDP datagrams sent"),
    ("net.udp_datagrams_received", "network_received_datagrams", "UDP datagrams received"),
];

/// The same for gauges.
const GAUGES: [(&str, &str, &str); 14] = [
    (STORE_KEYS, "store_keys", "Keys in the key-value store at their last count"),
    (STORE_BYTES, "store_size_bytes", "Size of the key-value store's files and buffers, without the log"),
    ("ready", "ready", "0 while the node knows that it cannot serve, otherwise 1. Unlike /health, it tries no read"),
    ("disk.size_bytes", "disk_size_bytes", "Size of the file system with the data directory"),
    ("disk.free_bytes", "disk_free_bytes", "Free space of the file system with the data directory"),
    ("disk.reserved_bytes", "disk_reserved_bytes", "The reserve: free space below which the disk counts as full"),
    ("disk.slow", "disk_slow", "1 while the disk is many times slower than those of the other voters, otherwise 0"),
    ("space.left_bytes", "space_left_bytes", "Space left until the disk's reserve or the quota is reached"),
    ("net.peers_connected", "connected_peers", "Other nodes that are connected"),
    ("net.clients_connected", "connected_clients", "Connections of clients at the native port"),
    ("certificate.expires", "certificate_expiry_timestamp_seconds", "When the node's certificate expires"),
    ("authority.expires", "authority_expiry_timestamp_seconds", "When the first CA of the node's certificates expires"),
    (APP_VERSION, "app_version", "Version of the application of a Replica or of Shards"),
    (APP_REQUIRED_VERSION, "app_required_version", "Version of the application that the state requires"),
];

/// Counters of the checks and repairs. Unlike those above, one that the node does not have is exported as 0.
const CHECK_COUNTERS: [(&str, &str, &str); 3] = [
    ("scrub.passes", "scrub_passes", "How often the scrub has read all data"),
    ("scrub.bytes", "scrub_read_bytes", "Bytes that the scrub has read"),
    ("repair.count", "repairs", "Repairs of this node"),
];

/// The same for gauges.
const CHECK_GAUGES: [(&str, &str, &str); 8] = [
    ("scrub.finished", "scrub_finished_timestamp_seconds", "When the last pass of the scrub ended; 0 if none has"),
    (DIGEST_INDEX, "digest_index", "Highest index at which the log's digest matched that of another node"),
    (
        "digest.differing_peers",
        "digest_differing_peers",
        "Other nodes that have diverged: they applied different entries",
    ),
    ("digest.uncompared_peers", "digest_uncompared_peers", "Connected nodes whose digest cannot be compared"),
    ("repair.running", "repair_running", "Whether the node is being rebuilt: 1 or 0"),
    ("repair.started", "repair_started_timestamp_seconds", "When the last repair began; 0 if none has"),
    ("repair.finished", "repair_finished_timestamp_seconds", "When the last repair ended; 0 if none has"),
    ("repair.set_aside_bytes", "repair_set_aside_bytes", "Size of the files that repairs have set aside"),
];

/// Histograms of what clients wait for: name, description, durations.
type Waits = [(&'static str, &'static str, Arc<Durations>); 2];

fn waits(raft: &Raft) -> Waits {
    let metrics = raft.metrics();
    [
        ("log_sync_seconds", "How long a sync of the log takes", metrics.syncs.clone()),
        (
            "commit_seconds",
            "At the leader: how long a sample of the writes takes to be committed, applied and answered",
            metrics.commits.clone(),
        ),
    ]
}

/// Makes JSON of the result of `/health`.
pub type HealthDocument = fn(&Result<(), Unhealthy>) -> String;

/// The node that is reported on.
struct Exported {
    findings: Arc<Findings>,
    page: Page,
    health_document: Option<HealthDocument>,
}

fn running(findings: &Findings) -> Result<Raft, String> {
    findings.raft.get().cloned().ok_or_else(|| STARTING.to_owned())
}

/// The text of `/metrics`, or why there is none.
pub async fn metrics(findings: &Findings, format: Exposition) -> Result<String, String> {
    let raft = running(findings)?;
    let status = status_in_time(&raft).await?;
    let NodeStatus { mut metrics, not_ready, .. } = describe(findings, &raft, &status);
    metrics.insert("ready".to_owned(), u64::from(not_ready.is_empty()));
    Ok(format.convert(render(status, metrics, waits(&raft), findings.application(), findings.overview())))
}

/// What `raft-node status` would be told. It takes no connection, so it works with an expired certificate, too.
fn describe(findings: &Findings, raft: &Raft, status: &Status) -> NodeStatus {
    status::status(raft.metrics(), findings).complete(&findings.node.cluster, raft, status)
}

impl Exported {
    fn running(&self) -> Result<Raft, String> {
        running(&self.findings)
    }

    async fn status(&self) -> Result<NodeStatus, String> {
        let raft = self.running()?;
        Ok(describe(&self.findings, &raft, &status_in_time(&raft).await?))
    }

    fn health(&self) -> Result<Health, String> {
        Ok(Health::new(self.running()?, self.findings.clone()))
    }

    /// Fails with the reason why a client could not use the node now.
    async fn ready(&self, query: Option<&str>) -> Result<(), Unhealthy> {
        probes::health(&self.health().map_err(|why| Unhealthy { cause: Cause::Other, why })?, query).await
    }

    async fn probe(&self, probe: Probe) -> (StatusCode, String) {
        match self.health() {
            Ok(health) => probe.answer(&health).await,
            Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        }
    }
}

async fn status_in_time(raft: &Raft) -> Result<Status, String> {
    in_time(raft.status(), ANSWER_WITHIN, "it does not answer").await
}

/// Answers requests until it is dropped. Until the monitor runs, they are told that the node is starting.
pub async fn serve(listener: TcpListener, findings: Arc<Findings>) {
    let next = || async { listener.accept().await.map(|(stream, from)| (from, stream)) };
    Exporter::new(findings, None).accept(next, Exporter::answer).await;
}

/// The parts of [`serve`], for a port with TLS or with another form of `/health`.
#[derive(Clone)]
pub struct Exporter(Arc<Exported>);

impl Exporter {
    pub fn new(findings: Arc<Findings>, health_document: Option<HealthDocument>) -> Self {
        let node = Arc::new(Exported { page: Page::new(&findings.node), findings, health_document });
        tokio::spawn(record(Arc::downgrade(&node)));
        Exporter(node)
    }

    /// Has `serve` deal with each connection that comes `next`, in a task of its own.
    pub async fn accept<S, N, F>(self, next: impl Fn() -> N, serve: impl Fn(Self, S, Arc<Activity>) -> F)
    where
        N: Future<Output = io::Result<(SocketAddr, S)>>,
        F: Future<Output = ()> + Send + 'static,
    {
        loop {
            let (from, stream) = match next().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot take a connection for metrics");
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
            // A probe waits rather than fails: each request here is answered within seconds.
            let place = loop {
                match PLACES.admit(Origin::host(from.ip())).await {
                    Some(place) => break place,
                    None => tokio::time::sleep(PAUSE).await,
                }
            };
            let served = serve(self.clone(), stream, place.activity().clone());
            tokio::spawn(async move {
                if let Err(why) = place.run(served).await {
                    tracing::debug!(address = %from, %why, "a connection for metrics is closed");
                }
            });
        }
    }

    /// The response to one request.
    pub async fn respond(
        self,
        request: Request<Incoming>,
        activity: Arc<Activity>,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        let _serving = activity.serving();
        let is_http1 = request.version() != Version::HTTP_2;
        let mut response = respond(request, &self.0).await;
        // Otherwise clients that ask without a pause could keep all places.
        if is_http1 && PLACES.taken() > PLACES.limit() / 2 {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }

    /// Answers the requests of HTTP/1 on one connection.
    pub async fn answer(self, stream: impl AsyncRead + AsyncWrite + Unpin, activity: Arc<Activity>) {
        let answer = service_fn(|request| self.clone().respond(request, activity.clone()));
        let mut http = http1::Builder::new();
        let http = http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(BUFFER);
        // Errors are the client's: it is gone, too slow, or does not speak HTTP.
        let _ = http.serve_connection(TokioIo::new(stream), answer).await;
    }
}

/// Feeds the charts of the page, as long as requests are answered.
async fn record(node: Weak<Exported>) {
    while let Some(node) = node.upgrade() {
        if let Ok(raft) = node.running() {
            node.page.record(raft.metrics());
        }
        drop(node);
        tokio::time::sleep(page::RECORD_EVERY).await;
    }
}

async fn respond(request: Request<Incoming>, node: &Exported) -> Response<Full<Bytes>> {
    let answer = |kind, found| match found {
        Ok(text) => (StatusCode::OK, kind, text),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, PLAIN, format!("{why}\n")),
    };
    let troubles = || node.findings.overview().map_or_default(|overview| overview.lines());
    let (code, kind, text) = match request.uri().path() {
        "/" => {
            let own = node.status().await.and_then(|status| Ok((node.running()?, status)));
            (StatusCode::OK, HTML, node.page.render(own, node.findings.overview(), request.uri().query()).await)
        }
        "/metrics" => {
            let format = Exposition::accepted(request.headers());
            answer(format.content_type(), metrics(&node.findings, format).await)
        }
        "/health" => match (node.ready(request.uri().query()).await, node.health_document) {
            (found @ Ok(()), Some(document)) => (StatusCode::OK, JSON, document(&found)),
            (found @ Err(_), Some(document)) => (StatusCode::SERVICE_UNAVAILABLE, JSON, document(&found)),
            // A shard in trouble does not fail this probe, or a load balancer would take the other shards away, too.
            (Ok(()), None) => (StatusCode::OK, PLAIN, format!("ready\n{}", troubles())),
            (Err(unhealthy), None) => answer(PLAIN, Err(unhealthy.why)),
        },
        "/health/shards" if node.findings.shards.get().is_some() => match troubles() {
            troubles if troubles.is_empty() => (StatusCode::OK, PLAIN, "sound\n".to_owned()),
            troubles => (StatusCode::SERVICE_UNAVAILABLE, PLAIN, troubles),
        },
        _ => match Probe::of(request.uri()) {
            Some(probe) => {
                let (code, text) = node.probe(probe).await;
                (code, PLAIN, text)
            }
            None => (StatusCode::NOT_FOUND, PLAIN, "there are /, /metrics, /health, /readyz and /livez\n".to_owned()),
        },
    };
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    for (name, value) in page::HEADERS.into_iter().filter(|_| kind == HTML) {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn render(
    status: Status,
    counters: BTreeMap<String, u64>,
    waits: Waits,
    application: &dyn Application,
    shards: Option<Overview>,
) -> String {
    let mut registry = Registry::default();
    application.register_unprefixed(&mut registry, &status, &counters);
    let own = registry.sub_registry_with_prefix("raft");
    application.register(own);
    own.register_collector(Box::new(Figures { status, counters, waits }));
    if let Some(overview) = shards {
        own.register_collector(Box::new(overview));
    }
    let mut text = String::new();
    // Writing to a string does not fail.
    let _ = text::encode(&mut text, &registry);
    text
}

/// Durations as a histogram of seconds.
#[derive(Debug)]
pub struct DurationHistogram(pub Arc<Durations>);

impl EncodeMetric for DurationHistogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let in_seconds = |(end, count): (Duration, u64)| {
            (if end == Duration::MAX { f64::INFINITY } else { end.as_secs_f64() }, count)
        };
        let buckets: Vec<_> = self.0.buckets().map(in_seconds).collect();
        let (sum, count) = (self.0.sum().as_secs_f64(), buckets.iter().map(|(_, count)| count).sum());
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// The node's state and counters at one moment.
#[derive(Debug)]
struct Figures {
    status: Status,
    counters: BTreeMap<String, u64>,
    waits: Waits,
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

impl Collector for Figures {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Figures { status, counters, waits } = self;
        let gauges = [
            ("term", "Current term", status.current_term.0),
            ("is_leader", "1 at the node that leads, 0 at the others", u64::from(status.leader == Some(status.id))),
            ("has_leader", "Whether the node knows a leader: 1 or 0", u64::from(status.leader.is_some())),
            ("voters", "Members that vote, as the node knows them", status.membership.voters().len() as u64),
            ("log_start_index", "The log was compacted up to this index", status.log_start.index.0),
            ("last_index", "Last entry of the log", status.last_log.index.0),
            ("durable_index", "Last entry of the log that is on the disk", status.durable_index.0),
            ("commit_index", "Last entry that is committed", status.commit_index.0),
            ("applied_index", "Last entry that the state machine has applied", status.applied_index.0),
        ];
        let counted = |(key, name, help): (&str, _, _)| Some((name, help, *counters.get(key)?));
        let or_zero = |(key, name, help): (&str, _, _)| (name, help, counters.get(key).copied().unwrap_or(0));
        let gauges = gauges.into_iter().chain(GAUGES.into_iter().filter_map(counted));
        for (name, help, value) in gauges.chain(CHECK_GAUGES.map(or_zero)) {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(signed(value)).encode(metric)?;
        }
        for (name, help, value) in COUNTERS.into_iter().filter_map(counted).chain(CHECK_COUNTERS.map(or_zero)) {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            ConstCounter::new(value).encode(metric)?;
        }
        if let Some(seconds) = agreed_time_offset(counters) {
            let help = "The agreed time of a Replica minus this node's clock";
            let metric = encoder.encode_descriptor("agreed_time_offset_seconds", help, None, MetricType::Gauge)?;
            ConstGauge::new(seconds).encode(metric)?;
        }
        for (name, help, durations) in waits {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
            DurationHistogram(durations.clone()).encode(metric)?;
        }
        if links(counters).next().is_some() {
            let help = "1 while the link to another node travels over TCP, otherwise 0";
            let mut metric = encoder.encode_descriptor("peer_over_tcp", help, None, MetricType::Gauge)?;
            for (peer, is_over_tcp) in links(counters) {
                let label = [("node", peer.to_string())];
                ConstGauge::new(i64::from(is_over_tcp)).encode(metric.encode_family(&label)?)?;
            }
        }
        if let Some(failures) = tolerated_failures(status) {
            let help = "At the leader: how many more voters may fail before writes stop";
            let metric = encoder.encode_descriptor("tolerated_failures", help, None, MetricType::Gauge)?;
            ConstGauge::new(signed(failures as u64)).encode(metric)?;
        }
        if !status.followers.is_empty() {
            let help =
                "At the leader: the entries by which a follower is behind. Until it has acknowledged one, all count";
            let mut metric = encoder.encode_descriptor("follower_missing_entries", help, None, MetricType::Gauge)?;
            for follower in &status.followers {
                let label = [("node", follower.id.to_string())];
                ConstGauge::new(signed(follower.missing_entries)).encode(metric.encode_family(&label)?)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Config, Instant, Membership, NodeId, Recovered};

    use super::*;

    struct Nothing;

    impl Application for Nothing {}

    #[test]
    fn figures_have_names_that_prometheus_understands() {
        let founders = Membership::of_voters([NodeId(1), NodeId(2)]);
        let core = raft_core::Raft::new(Config::new(NodeId(1), 0), Recovered::fresh(founders), Instant(0)).unwrap();
        let counters = [("log.syncs", 7), ("net.peers_connected", 1), ("scrub.bytes", 9), ("unknown", 1)];
        let times = [("app.clock_ns", 4_000_000_000), ("app.time_ns", 1_500_000_000)];
        let counters = counters.into_iter().chain(times).map(|(key, value)| (key.to_owned(), value));
        let waits = [("log_sync_seconds", "", Arc::default()), ("commit_seconds", "", Arc::default())];
        let text = render(core.status(), counters.collect(), waits, &Nothing, None);
        for line in [
            "raft_voters 2",
            "raft_agreed_time_offset_seconds -2.5",
            "raft_has_leader 0",
            "raft_scrub_read_bytes_total 9",
            "raft_repair_running 0",
            "raft_log_syncs_total 7",
            "raft_connected_peers 1",
            "raft_log_sync_seconds_count 0",
            "raft_commit_seconds_bucket{le=\"0.0005\"} 0",
            "raft_commit_seconds_bucket{le=\"+Inf\"} 0",
            "# EOF",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in {text}");
        }
        assert!(text.contains("# TYPE raft_log_syncs counter") && !text.contains("unknown"), "{text}");
    }
}
