//! The TCP port of a node, and what strangers may take there.
//!
//! A caller is a stranger until QUIC's handshake has shown who it is. When there are too many, a new one displaces an old
//! one. Refusing the new one instead would let silent connections keep out the members.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use socket2::SockRef;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::framing::{self, FramingError};
use super::socket::Tunnels;
use super::tunnel::{State, Tunnel};
use crate::quic::error::NetError;
use crate::quic::refusal::Seldom;
use crate::quic::socket::network;

const BACKLOG: u32 = 1024;
/// Most connections of strangers at one port.
const MAX_STRANGERS: usize = 256;
/// So many of them from the address of a peer are displaced last.
const FOR_A_PEER: usize = 8;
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

struct Stranger {
    origin: Origin,
    state: watch::Receiver<State>,
    task: AbortHandle,
}

/// The address of a peer, or the network of anybody else.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Origin {
    Peer(IpAddr),
    Network(IpAddr),
}

/// The position of the connection to displace: the oldest of the origin that has most.
fn to_displace(oldest_first: &[Origin]) -> usize {
    let mut counts = HashMap::<Origin, usize>::new();
    for origin in oldest_first {
        *counts.entry(*origin).or_default() += 1;
    }
    let weight = |origin: &Origin| match origin {
        Origin::Peer(_) => counts[origin].saturating_sub(FOR_A_PEER),
        Origin::Network(_) => counts[origin],
    };
    let most = counts.keys().map(weight).max();
    oldest_first.iter().position(|origin| Some(weight(origin)) == most).unwrap_or(0)
}

/// Makes a tunnel of each connection. A caller must be known within `timeout`.
pub(crate) async fn accept(
    listener: TcpListener,
    tunnels: Arc<Tunnels>,
    timeout: Duration,
    is_peer: impl Fn(IpAddr) -> bool,
) {
    let mut strangers = Vec::<Stranger>::new();
    let (failures, refusals) = (Seldom::default(), Arc::new(Seldom::default()));
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(untold) = failures.may_be_told() {
                    tracing::warn!(%error, untold, "cannot accept a TCP connection at the port for peers");
                }
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        strangers.retain(|stranger| !stranger.state.borrow().is_known && !stranger.task.is_finished());
        if strangers.len() >= MAX_STRANGERS {
            let origins: Vec<_> = strangers.iter().map(|stranger| stranger.origin).collect();
            strangers.remove(to_displace(&origins)).task.abort();
        }
        let origin = if is_peer(from.ip()) { Origin::Peer(from.ip()) } else { Origin::Network(network(from.ip())) };
        let (sender, state) = watch::channel(State::default());
        let call = Call { from, tunnels: tunnels.clone(), state: sender };
        let task = tokio::spawn(call.serve(stream, timeout, refusals.clone())).abort_handle();
        strangers.push(Stranger { origin, state, task });
    }
}

/// A connection that has been accepted.
struct Call {
    from: SocketAddr,
    tunnels: Arc<Tunnels>,
    state: watch::Sender<State>,
}

impl Call {
    async fn serve(self, stream: TcpStream, timeout: Duration, refusals: Arc<Seldom>) {
        let stays_unknown = async {
            tokio::time::sleep(timeout).await;
            if self.state.borrow().is_known {
                std::future::pending::<()>().await;
            }
        };
        let ended = tokio::select! {
            ended = self.carry(stream) => ended,
            () = stays_unknown => Err(io::ErrorKind::TimedOut.into()),
        };
        // A probe, which connects and says nothing, is worth no warning.
        let Err(error) = ended else { return };
        let is_malformed = error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<FramingError>);
        if !is_malformed {
            tracing::debug!(address = %self.from, %error, "a TCP connection has failed");
        } else if let Some(untold) = refusals.may_be_told() {
            tracing::warn!(address = %self.from, %error, untold, "a TCP connection to the port for peers is closed");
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_connection_of_the_largest_crowd_is_displaced() {
        let [one, other] = [1, 2].map(|host| Origin::Network([192, 0, 2, host].into()));
        let peer = Origin::Peer([192, 0, 2, 3].into());
        assert_eq!(to_displace(&[one, other, other]), 1);
        assert_eq!(to_displace(&[peer, peer, one, other]), 2);
        assert_eq!(to_displace(&[vec![one], vec![peer; FOR_A_PEER + 2]].concat()), 1);
    }
}
