//! One connection at the port: reads its frames, and writes the replies that come back.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream, VarInt};
use raft_net::ClientConnection;
use raft_node_api::protocol::{CLOSE_TOO_MANY, FRAME_HEADER, Frame, FrameError, FrameReader};
use tokio::sync::mpsc;

use super::dispatch::{Arrivals, Port};
use super::sink::{Closing, ConnectionSink, SHARE, Tracker};
use super::ticket::Caller;
use crate::base::requests::reply::ReplySink as _;

/// How long a connection may wait for its turn to send a large request, before that request is refused. A client that
/// hears nothing for half a second gives up the connection, with all other requests on it.
const TURN_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a new connection waits for a place. A connection that it has displaced may not have left yet.
const PLACE_TIMEOUT: Duration = Duration::from_millis(100);

const CLOSE_DONE: VarInt = VarInt::from_u32(0);
const CLOSE_PROTOCOL: VarInt = VarInt::from_u32(1);

impl Port {
    /// Serves the connections that arrive on `clients`, until that channel closes. To be spawned on the node's runtime.
    pub(crate) async fn run(self, mut clients: mpsc::Receiver<ClientConnection>) {
        let port = Arc::new(self);
        while let Some(client) = clients.recv().await {
            let port = port.clone();
            tokio::spawn(async move { port.serve_within_limit(client).await });
        }
    }

    async fn serve_within_limit(&self, client: ClientConnection) {
        if ClientConnection::node_named(&client.name).is_some() {
            return self.serve(client).await;
        }
        let Ok(_permit) = tokio::time::timeout(PLACE_TIMEOUT, self.connections.acquire()).await else {
            tracing::warn!(client = client.name, limit = self.limits.connections, "too many client connections");
            return client.connection.close(CLOSE_TOO_MANY.into(), b"too many connections");
        };
        self.serve(client).await;
    }

    async fn serve(&self, mut client: ClientConnection) {
        let activity = client.report_activity();
        let ClientConnection { connection, name, stream, .. } = client;
        // A peer's connection also carries Raft's messages, so there only the stream ends.
        let is_own_connection = stream.is_none();
        let close = |code, reason: &[u8]| {
            if is_own_connection {
                connection.close(code, reason);
            }
        };
        let stream = if is_own_connection { only_stream(&connection).await } else { stream };
        let Some((send, recv)) = stream else { return };
        let allowance = self.clients.allowance(&name, self.limits.in_flight);
        let groups = self.groups.clone();
        let sink =
            ConnectionSink::new(allowance, self.limits.reply_bytes, Arc::new(move |id| groups.address(id)), activity);
        let address = connection.remote_address();
        let service = self.service.clone();
        let tracker = Tracker::new(&name, address, Box::new(move |request| service.summarize(request)));
        let sink = Arc::new(sink.with_tracker(tracker));
        let caller = Arc::new(Caller { name: name.clone(), address, sink: sink.clone() });
        let _closing = Closing(sink.clone());
        let mut writer = tokio::spawn(write_replies(sink.clone(), send));
        match self.read_requests(&connection, recv, &caller).await {
            Ok(()) => {
                // The client has sent all it wants: it gets its replies, unless it goes away.
                tokio::select! {
                    () = sink.idle() => sink.finish(),
                    _ = connection.closed() => sink.close(),
                }
                // An error would be the writer's panic. The connection is closed in any case.
                let _ = (&mut writer).await;
                close(CLOSE_DONE, b"done");
            }
            Err(ReadFailure::Protocol(error)) => {
                tracing::warn!(client = name, %error, "closing a client connection");
                close(CLOSE_PROTOCOL, error.to_string().as_bytes());
            }
            Err(ReadFailure::Lost(error)) => {
                tracing::debug!(client = name, %error, "client connection lost");
                // When only the stream is gone, the connection is of no use.
                close(CLOSE_PROTOCOL, error.as_bytes());
            }
        }
        writer.abort();
    }

    async fn read_requests(
        &self,
        connection: &Connection,
        mut recv: RecvStream,
        caller: &Arc<Caller>,
    ) -> Result<(), ReadFailure> {
        let sink = &caller.sink;
        // The longest command, with its group (8 bytes) or, for a query, the consistency as well (1 byte).
        let mut reader = FrameReader::new(self.limits.request_bytes.saturating_add(FRAME_HEADER + 9));
        let mut chunks = [const { Bytes::new() }; 32];
        let mut arrivals = Arrivals::default();
        let mut turn = None;
        loop {
            let takes_replies = tokio::select! {
                biased;
                takes_replies = sink.room() => takes_replies,
                // While there is no room nothing is read, which would notice that the connection is gone.
                reason = connection.closed() => return Err(ReadFailure::Lost(reason.to_string())),
            };
            if !takes_replies {
                return Err(ReadFailure::Lost("the client takes no replies".into()));
            }
            if !arrivals.fill(&mut reader)? {
                if reader.part_len() > SHARE && turn.is_none() {
                    turn = tokio::select! {
                        turn = tokio::time::timeout(TURN_TIMEOUT, sink.turn()) => turn.ok(),
                        reason = connection.closed() => return Err(ReadFailure::Lost(reason.to_string())),
                    };
                    if turn.is_none()
                        && let Some(id) = reader.skip_frame()
                    {
                        sink.refuse(&[id]);
                        sink.flush();
                    }
                }
                sink.activity().set_unfinished(reader.has_part());
                let read = recv.read_chunks(&mut chunks).await.map_err(|e| ReadFailure::Lost(e.to_string()))?;
                let Some(count) = read else { return Ok(()) };
                sink.activity().count_bytes(chunks[..count].iter().map(Bytes::len).sum());
                chunks[..count].iter_mut().for_each(|c| reader.push(&std::mem::take(c)));
                arrivals.fill(&mut reader)?;
            }
            // The turn ends with the large request: what follows may wait until the client has taken replies.
            turn = turn.filter(|_| reader.part_len() > SHARE);
            self.dispatch(&mut arrivals, caller).await;
        }
    }
}

/// The first stream of a client's own connection. A second one ends the connection.
async fn only_stream(connection: &Connection) -> Option<(SendStream, RecvStream)> {
    // QUIC announces a stream with its first data: here, with the first request. A client may connect long before
    // it has any, and its connection counts like all others.
    let first = connection.accept_bi().await.ok()?;
    let another = connection.clone();
    tokio::spawn(async move {
        // A second stream would not be read, and what comes on it would stay in memory.
        if another.accept_bi().await.is_ok() {
            another.close(CLOSE_PROTOCOL, b"one stream is enough");
        }
    });
    Some(first)
}

/// Why reading from a client ended before the client wanted it to.
enum ReadFailure {
    Protocol(FrameError),
    Lost(String),
}

impl From<FrameError> for ReadFailure {
    fn from(error: FrameError) -> Self {
        ReadFailure::Protocol(error)
    }
}

/// Longest request that is skipped and refused, in bytes. A frame that claims to be longer is taken for nonsense, and
/// ends the connection.
const MAX_SKIPPED: usize = 1 << 30;

impl Arrivals {
    /// Takes all complete requests, and skips those that are too long. Returns whether there are any.
    fn fill(&mut self, reader: &mut FrameReader) -> Result<bool, FrameError> {
        loop {
            match reader.next_frame() {
                Ok(Some(frame)) => {
                    let Frame { id, .. } = frame;
                    match frame.into_request() {
                        Err(FrameError::TooLong { length, limit }) => self.too_long.push((id, length, Some(limit))),
                        request => self.requests.push((id, request?)),
                    }
                }
                Ok(None) => break,
                // The connection goes on: there are other requests on it.
                Err(FrameError::TooLong { length, .. }) if length <= MAX_SKIPPED => match reader.skip_frame() {
                    Some(id) => self.too_long.push((id, length, None)),
                    None => break,
                },
                Err(error) => return Err(error),
            }
        }
        Ok(!self.requests.is_empty() || !self.too_long.is_empty())
    }
}

async fn write_replies(sink: Arc<ConnectionSink>, mut send: SendStream) {
    while let Some(bytes) = sink.take().await {
        let unread = sink.activity().awaiting();
        let mut rest = [bytes];
        while !rest[0].is_empty() {
            // The reader notices that the connection is gone.
            let Ok(written) = send.write_chunks(&mut rest).await else { return sink.close() };
            unread.activity().count_bytes(written.bytes);
        }
    }
    let _unread = sink.activity().awaiting();
    if send.finish().is_ok() {
        // Until the client has it all, or is gone; either way there is nothing left to do.
        let _ = send.stopped().await;
    }
}
