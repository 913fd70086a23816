//! The one way into a port with TLS. Every listener takes it, so none misses a restriction or a revocation.

use raft_net::tcp::{ServerIdentity, explain_handshake};
use tokio::sync::watch;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::server::TlsStream;

use super::sockets::Stream;

/// Why a client is not served, or not any more. "It" is the client.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TlsRefusal {
    #[error("it has gone away during the TLS handshake")]
    Gone,
    #[error("{0}")]
    Handshake(String),
    #[error(transparent)]
    Excluded(#[from] raft_net::hosts::Excluded),
}

/// The certificate of a port, as it is renewed.
#[derive(Clone, Debug)]
pub(crate) struct Tls(pub(crate) watch::Receiver<ServerIdentity>);

impl Tls {
    /// Has `serve` deal with a client that is admitted, and drops that when its certificate is revoked.
    pub(crate) async fn serve<F: Future>(
        mut self,
        stream: Stream,
        serve: impl FnOnce(TlsStream<Stream>) -> F,
    ) -> Result<F::Output, TlsRefusal> {
        // Boxed, so that a connection does not keep the handshake's memory.
        let handshake = Box::pin(async {
            let begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
            let config = self.0.borrow().config_for(&begun.client_hello());
            begun.into_stream(config).await
        });
        let stream = handshake.await;
        let stream =
            stream.map_err(|error| explain_handshake(&error).map_or(TlsRefusal::Gone, TlsRefusal::Handshake))?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        self.0.borrow_and_update().admits(&chain)?;
        let revoked = async {
            while self.0.changed().await.is_ok() {
                if let Err(excluded) = self.0.borrow_and_update().admits(&chain) {
                    return excluded;
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            excluded = revoked => Err(excluded.into()),
            served = serve(stream) => Ok(served),
        }
    }
}
