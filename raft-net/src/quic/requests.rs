//! Requests of one node to another, on a stream of the connection that the two have as peers.
//!
//! The node that asks opens a bidirectional stream with [`MARK`], and the peer answers with one byte: [`ACCEPTED`] or
//! [`UNSUPPORTED`]. Then the stream goes on in the format of [`ALPN_CLIENT`](crate::ALPN_CLIENT). The session has checked
//! the peer's certificate, founding and data directory already, and ends the stream when it ends.

use quinn::{Connection, RecvStream, SendStream};
use raft_core::NodeId;

use crate::quic::endpoint::{ClientConnection, Shared};
use crate::tls::explain::explain;
use crate::wire::frame::LENGTH_BYTES;

/// A snapshot's stream has the length of its header here, which is never 0.
pub(super) const MARK: [u8; LENGTH_BYTES] = [0; LENGTH_BYTES];
const ACCEPTED: u8 = 0;
const UNSUPPORTED: u8 = 1;

/// Stream priority of requests and replies. Heartbeats and votes have 10, and snapshots less than 0. Entries have 0 too, so
/// that a follower which is catching up still gets its replies.
const PRIORITY: i32 = 0;

/// A peer's connection that can carry requests. A node should keep one stream open at a time: the connection's windows
/// leave room for heartbeats beside that one.
#[derive(Clone, Debug)]
pub struct PeerConnection(pub(super) Connection);

/// A stream for requests, which the peer has accepted.
#[derive(Debug)]
#[non_exhaustive]
pub struct RequestStream {
    /// The connection, which also carries Raft's messages. It must not be closed.
    pub connection: Connection,
    /// For the requests.
    pub send: SendStream,
    /// For the replies.
    pub recv: RecvStream,
}

/// Why there is no stream for requests.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NoStream {
    /// The peer takes no forwarded requests.
    Unsupported,
    /// The connection or the stream has ended, for this reason.
    Lost(String),
}

impl PeerConnection {
    /// Opens a stream, and waits until the peer has accepted it. The caller sets the time limit.
    ///
    /// # Errors
    /// See [`NoStream`].
    pub async fn open(self) -> Result<RequestStream, NoStream> {
        let connection = self.0;
        let lost = |error: &dyn std::error::Error| {
            let why = connection.close_reason().map_or_else(|| error.to_string(), |reason| explain(&reason));
            NoStream::Lost(format!("connection lost: {why}"))
        };
        let (mut send, mut recv) = connection.open_bi().await.map_err(|error| lost(&error))?;
        // An error shows again at the write.
        let _ = send.set_priority(PRIORITY);
        send.write_all(&MARK).await.map_err(|error| lost(&error))?;
        let mut answer = [0];
        recv.read_exact(&mut answer).await.map_err(|error| lost(&error))?;
        match answer {
            [ACCEPTED] => Ok(RequestStream { connection, send, recv }),
            _ => Err(NoStream::Unsupported),
        }
    }
}

/// Hands a stream that `peer` has begun with [`MARK`] to the service for clients, under the name that the peer would have on
/// a connection of its own.
pub(super) async fn accept(
    shared: &Shared,
    peer: NodeId,
    connection: Connection,
    mut send: SendStream,
    recv: RecvStream,
) {
    let _ = send.set_priority(PRIORITY);
    let service = if shared.forwarding { shared.clients.reserve().await.ok() } else { None };
    let answer = if service.is_some() { ACCEPTED } else { UNSUPPORTED };
    if let (Ok(()), Some(service)) = (send.write_all(&[answer]).await, service) {
        service.send(ClientConnection::of_peer(peer, connection, (send, recv)));
    }
}
