//! The first stream of a connection between nodes whose certificates name hosts: see [`hosts`](crate::tls::hosts).
//!
//! The node that dials sends its [`Statement`] in postcard, and ends the stream. The other end reads nothing else and
//! sends nothing until it has checked that. So its preface, or its room for requests, confirms the cluster and the id.
//!
//! A node with [two certificates](crate::tls::pair) may have to send a [`Proof`]. The node that dials appends it to the
//! statement. The other end sends it as its first stream, without waiting for the statement.

use std::time::Duration;

use quinn::Connection;
use raft_core::NodeId;
use rustls::pki_types::CertificateDer;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::quic::sender::Lookups;
use crate::text::harmless;
use crate::tls::hosts::{Hosts, Statement, covers, host_of, names_in};
use crate::tls::identity::TlsIdentity;
use crate::tls::names::CertifiedName;
use crate::tls::pair::{Binding, Proof, Shown, Use};

const MAX_BYTES: usize = 1024;
/// Most bytes of a stream with a [`Proof`].
const MAX_BYTES_WITH_PROOF: usize = 32 << 10;

/// The certificates that the other end has shown, its own first.
pub(crate) fn chain(connection: &Connection) -> Vec<CertificateDer<'static>> {
    connection.peer_identity().and_then(|identity| identity.downcast().ok()).map_or_default(|chain| *chain)
}

/// Sends a short `value` as a stream of its own. If the connection is lost, its next use tells why.
pub(crate) async fn send(connection: &Connection, value: &impl Serialize) {
    // Writing to memory does not fail.
    let bytes = postcard::to_vec(value).unwrap_or_default();
    if let Ok(mut stream) = connection.open_uni().await {
        // The stream ends when it is dropped.
        let _ = stream.write_all(&bytes).await;
    }
}

/// Reads what the other end has [sent](send). Later versions may have appended fields.
pub(crate) async fn receive_whole<T: DeserializeOwned>(connection: &Connection) -> Option<T> {
    postcard::from_bytes(&read_stream(connection, MAX_BYTES).await?).ok()
}

async fn read_stream(connection: &Connection, most: usize) -> Option<Vec<u8>> {
    connection.accept_uni().await.ok()?.read_to_end(most).await.ok()
}

fn binding(connection: &Connection) -> Option<Binding> {
    let mut binding = Binding::default();
    connection.export_keying_material(&mut binding, b"EXPORTER-raft-host-certificate", b"").ok()?;
    Some(binding)
}

/// The certificates in the `bytes` of a [`Proof`], if it holds for this connection.
fn proven(connection: &Connection, bytes: &[u8], usage: Use) -> Option<Vec<CertificateDer<'static>>> {
    postcard::from_bytes::<Option<Proof>>(bytes).ok()??.verify(usage, &binding(connection)?)
}

/// Sends the statement of a node that has dialled.
pub(crate) async fn state(tls: &TlsIdentity, connection: &Connection, own: &Statement) {
    let tls = tls.kind_for(&chain(connection));
    match binding(connection).and_then(|binding| tls.proof_of_server_use(&binding)) {
        Some(proof) => send(connection, &(own, Some(proof))).await,
        None => send(connection, own).await,
    }
}

/// Sends the proof of a node that was dialled, if it needs one.
pub(crate) async fn prove_client_use(tls: &TlsIdentity, connection: &Connection) {
    let tls = tls.kind_for(&chain(connection));
    if let Some(proof) = binding(connection).and_then(|binding| tls.proof_of_client_use(&binding)) {
        send(connection, &Some(proof)).await;
    }
}

/// The certificates of a node that was dialled. Waits for its proof, if it needs one.
pub(crate) async fn shown_by_server(connection: &Connection, timeout: Duration) -> Shown {
    let mut shown = Shown::one(chain(connection));
    if Use::Client.is_missing_in(&shown.for_server)
        && let Ok(Some(bytes)) = tokio::time::timeout(timeout, read_stream(connection, MAX_BYTES_WITH_PROOF)).await
        && let Some(chain) = proven(connection, &bytes, Use::Client)
    {
        shown.for_client = chain;
    }
    shown
}

/// The statement and the certificates of the other end. `None` if it sends no statement that makes sense.
pub(crate) async fn receive(connection: &Connection) -> Option<(Statement, Shown)> {
    let bytes = read_stream(connection, MAX_BYTES_WITH_PROOF).await?;
    let (statement, rest): (Statement, _) = postcard::take_from_bytes(&bytes).ok()?;
    CertifiedName::node(&statement.cluster, statement.node).dns_name().ok()?;
    if statement.address.len() > MAX_BYTES || harmless(&statement.address) != statement.address {
        return None;
    }
    let mut shown = Shown::one(chain(connection));
    if let Some(chain) = proven(connection, rest, Use::Server) {
        shown.for_server = chain;
    }
    Some((statement, shown))
}

/// Checks both rules for a caller that is to be at `address`. In the error, the caller is "it".
pub(crate) async fn check_caller(
    tls: &TlsIdentity,
    lookups: &Lookups,
    connection: &Connection,
    shown: &Shown,
    address: &str,
) -> Result<(), String> {
    let source = connection.remote_address().ip().to_canonical();
    tls.check_host(shown, address)?;
    let checks_source = tls.hosts_for(shown).is_none_or(|hosts| hosts.checks_source);
    if checks_source && !covers(shown, source) && !lookups.is_named(source, host_of(address), names_in(shown)).await {
        return Err(format!(
            "it sends from {source}, which is neither in its certificate nor an address of a name there"
        ));
    }
    Ok(())
}

/// Returns when the identity in use revokes a certificate of the other end.
pub(crate) async fn revoked(mut tls: watch::Receiver<TlsIdentity>, shown: &Shown) {
    if tls.wait_for(|tls| tls.revokes(shown)).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Returns when the other end has shown the secret, and may no longer do that at its present `address`.
pub(crate) async fn secret_refused(mut tls: watch::Receiver<TlsIdentity>, shown: &Shown, address: impl Fn() -> String) {
    if tls.wait_for(|tls| tls.refuses_secret(shown, &address())).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Why a caller is not served, if it has meant another cluster or node than that of `hosts`.
pub(crate) fn check_addressee(hosts: &Hosts, caller: &Statement, to: NodeId) -> Result<(), Misdirected> {
    let own = &hosts.holder;
    if caller.cluster != own.cluster {
        let why = own.other_cluster.as_ref().map_or_default(|explain| format!(": {}", explain(caller)));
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
