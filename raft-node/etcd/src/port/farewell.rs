//! The last moment of a port that closes, for watches that need a leader.
//!
//! etcd's Go client takes `no leader` as the end of its watches, and resumes them after any other error. A client that
//! lists other nodes should resume there. One that lists only this node would wait in silence, although it has asked
//! to be told. The node cannot tell the two apart, but time can: both connect again at once, and after a pause only the
//! second still has its watches to send.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use raft_net::ports::{Origin, Places};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::authority::AnyAuthority;
use super::sockets::{Accepted, BACKLOG, Listener, Opened};
use super::tls::Tls;
use crate::routes;

/// How long the clients get to resume at other nodes, and then to send their watches here.
const PAUSE: Duration = Duration::from_secs(1);
/// A listener that has no connection for so long has none that waits.
const ACCEPT_WITHIN: Duration = Duration::from_millis(10);
/// Longest life of a connection.
const CLOSE_WITHIN: Duration = Duration::from_secs(5);

/// Lets connections wait, takes them, and closes the port.
pub(crate) async fn close(listener: Listener, tls: Option<Tls>, places: &Arc<Places>) {
    sleep(PAUSE).await;
    for _ in 0..BACKLOG {
        let Ok(Ok(accepted)) = timeout(ACCEPT_WITHIN, listener.accept()).await else { return };
        let Some(place) = places.admit(Origin::host(accepted.from.ip())).await else { continue };
        let served = timeout(CLOSE_WITHIN, admit(accepted, tls.clone()));
        tokio::spawn(async move { place.run(served).await });
    }
}

async fn admit(accepted: Accepted, tls: Option<Tls>) {
    let Some(Opened { stream, has_tls, .. }) = accepted.open().await else { return };
    let Some(tls) = tls.filter(|_| has_tls) else { return refuse(stream).await };
    // A client that is refused has no watches here.
    let _ = tls.serve(stream, refuse).await;
}

/// Any other request ends the connection. Its stream is refused, so that gRPC sends it to another node.
async fn refuse(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    let refused = Arc::new(Notify::new());
    let service = service_fn(|request| {
        let refused = refused.clone();
        async move {
            routes::refuse_leader_watch(request).await.ok_or_else(|| {
                refused.notify_one();
                h2::Error::from(h2::Reason::REFUSED_STREAM)
            })
        }
    });
    let http = http2::Builder::new(TokioExecutor::new());
    let mut connection = pin!(http.serve_connection(TokioIo::new(AnyAuthority::new(stream)), service));
    // Errors are the client's: it is gone, or does not speak HTTP/2.
    tokio::select! {
        _ = &mut connection => return,
        _ = timeout(PAUSE, refused.notified()) => connection.as_mut().graceful_shutdown(),
    }
    let _ = connection.await;
}
