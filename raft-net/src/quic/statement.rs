//! The first stream of a connection between nodes whose certificates name hosts: see [`hosts`](crate::tls::hosts).
//!
//! The node that dials sends its [`Statement`] in postcard, and ends the stream. The other end reads nothing else and
//! sends nothing until it has checked that. So its preface, or its room for requests, confirms the cluster and the id.

use quinn::Connection;
use raft_core::NodeId;
use rustls::pki_types::CertificateDer;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::quic::sender::Lookups;
use crate::text::harmless;
use crate::tls::hosts::{Hosts, Statement, covers, dns_names, host_of};
use crate::tls::identity::TlsIdentity;
use crate::tls::names::CertifiedName;

const MAX_BYTES: usize = 1024;

/// The certificates that the other end has shown, its own first.
pub(crate) fn chain(connection: &Connection) -> Vec<CertificateDer<'static>> {
    connection.peer_identity().and_then(|identity| identity.downcast().ok()).map(|chain| *chain).unwrap_or_default()
}

/// Sends a short `value` as a stream of its own. If the connection is lost, its next use tells why.
pub(crate) async fn send(connection: &Connection, value: &impl Serialize) {
    // Writing to memory does not fail.
    let bytes = postcard::to_stdvec(value).unwrap_or_default();
    if let Ok(mut stream) = connection.open_uni().await {
        // The stream ends when it is dropped.
        let _ = stream.write_all(&bytes).await;
    }
}

/// Reads what the other end has [sent](send). Later versions may have appended fields.
pub(crate) async fn receive_whole<T: DeserializeOwned>(connection: &Connection) -> Option<T> {
    let bytes = connection.accept_uni().await.ok()?.read_to_end(MAX_BYTES).await.ok()?;
    postcard::from_bytes(&bytes).ok()
}

/// `None` if the other end sends no statement that makes sense.
pub(crate) async fn receive(connection: &Connection) -> Option<Statement> {
    let statement: Statement = receive_whole(connection).await?;
    CertifiedName::node(&statement.cluster, statement.node).dns_name().ok()?;
    (harmless(&statement.address) == statement.address).then_some(statement)
}

/// Checks both rules for a caller that is to be at `address`. In the error, the caller is "it".
pub(crate) async fn check_caller(
    tls: &TlsIdentity,
    hosts: &Hosts,
    lookups: &Lookups,
    connection: &Connection,
    address: &str,
) -> Result<(), String> {
    let (chain, source) = (chain(connection), connection.remote_address().ip().to_canonical());
    tls.check_host(hosts, &chain, address)?;
    let names = chain.iter().take(1).flat_map(dns_names).collect();
    if hosts.checks_source && !covers(&chain, source) && !lookups.is_named(source, host_of(address), names).await {
        return Err(format!(
            "it sends from {source}, which is neither in its certificate nor an address of a name there"
        ));
    }
    Ok(())
}

/// Returns when the identity in use revokes the other end's certificate.
pub(crate) async fn revoked(mut tls: watch::Receiver<TlsIdentity>, connection: &Connection) {
    let chain = chain(connection);
    if tls.wait_for(|tls| tls.hosts().is_some_and(|hosts| hosts.filter.revokes(&chain))).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Why a caller is not served, if it has meant another cluster or node than that of `hosts`.
pub(crate) fn check_addressee(hosts: &Hosts, caller: &Statement, to: NodeId) -> Result<(), Misdirected> {
    let own = &hosts.holder;
    if caller.cluster != own.cluster {
        let why = own.other_cluster.as_ref().map(|explain| format!(": {}", explain(caller))).unwrap_or_default();
        let Statement { cluster, address, .. } = caller;
        return Err(Misdirected::Cluster(format!(
            "{address} is of the cluster {cluster}, not of {}{why}",
            own.cluster
        )));
    }
    if to != own.node {
        return Err(Misdirected::Node(format!("node {} is at this address, not node {to}", own.node)));
    }
    Ok(())
}

/// With the explanation.
pub(crate) enum Misdirected {
    Cluster(String),
    Node(String),
}
