//! `/health` in etcd's form, and the ports that serve nothing but probes, metrics and the status page.

use std::sync::Arc;
use std::time::Duration;

use raft_net::tcp::ServerIdentity;
use raft_node_cluster::monitoring::{Cause, Exporter, Findings, Unhealthy};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::tls::Tls;

/// Such a port takes few connections at a time.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);

pub(super) fn health_document(found: &Result<(), Unhealthy>) -> String {
    let Err(unhealthy) = found else { return json!({ "health": "true", "reason": "" }).to_string() };
    let reason = match unhealthy.cause {
        Cause::Alarm => "ALARM NOSPACE",
        Cause::NoLeader => "RAFT NO LEADER",
        Cause::Other => &unhealthy.why,
    };
    json!({ "health": "false", "reason": reason }).to_string()
}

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
