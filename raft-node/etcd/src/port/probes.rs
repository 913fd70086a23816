//! The ports that serve nothing but probes, metrics and the status page.

use std::sync::Arc;
use std::time::Duration;

use raft_net::tcp::ServerIdentity;
use raft_node_cluster::monitoring::{Exporter, Findings};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::tls::Tls;
use crate::services::health::health_document;

/// Such a port takes few connections at a time.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);

/// Serves one of `--listen-metrics-urls` until it is dropped.
pub async fn serve_probes(
    listener: TcpListener,
    findings: Arc<Findings>,
    tls: Option<watch::Receiver<ServerIdentity>>,
) {
    let serve = |exporter: Exporter, stream| {
        let tls = tls.clone().map(Tls);
        async move {
            let Some(tls) = tls else { return exporter.answer(stream).await };
            if let Err(refusal) = tls.serve(stream, HANDSHAKE_WITHIN, |stream| exporter.answer(stream)).await {
                tracing::debug!(why = raft_net::harmless(&refusal.to_string()), "a connection for metrics is refused");
            }
        }
    };
    Exporter::new(findings, Some(health_document)).accept(listener, serve).await;
}
