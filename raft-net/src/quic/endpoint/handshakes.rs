//! Accepts connections, limits the handshakes in progress, and passes each caller on to what serves it.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quinn::{Connection, ConnectionError, Endpoint, Incoming, TransportErrorCode};
use tokio::net::TcpListener;

use super::admission::{Admitted, Caller, admit, identify, introduce};
use super::clients::serve_client;
use super::{Shared, protocol};
use crate::ports::network;
use crate::quic::metrics::Reject;
use crate::quic::{founding, inquiry, mtu, session, tcp};
use crate::tls::explain::explain;
use crate::tls::identity::is_inquiry;
use crate::tls::names::{CertifiedName, PeerIdentity};
use crate::transport::Inbound;

pub(super) async fn accept_tcp(shared: Arc<Shared>, listener: TcpListener) {
    let (tunnels, strangers) = (shared.endpoints.tunnels.clone(), shared.stranger_places.clone());
    tcp::accept(listener, tunnels, strangers, |ip| shared.has_peer_at(ip)).await;
}

/// Accepts until the endpoint is closed.
pub(super) async fn accept(shared: Arc<Shared>, endpoint: Endpoint) {
    while let Some(incoming) = endpoint.accept().await {
        let is_busy = shared.handshakes.load(Ordering::Relaxed) >= shared.limits.retry_above;
        // TCP's own handshake has proved the address.
        let is_proven = incoming.remote_address_validated() || tcp::is_tunnel(incoming.remote_address());
        if is_busy && !is_proven {
            // Under load, a dialler must first prove that it receives at the address it claims. `retry` may fail for one that has done a retry before; that is no error.
            let _ = incoming.retry();
        } else if let Some(handshake) = Handshake::begin(&shared, incoming.remote_address().ip()) {
            tokio::spawn(serve(shared.clone(), incoming, handshake));
        } else {
            shared.metrics.reject(Reject::Busy);
            incoming.refuse();
        }
    }
    // `QuicTransport::stop` aborts this task before it closes the endpoint. If that happened on another thread just now,
    // the task ends here. Otherwise the socket has failed.
    tokio::task::yield_now().await;
    tracing::error!("the UDP socket has failed: this node receives no more packets");
    let _ = shared.inbound.send(Inbound::SocketLost).await;
}

/// Counts a handshake as in progress until it is dropped.
struct Handshake {
    shared: Arc<Shared>,
    source: IpAddr,
}

impl Handshake {
    /// `None` if [`Limits::max_handshakes`](crate::Limits::max_handshakes) are in progress, or a quarter of that from the same network: a host that begins handshakes and never goes on must not keep out all
    /// others. The address of a peer is exempt from the total, and has a quarter for itself.
    fn begin(shared: &Arc<Shared>, source: IpAddr) -> Option<Self> {
        let is_peer = shared.has_peer_at(source);
        if !is_peer && shared.handshakes.load(Ordering::Relaxed) >= shared.limits.max_handshakes {
            return None;
        }
        let source = if is_peer { source.to_canonical() } else { network(source) };
        let mut sources = shared.sources.lock();
        let own = sources.entry(source).or_default();
        if *own >= (shared.limits.max_handshakes / 4).max(1) {
            return None;
        }
        *own += 1;
        shared.handshakes.fetch_add(1, Ordering::Relaxed);
        Some(Handshake { shared: shared.clone(), source })
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        self.shared.handshakes.fetch_sub(1, Ordering::Relaxed);
        let mut sources = self.shared.sources.lock();
        if let Some(own) = sources.get_mut(&self.source) {
            *own -= 1;
            if *own == 0 {
                sources.remove(&self.source);
            }
        }
    }
}

async fn serve(shared: Arc<Shared>, incoming: Incoming, handshake: Handshake) {
    let address = incoming.remote_address();
    let tunnel = shared.endpoints.tunnels.claim(address);
    let connection = match tokio::time::timeout(shared.limits.handshake_timeout, shake_hands(&shared, incoming)).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(ConnectionError::LocallyClosed)) => return,
        Ok(Err(error)) => {
            let reason = handshake_reject(&error);
            if has_given_up(&error) {
                tracing::debug!(%address, "the caller has given up its handshake");
            } else if let Some(untold) = shared.failures.admit() {
                tracing::warn!(%address, ?reason, error = explain(&error), untold, "handshake failed");
            }
            return shared.metrics.reject(reason);
        }
        Err(_) => {
            if let Some(untold) = shared.failures.admit() {
                tracing::warn!(%address, untold, "handshake timed out");
            }
            return shared.metrics.reject(Reject::Handshake);
        }
    };
    let caller = identify(&shared, &connection).await;
    drop(handshake);
    let Caller { name, stated_address, shown } = match caller {
        Ok(Some(caller)) => caller,
        Ok(None) => return,
        Err((reason, code, detail)) => return shared.reject_client(&connection, reason, code, &detail),
    };
    if let Some(tunnel) = &tunnel {
        tunnel.caller_is_known();
    }
    let mut heard = None;
    if let PeerIdentity::Node(id) = name.identity {
        let has_same_name = name.cluster == shared.cluster;
        if is_inquiry(&protocol(&connection)) {
            return inquiry::answer(&shared, &connection, id, has_same_name).await;
        }
        // Before `admit`, which takes note of the caller's address.
        if has_same_name {
            let Ok(judged) = founding::hear(&shared, &connection, id).await else { return };
            heard = judged;
        }
    }
    match admit(&shared, &connection, name.clone()) {
        Ok(Admitted::Peer(link)) => {
            shared.limits.widen_for_peer(&connection);
            session::run(&shared, &link, connection, heard, Some(shown)).await;
        }
        Ok(Admitted::Stranger(id)) => introduce(&shared, &connection, id, stated_address).await,
        Ok(Admitted::Client(name)) => serve_client(&shared, connection, name, heard, &shown, stated_address).await,
        Err((reason, code, detail)) => match name {
            CertifiedName { cluster, identity: PeerIdentity::Node(id) } => {
                shared.reject_node(&connection, (&cluster, id), reason, code, &detail);
            }
            _ => shared.reject_client(&connection, reason, code, &detail),
        },
    }
}

async fn shake_hands(shared: &Shared, incoming: Incoming) -> Result<Connection, ConnectionError> {
    let Some(payload) = mtu::told(&incoming.orig_dst_cid()) else { return incoming.await };
    let mut config = shared.accepting.lock().clone();
    config.transport_config(Arc::new(shared.limits.transport_to_client(payload, shared.congestion_control)));
    incoming.accept_with(Arc::new(config))?.await
}

/// Whether the caller has dropped its attempt, as it does when its timeout ends or another attempt has succeeded.
fn has_given_up(error: &ConnectionError) -> bool {
    match error {
        // The form that an application's close has before the handshake is done (RFC 9000, section 10.2.3).
        ConnectionError::ConnectionClosed(close) => close.error_code == TransportErrorCode::APPLICATION_ERROR,
        ConnectionError::ApplicationClosed(_) => true,
        _ => false,
    }
}

fn handshake_reject(error: &ConnectionError) -> Reject {
    // TLS alert 116, certificate_required (RFC 8446, section 6.2).
    const CERTIFICATE_REQUIRED: u8 = 116;
    match error {
        ConnectionError::TransportError(error) if error.code == TransportErrorCode::crypto(CERTIFICATE_REQUIRED) => {
            Reject::NoCertificate
        }
        _ => Reject::Handshake,
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use bytes::Bytes;
    use raft_core::NodeId;
    use tokio::sync::{mpsc, oneshot};

    use super::*;
    use crate::quic::config::NetConfig;
    use crate::quic::endpoint::QuicTransport;
    use crate::tls::identity::TlsIdentity;
    use crate::tls::pki::{CertificateAuthority, DEFAULT_VALIDITY};
    use crate::transport::Transport;

    fn transport() -> QuicTransport {
        let ca = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
        let own = ca.issue_node("test", NodeId(1), DEFAULT_VALIDITY).unwrap();
        let own = TlsIdentity::from_pem(&ca.credentials().cert_pem, &own.cert_pem, &own.key_pem).unwrap();
        let config = NetConfig::new(NodeId(1), "test", SocketAddr::from(([127, 0, 0, 1], 0)), own);
        QuicTransport::bind(config, mpsc::channel(1).0, mpsc::channel(1).0).unwrap()
    }

    #[test]
    fn a_caller_that_refuses_our_certificate_has_not_just_given_up() {
        let closed = |error_code| {
            ConnectionError::ConnectionClosed(quinn::ConnectionClose {
                error_code,
                frame_type: None,
                reason: Bytes::new(),
            })
        };
        assert!(has_given_up(&closed(TransportErrorCode::APPLICATION_ERROR)));
        assert!(!has_given_up(&closed(TransportErrorCode::crypto(48))));
    }

    #[tokio::test]
    async fn whoever_begins_handshakes_and_says_no_more_keeps_out_only_himself() {
        let transport = transport();
        let begin = |source: &str| Handshake::begin(&transport.shared, source.parse().unwrap());
        let places = transport.shared.limits.max_handshakes / 4;
        let mut silent: Vec<_> = (0..places).map(|n| begin(&format!("2001:db8::{n:x}")).expect("a place")).collect();
        assert!(begin("2001:db8::ffff").is_none(), "it is the same host, for all that is known");
        assert!(begin("192.0.2.1").is_some() && begin("2001:db8:0:1::1").is_some());
        silent.pop();
        assert!(begin("2001:db8::ffff").is_some(), "one has ended");
        drop(silent);
        assert!(transport.shared.sources.lock().is_empty(), "nothing is kept of those who are gone");
    }

    #[tokio::test]
    async fn a_peer_is_heard_however_many_strangers_begin_handshakes() {
        let mut transport = transport();
        transport.set_peers(&[(NodeId(2), "[2001:db8::77]:7401".into()), (NodeId(3), "192.0.2.3:7401".into())].into());
        let begin = |source: String| Handshake::begin(&transport.shared, source.parse().unwrap());
        let silent: Vec<_> = (0..5).flat_map(|network| (0..100).map(move |n| (network, n))).collect();
        let silent: Vec<_> = silent.iter().filter_map(|(net, n)| begin(format!("2001:db8:0:{net}::{n:x}"))).collect();
        assert_eq!(silent.len(), transport.shared.limits.max_handshakes);
        assert!(begin("198.51.100.1".into()).is_none(), "no stranger comes in any more");
        let peers = ["2001:db8::77", "192.0.2.3", "::ffff:192.0.2.3"].map(|peer| begin(peer.into()));
        assert!(peers.iter().all(Option::is_some));
    }

    /// The task that accepts connections may be running on another thread when the transport is stopped. It then found the
    /// endpoint closed before its abort took effect, and reported that the socket had failed.
    #[tokio::test]
    async fn a_transport_that_is_stopped_has_not_lost_its_socket() {
        let mut transport = transport();
        let shared = transport.shared.clone();
        let (give, given) = oneshot::channel::<QuicTransport>();
        let accepting = tokio::spawn(async move {
            // Aborts this task, which goes on until it has to wait for something.
            given.await.unwrap().stop();
            let endpoint = shared.endpoints.all().next().unwrap().clone();
            accept(shared, endpoint).await;
        });
        for task in std::mem::replace(&mut transport.accepting, vec![accepting.abort_handle()]) {
            task.abort();
        }
        give.send(transport).unwrap();
        assert!(accepting.await.unwrap_err().is_cancelled());
    }
}
