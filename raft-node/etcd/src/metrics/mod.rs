//! What the API counts, for Prometheus.

pub(crate) mod grpc;
mod server;

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use raft_core::Status;
use raft_net::ports::Places;
use raft_net::tcp::ServerIdentity;
use raft_node_kv::service::KvService;
use tokio::sync::watch;
use tonic::Code;

use self::grpc::{CODES, GrpcMetrics};
use self::server::ServerMetrics;
use crate::base::budget::Budget;
use crate::base::streams::lasting_budget;

type Labels<const N: usize> = [(&'static str, &'static str); N];

#[derive(Debug)]
pub struct Metrics {
    requests: Family<Labels<2>, Counter>,
    seconds: Family<Labels<1>, Histogram, fn() -> Histogram>,
    pub(crate) places: Arc<Places>,
    /// Counts the connections that have a watcher, or wait for a lock.
    pub(crate) lasting: Arc<Budget>,
    /// Counts the requests and streams in progress.
    pub(crate) calls: Arc<Budget>,
    pub(crate) evicted_connections: Counter,
    pub(crate) refused_connections: Counter,
    pub(crate) watchers: Gauge,
    pub(crate) events: Counter,
    pub(crate) overflows: Counter,
    pub(crate) is_open: Gauge,
    certificate: Option<watch::Receiver<ServerIdentity>>,
    pub(crate) buffered: Arc<Budget>,
    pub(crate) grpc: GrpcMetrics,
    pub(crate) server: ServerMetrics,
}

impl Metrics {
    pub(crate) fn new(places: Arc<Places>, calls: Arc<Budget>, buffered: Arc<Budget>, grpc: GrpcMetrics) -> Self {
        Metrics {
            requests: Family::default(),
            seconds: Family::new_with_constructor(|| Histogram::new(exponential_buckets(0.000_25, 2.0, 16))),
            lasting: lasting_budget(places.limit()),
            places,
            calls,
            evicted_connections: Counter::default(),
            refused_connections: Counter::default(),
            watchers: Gauge::default(),
            events: Counter::default(),
            overflows: Counter::default(),
            is_open: Gauge::default(),
            certificate: None,
            buffered,
            grpc,
            server: ServerMetrics::new(),
        }
    }

    pub(crate) fn with_certificate(self, certificate: Option<watch::Receiver<ServerIdentity>>) -> Self {
        Metrics { certificate, ..self }
    }

    /// Counts a request that was answered, or a stream that has begun.
    pub(crate) fn count(&self, method: &'static str, code: Code, took: Duration) {
        self.requests.get_or_create(&[("method", method), ("code", CODES[code as usize])]).inc();
        self.seconds.get_or_create(&[("method", method)]).observe(took.as_secs_f64());
    }

    /// Whether the port takes connections.
    pub fn is_open(&self) -> bool {
        self.is_open.get() == 1
    }

    /// Why a new client would be refused although the port is open, if that is so.
    pub fn obstacle(&self) -> Option<String> {
        if self.places.refuses_all() {
            return Some(format!("all {} connections have a call in progress", self.places.limit()));
        }
        let lasting = self.lasting.limit();
        if self.lasting.used() >= lasting {
            return Some(format!("{lasting} connections have a watch or wait for a lock, which is the limit"));
        }
        let limit = self.calls.limit();
        (self.calls.used() >= limit).then(|| format!("{limit} calls are in progress, which is the limit"))
    }

    /// Adds the metrics that have etcd's names.
    pub fn register_as_etcd(&self, registry: &mut Registry, kv_service: &KvService, status: &Status) {
        self.server.register(registry, kv_service, status);
        self.grpc.register(registry);
        for (name, help, method) in [
            ("etcd_mvcc_range", "Range calls that this node has received", "Range"),
            ("etcd_mvcc_txn", "Txn calls that this node has received", "Txn"),
        ] {
            registry.register(name, help, ConstCounter::new(self.grpc.started(method)));
        }
        registry.register("etcd_debugging_mvcc_watcher_total", "Watchers at this node", self.watchers.clone());
    }

    pub fn register(&self, registry: &mut Registry) {
        let etcd = registry.sub_registry_with_prefix("etcd");
        etcd.register("requests", "Requests that were answered, and streams that have begun", self.requests.clone());
        etcd.register(
            "request_seconds",
            "How long it takes to answer a request, or to begin a stream",
            self.seconds.clone(),
        );
        etcd.register("port_open", "Whether the port takes connections: 1 or 0", self.is_open.clone());
        let gauge = |value: usize| ConstGauge::new(value.cast_signed() as i64);
        etcd.register("connections", "Connections of clients", gauge(self.places.taken()));
        etcd.register(
            "max_connections",
            "Most connections that settings and open files allow",
            gauge(self.places.limit()),
        );
        let evicted = self.evicted_connections.clone();
        etcd.register("evicted_connections", "Connections that were evicted, or have timed out", evicted);
        let refused = self.refused_connections.clone();
        etcd.register("refused_connections", "Connections refused for the limit, or for their certificate", refused);
        etcd.register("watchers", "Watchers, those of waiting locks and elections included", self.watchers.clone());
        etcd.register("watch_events", "Events sent to watchers", self.events.clone());
        let overflows = self.overflows.clone();
        etcd.register(
            "watch_overflows",
            "How often a watcher's queue was full, so that it read history instead",
            overflows,
        );
        let buffered = gauge(self.buffered.used());
        etcd.register("buffered_bytes", "Bytes of large requests and replies in progress", buffered);
        if let Some(certificate) = &self.certificate {
            let expires = certificate.borrow().valid_until().duration_since(UNIX_EPOCH).unwrap_or_default();
            etcd.register(
                "certificate_expiry_timestamp_seconds",
                "When the port's certificate expires",
                ConstGauge::new(expires.as_secs().cast_signed()),
            );
        }
    }
}
