//! The ports that serve nothing but probes, metrics and the status page.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use raft_net::ports::Activity;
use raft_net::tcp::ServerIdentity;
use raft_node_cluster::monitoring::{Exporter, Findings};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

use super::sockets::{self, Accepted, CannotListen, Opened, Stream};
use super::tls::Tls;
use crate::base::settings::Listen;
use crate::services::health::health_document;

/// A connection of HTTP/2 takes new requests only for so long. Then those in progress get time to end.
const HTTP2_OPEN_FOR: Duration = Duration::from_secs(5);
const HTTP2_END_WITHIN: Duration = Duration::from_secs(10);
/// Most requests in progress on such a connection.
const HTTP2_STREAMS: u32 = 4;

/// Serves `--listen-metrics-urls` as long as the present runtime lasts.
///
/// # Errors
/// One of the addresses cannot be served.
pub fn serve_probes(
    urls: &[Listen],
    findings: &Arc<Findings>,
    tls: Option<&watch::Receiver<ServerIdentity>>,
) -> Result<(), CannotListen> {
    for reserved in sockets::reserve(urls)? {
        let listener = reserved.listen()?;
        let exporter = Exporter::new(findings.clone(), Some(health_document));
        let tls = tls.cloned().map(Tls);
        let serve = move |exporter, accepted, activity| admit(exporter, accepted, activity, tls.clone());
        tokio::spawn(async move {
            let next = || async { listener.accept().await.map(|accepted| (accepted.from, accepted)) };
            exporter.accept(next, serve).await;
        });
    }
    Ok(())
}

async fn admit(exporter: Exporter, accepted: Accepted, activity: Arc<Activity>, tls: Option<Tls>) {
    let Some(Opened { stream, has_tls, .. }) = accepted.open().await else { return };
    let Some(tls) = tls.filter(|_| has_tls) else { return exporter.answer(stream, activity).await };
    if let Err(refusal) = tls.serve(stream, |stream| answer(exporter, stream, activity)).await {
        tracing::debug!(why = raft_net::harmless(&refusal.to_string()), "a connection for metrics is refused");
    }
}

/// Speaks the version of HTTP on which the handshake has agreed.
async fn answer(exporter: Exporter, stream: TlsStream<Stream>, activity: Arc<Activity>) {
    if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
        return exporter.answer(stream, activity).await;
    }
    let service = service_fn(move |request| exporter.clone().respond(request, activity.clone()));
    let mut http = http2::Builder::new(TokioExecutor::new());
    http.max_concurrent_streams(HTTP2_STREAMS);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    // Errors are the client's: it is gone, or does not speak HTTP/2.
    if timeout(HTTP2_OPEN_FOR, &mut connection).await.is_err() {
        connection.as_mut().graceful_shutdown();
        let _ = timeout(HTTP2_END_WITHIN, connection).await;
    }
}
