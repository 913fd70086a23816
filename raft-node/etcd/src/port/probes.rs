//! The ports that serve nothing but probes, metrics and the status page.

use std::sync::Arc;
use std::time::Duration;

use raft_net::tcp::ServerIdentity;
use raft_node_cluster::monitoring::{Exporter, Findings};
use raft_node_kv::config::drop_in::Listen;
use tokio::sync::watch;

use super::sockets::{self, Accepted, CannotListen, Opened};
use super::tls::Tls;
use crate::services::health::health_document;

/// Such a port takes few connections at a time.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);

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
        let serve = move |exporter, accepted| admit(exporter, accepted, tls.clone());
        tokio::spawn(async move { exporter.accept(|| listener.accept(), serve).await });
    }
    Ok(())
}

async fn admit(exporter: Exporter, accepted: Accepted, tls: Option<Tls>) {
    let Some(Opened { stream, has_tls, .. }) = accepted.open(HANDSHAKE_WITHIN).await else { return };
    let Some(tls) = tls.filter(|_| has_tls) else { return exporter.answer(stream).await };
    if let Err(refusal) = tls.serve(stream, HANDSHAKE_WITHIN, |stream| exporter.answer(stream)).await {
        tracing::debug!(why = raft_net::harmless(&refusal.to_string()), "a connection for metrics is refused");
    }
}
