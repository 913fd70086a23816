//! Counts calls and their bytes under the names that etcd's alerts and dashboard use. The gateway's calls count, too.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Instant;
use std::{fmt, io};

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::Code;

/// gRPC's names of its codes, by their numbers.
pub(crate) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Those of etcd.
const SECONDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The versions that clients may state. Any other counts as the first, so no client can add series without limit.
const CLIENT_VERSIONS: [&str; 11] = ["unknown", "3.0", "3.1", "3.2", "3.3", "3.4", "3.5", "3.6", "3.7", "3.8", "3.9"];

pub(crate) const UNARY: &str = "unary";

type MethodLabels = Vec<(&'static str, &'static str)>;

#[derive(Debug)]
struct Method {
    labels: MethodLabels,
    started: Counter,
    handled: [Counter; CODES.len()],
    seconds: Histogram,
}

#[derive(Debug)]
pub(crate) struct GrpcMetrics {
    methods: Vec<Arc<Method>>,
    /// Unary calls and streams, for each of [`CLIENT_VERSIONS`].
    by_client: [[Counter; 2]; CLIENT_VERSIONS.len()],
    received: Counter,
    sent: Counter,
}

impl GrpcMetrics {
    /// For methods with these paths and types.
    pub(crate) fn new(methods: impl Iterator<Item = (&'static str, &'static str)>) -> Self {
        let method = |(path, kind): (&'static str, _)| {
            let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
            let labels = vec![("grpc_method", method), ("grpc_service", service), ("grpc_type", kind)];
            let (started, handled) = Default::default();
            Arc::new(Method { labels, started, handled, seconds: Histogram::new(SECONDS) })
        };
        GrpcMetrics {
            methods: methods.map(method).collect(),
            by_client: Default::default(),
            received: Counter::default(),
            sent: Counter::default(),
        }
    }

    /// Counts a call of the method at this position.
    pub(crate) fn start(&self, position: usize) -> Started {
        let method = self.methods[position].clone();
        method.started.inc();
        Started { method, began: Instant::now(), code: (Code::Cancelled as u8).into() }
    }

    /// The calls of the method with this name that have begun.
    pub(crate) fn started(&self, name: &'static str) -> u64 {
        let named = self.methods.iter().filter(|method| method.labels.contains(&("grpc_method", name)));
        named.map(|method| method.started.get()).sum()
    }

    /// Counts a call by the version of the API that its client states.
    pub(crate) fn count_client(&self, version: &[u8], is_stream: bool) {
        let position = CLIENT_VERSIONS.iter().position(|known| known.as_bytes() == version).unwrap_or(0);
        self.by_client[position][usize::from(is_stream)].inc();
    }

    pub(crate) fn count_bytes<S>(&self, stream: S) -> Counted<S> {
        Counted { stream, received: self.received.clone(), sent: self.sent.clone() }
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        let (started, handled) = <(Family<MethodLabels, Counter>, Family<MethodLabels, Counter>)>::default();
        let mut seconds = Histograms(Vec::new());
        for method in &self.methods {
            started.get_or_create(&method.labels).inc_by(method.started.get());
            for (code, count) in
                CODES.into_iter().zip(&method.handled).filter(|(code, count)| *code == "OK" || count.get() > 0)
            {
                handled.get_or_create(&[&[("grpc_code", code)], &method.labels[..]].concat()).inc_by(count.get());
            }
            seconds.0.extend((method.started.get() > 0).then(|| method.clone()));
        }
        registry.register("grpc_server_started", "Calls that have begun", started);
        registry.register("grpc_server_handled", "Calls that have ended", handled);
        registry.register("grpc_server_handling_seconds", "How long calls take", seconds);
        let by_client = Family::<MethodLabels, Counter>::default();
        for (version, counts) in CLIENT_VERSIONS.into_iter().zip(&self.by_client) {
            for (kind, count) in [UNARY, "stream"].into_iter().zip(counts) {
                if count.get() > 0 || version == CLIENT_VERSIONS[0] {
                    by_client.get_or_create(&vec![("client_api_version", version), ("type", kind)]).inc_by(count.get());
                }
            }
        }
        registry.register(
            "etcd_server_client_requests",
            "Calls by the API version of the client; any but 3.0 to 3.9 counts as unknown",
            by_client,
        );
        let network = registry.sub_registry_with_prefix("etcd_network_client_grpc");
        network.register("received_bytes", "Bytes of HTTP from clients", self.received.clone());
        network.register("sent_bytes", "Bytes of HTTP to clients", self.sent.clone());
    }
}

#[derive(Debug)]
struct Histograms(Vec<Arc<Method>>);

impl EncodeMetric for Histograms {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|method| method.seconds.encode(encoder.encode_family(&method.labels)?))
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// A call, which counts as ended when this is dropped: as cancelled, unless it has got a code.
pub(crate) struct Started {
    method: Arc<Method>,
    began: Instant,
    code: AtomicU8,
}

impl Started {
    pub(crate) fn end_with(&self, code: Code) {
        self.code.store(code as u8, Relaxed);
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        self.method.handled[usize::from(*self.code.get_mut())].inc();
        self.method.seconds.observe(self.began.elapsed().as_secs_f64());
    }
}

/// A connection whose bytes are counted.
pub(crate) struct Counted<S> {
    stream: S,
    received: Counter,
    sent: Counter,
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buf);
        self.received.inc_by((buf.filled().len() - before) as u64);
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Counted<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        if let Poll::Ready(Ok(count)) = written {
            self.sent.inc_by(count as u64);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
