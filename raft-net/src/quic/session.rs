//! A connection between two nodes at work: two streams out, two streams in, one task each; one more for each snapshot;
//! and a stream in each direction for forwarded requests.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use quinn::{Connection, ConnectionError, RecvStream, SendStream};
use raft_core::NodeId;
use tokio::task::JoinSet;

use crate::quic::endpoint::{Shared, origin};
use crate::quic::fair::SendDepth;
use crate::quic::founding::{self, Heard};
use crate::quic::link::{Link, Session, Stopped};
use crate::quic::metrics::{Reject, bump};
use crate::quic::refusal::{Outage, Refusal};
use crate::quic::{requests, statement, tcp, transfer};
use crate::tls::explain::explain;
use crate::tls::pair::Shown;
use crate::transport::Inbound;
use crate::wire::close::CloseCode;
use crate::wire::codec::Channel;
use crate::wire::frame::{FrameError, LENGTH_BYTES};
use crate::wire::incarnation::{Incarnation, Unwelcome};
use crate::wire::stream::{Batches, StreamReader, Violation};

/// Most pieces of a stream that are read at a time. QUIC delivers one for each packet.
const PIECES: usize = 64;

/// How a connection with a peer ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The peer was admitted, and ended the connection for none of the reasons below.
    Served,
    /// Lost before the peer was admitted, or closed by the peer with [`CloseCode::CannotTell`].
    Lost,
    /// One end refused the other: dialling again at once would end the same way.
    Refused,
    /// The peer has replaced the connection by a newer one.
    Replaced,
}

/// Serves an authenticated connection to `link`'s peer until it ends. The end that has accepted the connection has
/// `heard` of the peer's founding already, and knows what the peer has `shown` after the handshake.
pub(crate) async fn run(
    shared: &Arc<Shared>,
    link: &Arc<Link>,
    connection: Connection,
    heard: Option<Heard>,
    shown: Option<Shown>,
) -> Outcome {
    let metrics = &shared.metrics;
    let session = Arc::new(Session::new(connection.clone(), shared, link.peer));
    metrics.add_peer(&connection);
    let mut tasks = JoinSet::new();
    let own = shared.founding.own.subscribe();
    let first = *own.borrow();
    if let Some(stream) = founding::state(&connection, first, shared.limits.handshake_timeout).await {
        tasks.spawn(founding::state_changes(stream, own));
    }
    for channel in [Channel::Control, Channel::Append] {
        tasks.spawn(write(shared.clone(), link.clone(), session.clone(), channel));
    }
    let heard = if heard.is_some() { Ok(heard) } else { founding::hear(shared, &connection, link.peer).await };
    let reason = match heard {
        Ok(heard) => {
            if let Some(heard) = heard {
                session.stated.send_replace(heard.stated);
                tasks.spawn(heard.follow(session.stated.clone()));
            }
            let shown = shown.unwrap_or_else(|| Shown::one(statement::chain(&connection)));
            accept_streams(shared, link, &session, &shown, &mut tasks).await
        }
        Err(founding::Closed) => connection.closed().await,
    };
    tasks.shutdown().await;
    let was_current = link.uninstall(&session);
    bump(&metrics.dropped_disconnected, session.stranded());
    metrics.retire(&connection);
    let refusal = Refusal::of(&reason);
    // With TLS 1.3, the dialler's handshake ends before the other end has checked its certificate: the alert comes
    // later.
    if !session.is_proven() && is_alert(&reason) && link.alerts.admit().is_some() {
        tracing::warn!(peer = %link.peer, reason = explain(&reason), "it does not accept this node's certificate");
    }
    if was_current {
        bump(&metrics.disconnects, 1);
        metrics.peers_connected.fetch_sub(1, std::sync::atomic::Ordering::Relaxed);
        if refusal.is_none() {
            tracing::info!(peer = %link.peer, reason = explain(&reason), "disconnected");
        }
        let _ = shared.inbound.send(Inbound::LinkReset { peer: link.peer }).await;
    }
    // Reported even if this session was never the current one; but not if the peer is connected by another session.
    if let Some(refusal) = refusal.filter(|_| link.connection().is_none()) {
        shared.refused(link, refusal).await;
    }
    if reason == ConnectionError::LocallyClosed || CloseCode::is_refusal(&reason) {
        Outcome::Refused
    } else if CloseCode::Replaced.is_reason(&reason) {
        Outcome::Replaced
    } else if session.is_proven() && !CloseCode::CannotTell.is_reason(&reason) {
        Outcome::Served
    } else {
        Outcome::Lost
    }
}

/// Gives each stream that the peer opens a task. Returns why the connection has ended.
async fn accept_streams(
    shared: &Arc<Shared>,
    link: &Arc<Link>,
    session: &Arc<Session>,
    shown: &Shown,
    tasks: &mut JoinSet<()>,
) -> ConnectionError {
    let connection = &session.connection;
    let mut patience = pin!(tokio::time::sleep(shared.limits.handshake_timeout));
    let mut revoked = pin!(statement::revoked(shared.tls.subscribe(), shown));
    let mut secret_refused = pin!(statement::secret_refused(shared.tls.subscribe(), shown, || link.address()));
    let mut moved = pin!(is_at_former_host(shared, link, shown));
    let mut conflict = pin!(founding::end_on_conflict(shared, connection, link.peer, session.stated.subscribe()));
    let mut tunnel_lost = pin!(shared.endpoints.tunnels.lost(connection.remote_address()));
    loop {
        tokio::select! {
            () = &mut tunnel_lost => {
                let reason = connection.close_reason().unwrap_or(ConnectionError::Reset);
                CloseCode::Shutdown.close(connection, "the TCP connection has ended");
                break reason;
            }
            () = &mut conflict => break ConnectionError::LocallyClosed,
            () = &mut moved => {
                let detail = format!("node {} has moved to {}", link.peer, link.address());
                shared.reject(connection, Reject::Unnamed, CloseCode::Unnamed, &detail);
                break ConnectionError::LocallyClosed;
            }
            () = &mut revoked => {
                shared.cut_off_revoked(connection);
                break ConnectionError::LocallyClosed;
            }
            () = &mut secret_refused => {
                shared.cut_off_secret(connection);
                break ConnectionError::LocallyClosed;
            }
            // Until this session is the current one, `Link::stop` does not close it.
            () = link.stopped(), if !session.is_proven() => {
                CloseCode::CannotTell.close(connection, "no longer a peer, or shutting down");
                break ConnectionError::LocallyClosed;
            }
            () = &mut patience, if !session.is_proven() => {
                // The peer may have been admitted since the loop was last here.
                if !session.is_proven() {
                    CloseCode::Malformed.close(connection, "it does not say which node it is");
                    break ConnectionError::LocallyClosed;
                }
            }
            stream = connection.accept_uni() => match stream {
                Ok(stream) => {
                    tasks.spawn(read_or_cut_off(shared.clone(), link.clone(), session.clone(), stream));
                }
                Err(reason) => break reason,
            },
            stream = connection.accept_bi() => match stream {
                Ok((reply, stream)) => {
                    // QUIC allows such a stream only once the session is in use.
                    let Some(&data_dir) = session.in_use.get() else { continue };
                    tasks.spawn(serve_stream(shared.clone(), (link.peer, data_dir), connection.clone(), reply, stream));
                }
                Err(reason) => break reason,
            },
            Some(_) = tasks.join_next() => {}
        }
    }
}

/// Serves a bidirectional stream of `peer`, which has `data_dir`. Its first bytes say whether it is for requests or a snapshot.
async fn serve_stream(
    shared: Arc<Shared>,
    (peer, data_dir): (NodeId, u128),
    connection: Connection,
    reply: SendStream,
    mut stream: RecvStream,
) {
    let mut head = [0; LENGTH_BYTES];
    let Ok(Ok(())) = tokio::time::timeout(shared.limits.snapshot_stall, stream.read_exact(&mut head)).await else {
        return;
    };
    if head == requests::MARK {
        requests::accept(&shared, peer, connection, reply, stream).await;
    } else {
        transfer::receive(shared, (peer, data_dir), connection, reply, stream, u32::from_le_bytes(head) as usize).await;
    }
}

/// Returns when the peer's certificate does not name the host of its committed address. A change of the address that is
/// not committed yet may need this connection to be committed.
async fn is_at_former_host(shared: &Shared, link: &Link, shown: &Shown) {
    let mut committed = shared.addresses_committed.subscribe();
    let tls = shared.tls.borrow().clone();
    let Some(hosts) = tls.hosts_for(shown) else { return std::future::pending().await };
    while hosts.is_for(&shown.for_server, &link.address()) {
        // The sender lives as long as `shared`.
        let _ = committed.changed().await;
    }
}

/// Whether the other end has closed the connection with a TLS alert (RFC 9001, section 4.8).
fn is_alert(reason: &ConnectionError) -> bool {
    matches!(reason, ConnectionError::ConnectionClosed(close) if (0x100..0x200).contains(&u64::from(close.error_code)))
}

/// Makes `session` the current one, and closes the one before. Reports the link reset.
///
/// Only for a peer that has passed the [`PeerCheck`](crate::PeerCheck): otherwise a node with the same id and another
/// data directory could cut off the real one.
async fn put_in_use(shared: &Shared, link: &Link, session: &Arc<Session>, data_dir: u128) -> Result<(), Stopped> {
    let (metrics, connection) = (&shared.metrics, &session.connection);
    let begin = async || {
        match link.install(session)? {
            Some(old) => {
                bump(&metrics.disconnects, 1);
                CloseCode::Replaced.close(&old.connection, "there is a newer connection");
            }
            None => bump(&metrics.peers_connected, 1),
        }
        bump(&metrics.connects, 1);
        *link.outage.lock() = Outage::default();
        let how = if tcp::is_tunnel(connection.remote_address()) { " over TCP" } else { "" };
        if link.is_refused() {
            tracing::debug!(peer = %link.peer, address = %origin(connection), "connected{how}");
        } else {
            tracing::info!(peer = %link.peer, address = %origin(connection), "connected{how}");
        }
        // An error means that nobody listens any more: the node is going down.
        let _ = shared.inbound.send(Inbound::LinkReset { peer: link.peer }).await;
        Ok(data_dir)
    };
    // Waits if the other stream's reader is doing this: so the link reset comes before the messages of both.
    session.in_use.get_or_try_init(begin).await?;
    // From now on the peer may open streams for snapshots, and one for its requests.
    connection.set_max_concurrent_bi_streams((shared.limits.snapshot_streams() + 1).into());
    Ok(())
}

/// Writes the queue of `channel` to its stream, until the connection ends.
///
/// The append stream is opened only once the peer has been admitted: so it tells the peer that it was.
async fn write(shared: Arc<Shared>, link: Arc<Link>, session: Arc<Session>, channel: Channel) {
    let lane = session.lane(channel);
    if channel == Channel::Append {
        session.let_in().await;
    }
    let Ok(mut stream) = session.connection.open_uni().await else { return };
    // Heartbeats, votes and acknowledgements go ahead of entries; snapshots will come last.
    let _ = stream.set_priority(match channel {
        Channel::Control => 10,
        Channel::Append => 0,
    });
    let mut batch = Vec::new();
    let mut depth = SendDepth::default();
    loop {
        if depth.is_deep(&session.connection) && lane.is_contended() {
            depth.drained(&session.connection, &stream).await;
        }
        let frames = lane.take(&mut batch).await;
        depth.track(&mut batch);
        let bytes: usize = batch.iter().map(Bytes::len).sum();
        shared.metrics.flow_out(channel).add(frames, bytes as u64);
        bump(&link.sent_bytes, bytes as u64);
        let mut rest = &mut batch[..];
        while !rest.is_empty() {
            match stream.write_chunks(rest).await {
                Ok(written) => {
                    lane.written(written.bytes);
                    rest = &mut rest[written.chunks..];
                }
                Err(error) => {
                    // Either the connection is closed, and its reason must not be overwritten; or the peer has stopped
                    // this stream, and the connection is of no use without it.
                    if session.connection.close_reason().is_none() {
                        CloseCode::Malformed.close(&session.connection, &error.to_string());
                    }
                    return;
                }
            }
        }
        batch.clear();
    }
}

async fn read_or_cut_off(shared: Arc<Shared>, link: Arc<Link>, session: Arc<Session>, stream: RecvStream) {
    let (reject, code, detail) = match read(&shared, &link, &session, stream).await {
        Ok(()) => return,
        Err(Violation::Frame(error @ FrameError::TooLarge { .. })) => {
            (Reject::FrameTooLarge, CloseCode::FrameTooLarge, error.to_string())
        }
        Err(Violation::Frame(error)) => (Reject::Malformed, CloseCode::Malformed, error.to_string()),
        Err(Violation::Stream(what)) => (Reject::Malformed, CloseCode::Malformed, what.to_owned()),
        Err(Violation::Unwelcome(Unwelcome::Another(why))) => {
            (Reject::WrongIncarnation, CloseCode::WrongIncarnation, why)
        }
        Err(Violation::Unwelcome(Unwelcome::CannotTell(why))) => (Reject::Busy, CloseCode::CannotTell, why),
        Err(Violation::Misaddressed) => {
            (Reject::Misaddressed, CloseCode::Misaddressed, "message from or for somebody else".to_owned())
        }
    };
    shared.reject_node(&session.connection, (&shared.cluster, link.peer), reject, code, &detail);
}

/// Runs the [`PeerCheck`](crate::PeerCheck) on a thread that may wait for the disk.
async fn check_peer(shared: &Shared, link: &Link, incarnation: Incarnation) -> Result<(), Unwelcome> {
    let (check, peer) = (shared.peer_check.clone(), link.peer);
    let checked = tokio::task::spawn_blocking(move || (check.0)(peer, &incarnation)).await;
    checked.unwrap_or_else(|_| Err(Unwelcome::CannotTell("the check did not come to an end".to_owned())))
}

/// Reads one stream until the connection ends.
async fn read(shared: &Shared, link: &Link, session: &Arc<Session>, mut stream: RecvStream) -> Result<(), Violation> {
    let mut reader =
        StreamReader::new(link.peer, shared.node, shared.limits.max_control_frame, shared.limits.max_append_frame);
    let mut pieces: [Bytes; PIECES] = std::array::from_fn(|_| Bytes::new());
    // Set by the preface, which comes before all messages.
    let mut data_dir = 0;
    loop {
        let count = match stream.read_chunks(&mut pieces).await {
            Ok(Some(count)) => count,
            Err(quinn::ReadError::ConnectionLost(_)) => return Ok(()),
            // These streams live as long as their connection.
            Ok(None) | Err(_) => return Err(FrameError::Ended.into()),
        };
        let mut batches = Batches::default();
        let (before, mut about) = (reader.channel(), Bytes::new());
        for piece in &mut pieces[..count] {
            let mut claimed = None;
            let pushed = reader.push(std::mem::take(piece), &mut batches, |preface| {
                claimed = Some(preface);
                Ok(())
            });
            if let Some(preface) = claimed {
                (about, data_dir) = (preface.about, preface.incarnation.data_dir);
                check_peer(shared, link, preface.incarnation).await.map_err(Violation::Unwelcome)?;
                shared.turned_away.lock().forget(&shared.cluster, link.peer);
                if !session.open(preface.channel) {
                    return Err(Violation::Stream("a second stream for one channel"));
                }
            }
            pushed?;
        }
        if before.is_none() && reader.channel().is_some() && put_in_use(shared, link, session, data_dir).await.is_err()
        {
            CloseCode::Removed.close(&session.connection, "no longer a peer");
            return Ok(());
        }
        if before.is_none() && reader.channel() == Some(Channel::Append) {
            shared.accepted(link).await;
        }
        if !about.is_empty() {
            // An error means that nobody listens any more: the node is going down.
            let _ = shared.inbound.send(Inbound::About { peer: link.peer, about }).await;
        }
        if let Some(channel) = reader.channel() {
            shared.metrics.flow_in(channel).add(batches.frames, batches.bytes);
            bump(&link.received_bytes, batches.bytes);
        }
        for (group, messages) in batches.groups {
            // When the core does not keep up we wait here, QUIC's windows fill, and the sender waits in turn.
            if shared.inbound.send(Inbound::Messages { group, data_dir, messages }).await.is_err() {
                return Ok(());
            }
        }
    }
}
