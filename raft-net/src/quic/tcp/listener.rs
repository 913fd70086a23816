//! The TCP port of a node, and what strangers may take there.
//!
//! A caller is a stranger until QUIC's handshake has shown who it is. When there are too many, a new one displaces an old
//! one. Refusing the new one instead would let silent connections keep out the members.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use socket2::SockRef;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;

use super::framing::{self, FramingError};
use super::socket::Tunnels;
use super::tunnel::{Tunnel, TunnelState};
use crate::ports::{LogLimit, Origin, Place, Places};
use crate::quic::error::NetError;

const BACKLOG: u32 = 1024;
/// Size of the buffer for the preface. It also takes the whole request of a client of HTTP, who then sees a clean end.
const FIRST_READ_BYTES: usize = 4 << 10;
/// Pause after a connection could not be accepted, as when the process has too many open files.
const PAUSE: Duration = Duration::from_millis(100);

/// Must be called within a tokio runtime.
pub(crate) fn bind(address: SocketAddr) -> Result<TcpListener, NetError> {
    let open = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if address.is_ipv6() && address.ip().is_unspecified() {
            SockRef::from(&socket).set_only_v6(false)?;
        }
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    open().map_err(|source| NetError::BindTcp { address, source })
}

/// Makes a tunnel of each connection. A caller must be known within the time limit of the places for `strangers`.
pub(crate) async fn accept(
    listener: TcpListener,
    tunnels: Arc<Tunnels>,
    strangers: Arc<Places>,
    is_peer: impl Fn(IpAddr) -> bool,
) {
    let (failures, refusals) = (LogLimit::new(1), Arc::new(LogLimit::new(1)));
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(untold) = failures.admit() {
                    tracing::warn!(%error, untold, "cannot accept a TCP connection at the port for peers");
                }
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        let origin = if is_peer(from.ip()) { Origin::Peer(from.ip()) } else { Origin::host(from.ip()) };
        // Any stranger may be displaced, so there is always a place.
        let Some(place) = strangers.admit(origin).await else { continue };
        let call =
            Call { from, tunnels: tunnels.clone(), strangers: strangers.clone(), state: watch::Sender::default() };
        tokio::spawn(call.serve(stream, place, refusals.clone()));
    }
}

/// A connection that has been accepted.
struct Call {
    from: SocketAddr,
    tunnels: Arc<Tunnels>,
    strangers: Arc<Places>,
    state: watch::Sender<TunnelState>,
}

impl Call {
    async fn serve(self, stream: TcpStream, place: Place, refusals: Arc<LogLimit>) {
        let ended = tokio::select! {
            ended = self.carry(stream) => ended,
            () = self.loses_place(place) => Err(io::ErrorKind::TimedOut.into()),
        };
        // A probe, which connects and says nothing, is worth no warning.
        let Err(error) = ended else { return };
        let is_malformed = error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<FramingError>);
        if !is_malformed {
            tracing::debug!(address = %self.from, %error, "a TCP connection has failed");
        } else if let Some(untold) = refusals.admit() {
            tracing::warn!(address = %self.from, %error, untold, "a TCP connection to the port for peers is closed");
        }
    }

    /// A known caller counts as a peer or a client instead. A tunnel that outlasts its QUIC connection needs a place
    /// here again, or callers that come and go quickly could pile up files.
    async fn loses_place(&self, place: Place) {
        let mut state = self.state.subscribe();
        // The sender is in `self`.
        let is_known = async { state.wait_for(|state| state.is_known).await.is_ok() };
        if place.run(is_known).await.is_err() {
            return;
        }
        drop(place);
        drop(state.wait_for(|state| state.is_released).await);
        if let Some(place) = self.strangers.admit(Origin::host(self.from.ip())).await {
            place.evicted().await;
        }
    }

    async fn carry(&self, stream: TcpStream) -> io::Result<()> {
        let (tunnel, mut reader) = Tunnel::new(stream, BytesMut::new(), self.state.clone())?;
        reader.buffer.reserve(FIRST_READ_BYTES);
        let stated = loop {
            if reader.stream.read_buf(&mut reader.buffer).await? == 0 {
                return Ok(());
            }
            if let Some(port) = framing::take_preface(&mut reader.buffer).map_err(io::Error::other)? {
                break port;
            }
        };
        // Only the port is the caller's word. Its host is checked by the address of the connection.
        let port = if stated == 0 { self.from.port() } else { stated };
        self.tunnels.register(tunnel, SocketAddr::new(self.from.ip(), port)).run(reader).await
    }
}
