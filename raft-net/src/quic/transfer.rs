//! Snapshots over QUIC: both ends of a transfer. See [`snapshot`](crate::snapshot) for what goes over the wire.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quinn::{Connection, RecvStream, SendStream};
use raft_core::NodeId;
use tokio::runtime::Handle;
use tokio::sync::SemaphorePermit;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::quic::config::Limits;
use crate::quic::endpoint::Shared;
use crate::quic::link::Link;
use crate::quic::metrics::Reject;
use crate::text::harmless;
use crate::wire::close::CloseCode;
use crate::wire::frame::{FrameError, FrameSink};
use crate::wire::snapshot::{
    HEADER_LIMIT, OutgoingSnapshot, REASON_LIMIT, RECEIVED_CHUNK, ReceiveError, SNAPSHOT_CHUNK, SendError,
    SnapshotHeader, SnapshotProgress, SnapshotSink, SnapshotSource, decode_snapshot_header, encode_snapshot_header,
};

/// Stream priority of snapshots. Control messages have 10, entries 0.
const PRIORITY: i32 = -10;
/// With a rate limit: the longest delay that is made up for by sending faster afterwards. So the source may pause for
/// as long now and then without lowering the rate.
const MADE_UP_FOR: Duration = Duration::from_millis(200);
/// The bytes of this much time are sent at once, if the rate is limited.
///
/// They leave at the speed of the network card and queue at the narrowest link, where other traffic waits behind them:
/// 64 KiB take 2.6 ms at 200 Mbit/s.
const BURST: Duration = Duration::from_millis(1);
/// Fewest bytes of a burst, if its chunk has as many: those of a packet.
const LEAST_BURST: usize = 1200;
/// With a rate limit: the bytes of this much time are read at once, if they fit into a chunk.
const READ_AHEAD: Duration = Duration::from_millis(5);
/// Longest time over which one chunk is [spread](SnapshotSource::spread).
const LONGEST_SPREAD: Duration = Duration::from_millis(100);
/// Lowest rate, in bytes a second, that is expected of a receiver that checks and processes a snapshot. It determines
/// how long the sender waits for the last answer.
const SLOWEST_CHECK: u64 = 4 << 20;
/// A connection that carries fewer bytes than this during [`snapshot_stall`](crate::Limits::snapshot_stall) makes no
/// progress with a snapshot. Heartbeats alone have fewer.
const LEAST_PROGRESS: u64 = 32 << 10;

/// Sends a snapshot over the connection that stands at present, and reports how it went.
pub(crate) async fn send(shared: Arc<Shared>, link: Arc<Link>, mut outgoing: OutgoingSnapshot) {
    // First the peer's own limit: so a transfer to a busy peer does not take a place from others while it waits.
    // Neither semaphore is ever closed.
    let _offer = link.offers.acquire().await;
    // More than a few at a time would only slow one another down.
    let place = TransferSlot::new(shared.sending.acquire().await.ok(), &shared);
    outgoing.begin();
    let OutgoingSnapshot { to, header, source, progress, done } = outgoing;
    let source = Reading(Some(source));
    let sent = async {
        let connection = link.connection().ok_or_else(|| SendError::Lost("not connected".into()))?;
        let mut transfer = Sending { shared: &shared, place, connection, source, header: &header, to };
        transfer.run(&progress).await
    };
    done(sent.await);
}

/// A place among the transfers that are allowed at a time ([`Limits::max_snapshots`](crate::Limits::max_snapshots)).
///
/// A transfer that takes longer than `snapshot_turn` gives up its place and goes on without: a slow link holds up no
/// others.
struct TransferSlot<'a> {
    permit: Option<SemaphorePermit<'a>>,
    since: Instant,
    turn: Duration,
}

impl<'a> TransferSlot<'a> {
    fn new(permit: Option<SemaphorePermit<'a>>, shared: &Shared) -> Self {
        TransferSlot { permit, since: Instant::now(), turn: shared.limits.snapshot_turn }
    }

    /// Awaits `work`. Gives up the place if its time ends meanwhile.
    async fn hold_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let left = self.turn.saturating_sub(self.since.elapsed());
        if let Ok(done) = timeout(left, &mut work).await {
            return done;
        }
        self.permit = None;
        work.await
    }
}

/// The source of the snapshot's bytes. `None` while a blocking thread reads from it.
struct Reading(Option<Box<dyn SnapshotSource>>);

impl Drop for Reading {
    /// Drops the source on a thread that may block. If nobody else has the file any more, closing it frees its disk
    /// space, which takes a quarter of a second for each gigabyte.
    fn drop(&mut self) {
        if let (Some(source), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn_blocking(move || drop(source));
        }
    }
}

/// The sink of a snapshot that arrives. `None` once a blocking thread has taken it.
struct Writing(Option<Box<dyn SnapshotSink>>);

impl Writing {
    fn take(mut self) -> Result<Box<dyn SnapshotSink>, ReceiveError> {
        self.0.take().ok_or_else(|| "gone".into())
    }
}

impl Drop for Writing {
    /// Drops the sink of a transfer that broke off on a thread that may block: it may close and remove files.
    fn drop(&mut self) {
        if let (Some(sink), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn_blocking(move || drop(sink));
        }
    }
}

struct Sending<'a> {
    shared: &'a Shared,
    place: TransferSlot<'a>,
    connection: Connection,
    source: Reading,
    header: &'a SnapshotHeader,
    to: NodeId,
}

fn lost(error: impl std::fmt::Display) -> SendError {
    SendError::Lost(harmless(&error.to_string()))
}

impl Sending<'_> {
    async fn run(&mut self, progress: &SnapshotProgress) -> Result<(), SendError> {
        let stall = self.shared.limits.snapshot_stall;
        let opened = timeout(stall, self.connection.open_bi()).await.map_err(|_| SendError::Stalled)?;
        let (mut stream, mut answers) = opened.map_err(lost)?;
        let _ = stream.set_priority(PRIORITY);
        let done = self.talk(&mut stream, &mut answers, progress).await;
        if done.is_err() {
            // A stream that is merely dropped ends, and that would pass for the end of the snapshot.
            let _ = stream.reset(0u32.into());
        }
        done
    }

    async fn talk(
        &mut self,
        stream: &mut SendStream,
        answers: &mut RecvStream,
        progress: &SnapshotProgress,
    ) -> Result<(), SendError> {
        let stall = self.shared.limits.snapshot_stall;
        let mut sink = FrameSink::new();
        if !encode_snapshot_header(self.shared.node, self.to, self.header, &mut sink) {
            return Err(SendError::Refused("what is known of the members does not fit into a header".into()));
        }
        let mut head = Vec::new();
        sink.take_into(&mut head);
        within(stall, stream.write_all_chunks(&mut head)).await?;
        let mut offset = [0; 8];
        read_verdict(answers, stall, Some(&mut offset)).await?;
        let begin = u64::from_le_bytes(offset);
        if begin > self.header.end() {
            return Err(SendError::Nonsense("it has more than there is"));
        }
        progress.reach(begin);
        self.send_from(begin, stream, progress).await.or_else(|error| {
            // The receiver may have refused the rest; its reason is read below.
            if matches!(error, SendError::Lost(_)) && self.connection.close_reason().is_none() {
                Ok(())
            } else {
                Err(error)
            }
        })?;
        let _ = stream.finish();
        // The receiver answers once it has checked the whole snapshot, slowly if clients write meanwhile. After a
        // restart it also checks again what it had before.
        let check = Duration::from_secs(progress.get().1 / SLOWEST_CHECK);
        let patience = stall.saturating_mul(10).saturating_add(check);
        // That time begins when the receiver has it all. An error shows again when the answer is read.
        let drained = drain_until(&self.connection, &self.shared.limits, stream.stopped());
        let _ = self.place.hold_during(drained).await;
        self.place.hold_during(read_verdict(answers, patience, None)).await
    }

    async fn send_from(
        &mut self,
        mut offset: u64,
        stream: &mut SendStream,
        progress: &SnapshotProgress,
    ) -> Result<(), SendError> {
        let mut due = Instant::now();
        let (rate, stall) = (self.shared.limits.snapshot_bytes_per_second, self.shared.limits.snapshot_stall);
        let most = chunk_bytes(rate, stall);
        let mut chunk = vec![0; most];
        while offset < self.header.end() {
            let wanted = usize::try_from(self.header.end() - offset).unwrap_or(usize::MAX).min(most);
            let (read, spread);
            // Reading may wait until the next part of the snapshot has been made.
            let reading = self.source.read(offset, chunk, wanted, self.connection.rtt());
            (chunk, read, spread) = self.place.hold_during(reading).await?;
            // Time that was lost by waiting for the source or the network is made up for only up to `MADE_UP_FOR`.
            due = due.max(Instant::now().checked_sub(MADE_UP_FOR).unwrap_or(due));
            match read {
                0 if self.header.is_growing => break,
                0 => return Err(SendError::Source(io::ErrorKind::UnexpectedEof.into())),
                _ => {}
            }
            if rate > 0 {
                due += Duration::from_secs_f64(read as f64 / rate as f64);
            }
            let begin = Instant::now();
            for (after, burst) in bursts(&chunk[..read], spread.max(due.saturating_duration_since(begin))) {
                if begin.elapsed() < after {
                    tokio::time::sleep_until((begin + after).into()).await;
                }
                drain_until(&self.connection, &self.shared.limits, stream.write_all(burst))
                    .await
                    .ok_or(SendError::Stalled)?
                    .map_err(lost)?;
            }
            offset += read as u64;
            progress.reach(offset);
            if rate > 0 {
                tokio::time::sleep_until(due.into()).await;
            }
        }
        progress.ends_at(offset);
        Ok(())
    }
}

/// Divides `chunk` into bursts that leave evenly over the time `spread`. Each comes with its delay after the first.
fn bursts(chunk: &[u8], spread: Duration) -> impl Iterator<Item = (Duration, &[u8])> {
    let spread = spread.min(LONGEST_SPREAD);
    let count = (spread.div_duration_f64(BURST).round() as u32).min((chunk.len() / LEAST_BURST) as u32).max(1);
    let bytes = chunk.len().div_ceil(count as usize).max(1);
    (0..count).map(move |number| spread * number / count).zip(chunk.chunks(bytes))
}

/// Most bytes that are read at once with a limit of `rate` bytes a second (0: none).
fn chunk_bytes(rate: u64, stall: Duration) -> usize {
    if rate == 0 {
        return SNAPSHOT_CHUNK;
    }
    let ahead = (rate as f64 * READ_AHEAD.as_secs_f64()).max(8192.0);
    // The next chunk is due after half of `stall` at the latest: the receiver gives up when nothing arrives for that long.
    (ahead.min(rate as f64 * stall.as_secs_f64() / 2.0) as usize).clamp(1, SNAPSHOT_CHUNK)
}

impl Reading {
    /// Reads up to `wanted` bytes, on a thread that may wait for the disk. Says how many (0 at the end), and over what
    /// time to spread them.
    async fn read(
        &mut self,
        offset: u64,
        mut chunk: Vec<u8>,
        wanted: usize,
        round_trip: Duration,
    ) -> Result<(Vec<u8>, usize, Duration), SendError> {
        let Some(mut source) = self.0.take() else {
            return Err(SendError::Source(io::Error::other("gone")));
        };
        let read = spawn_blocking(move || {
            source.note_round_trip(round_trip);
            let done = source.read_at(offset, &mut chunk[..wanted])?.min(wanted);
            let spread = source.spread();
            Ok((source, (chunk, done, spread)))
        });
        let (source, read) = read.await.map_err(io::Error::other).flatten().map_err(SendError::Source)?;
        self.0 = Some(source);
        Ok(read)
    }
}

/// Awaits `work`, which waits for what a stream has buffered to be sent. `None` if that has stalled.
///
/// A stream buffers a whole window, and gets more room only when an eighth of that has been read. On a slow link that
/// takes longer than `snapshot_stall`. So the wait goes on while the connection sends, until a window has left.
async fn drain_until<T>(connection: &Connection, limits: &Limits, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    let sent = || connection.stats().udp_tx.bytes;
    let mut before = sent();
    let drained_at = before + u64::from(limits.stream_receive_window);
    loop {
        if let Ok(done) = timeout(limits.snapshot_stall, &mut work).await {
            return Some(done);
        }
        let now = sent();
        if now < before + LEAST_PROGRESS || now > drained_at {
            return None;
        }
        before = now;
    }
}

async fn within<T, E: std::fmt::Display>(
    stall: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, SendError> {
    timeout(stall, work).await.map_err(|_| SendError::Stalled)?.map_err(lost)
}

/// Reads the receiver's answer: yes, followed by the bytes for `behind`; or no, with the reason, which becomes the
/// error.
async fn read_verdict(
    answers: &mut RecvStream,
    patience: Duration,
    behind: Option<&mut [u8]>,
) -> Result<(), SendError> {
    let mut verdict = [0];
    within(patience, answers.read_exact(&mut verdict)).await?;
    match verdict {
        [0] => match behind {
            Some(behind) => within(patience, answers.read_exact(behind)).await,
            None => Ok(()),
        },
        [1] => {
            let mut length = [0; 2];
            within(patience, answers.read_exact(&mut length)).await?;
            let mut reason = vec![0; usize::from(u16::from_le_bytes(length)).min(REASON_LIMIT)];
            within(patience, answers.read_exact(&mut reason)).await?;
            Err(SendError::Refused(harmless(&String::from_utf8_lossy(&reason))))
        }
        _ => Err(SendError::Nonsense("neither yes nor no")),
    }
}

/// Serves a stream on which `peer`, which has `data_dir`, offers a snapshot. The `length` of its header was read already.
pub(crate) async fn receive(
    shared: Arc<Shared>,
    (peer, data_dir): (NodeId, u128),
    connection: Connection,
    mut reply: SendStream,
    mut stream: RecvStream,
    length: usize,
) {
    let _ = reply.set_priority(PRIORITY);
    match receive_checked(&shared, (peer, data_dir), &mut reply, &mut stream, length).await {
        Ok(()) => {
            let _ = reply.write_all(&[0]).await;
        }
        Err(Trouble::Refused(reason)) => {
            tracing::warn!(%peer, %reason, "a snapshot is refused");
            let mut text = reason.to_string();
            text.truncate(text.floor_char_boundary(REASON_LIMIT));
            let length = (text.len() as u16).to_le_bytes();
            let _ = reply.write_all(&[&[1][..], &length, text.as_bytes()].concat()).await;
            let _ = stream.stop(0u32.into());
        }
        // The sender is gone, or tries again.
        Err(Trouble::Gone(reason)) => tracing::info!(%peer, reason = harmless(&reason), "a snapshot broke off"),
        Err(Trouble::Violation(what)) => {
            return shared.reject(&connection, Reject::Malformed, CloseCode::Malformed, &what);
        }
    }
    let _ = reply.finish();
    // Until the sender has read it, or is gone.
    let _ = timeout(shared.limits.snapshot_stall, reply.stopped()).await;
}

enum Trouble {
    Refused(ReceiveError),
    Gone(String),
    /// The peer is broken or hostile.
    Violation(String),
}

impl From<ReceiveError> for Trouble {
    fn from(refusal: ReceiveError) -> Self {
        Trouble::Refused(refusal)
    }
}

impl From<FrameError> for Trouble {
    fn from(error: FrameError) -> Self {
        Trouble::Violation(error.to_string())
    }
}

async fn receive_checked(
    shared: &Shared,
    (peer, data_dir): (NodeId, u128),
    reply: &mut SendStream,
    stream: &mut RecvStream,
    length: usize,
) -> Result<(), Trouble> {
    let header = read_header(shared, peer, stream, length).await?;
    let Some(receiver) = shared.receiver() else {
        return Err(ReceiveError::from("no snapshots are taken here").into());
    };
    let permit = shared
        .receiving
        .try_acquire()
        .map_err(|_| ReceiveError::from("enough snapshots are being received; try again later"))?;
    let mut place = TransferSlot::new(Some(permit), shared);
    let (end, is_growing) = (header.end(), header.is_growing);
    let begin = move || receiver.begin_from(peer, data_dir, &header).map(|(at, sink)| (at, Writing(Some(sink))));
    let (offset, mut sink) = blocking(begin).await?;
    if offset > end {
        return Err(ReceiveError::from("more is here than there is").into());
    }
    reply
        .write_all(&[&[0][..], &offset.to_le_bytes()].concat())
        .await
        .map_err(|error| Trouble::Gone(error.to_string()))?;
    let mut missing = end - offset;
    // A sender that is still making the snapshot may pause for longer. If it is gone, the connection ends anyway.
    let stall = shared.limits.snapshot_stall.saturating_mul(if is_growing { 10 } else { 1 });
    let mut arriving = Arriving { stall, stream, broke_off: None };
    let mut chunk = place.hold_during(arriving.chunk(missing)).await?;
    while !chunk.is_empty() {
        missing -= chunk.len() as u64;
        // The next chunk arrives while this one is written. Both are awaited even if one fails, so that nothing is
        // being written any more when this function returns. But if the connection ends, this task is aborted, and the
        // blocking thread finishes its write later: see `SnapshotReceiver::begin`.
        let written = blocking(move || {
            let mut sink = sink.take()?;
            sink.write(&chunk)?;
            Ok(Writing(Some(sink)))
        });
        let both = async { tokio::join!(written, arriving.chunk(missing)) };
        let (written, next) = place.hold_during(both).await;
        (sink, chunk) = (written?, next?);
    }
    if missing > 0 && !is_growing {
        return Err(Trouble::Gone(format!("{missing} bytes are missing")));
    }
    place.hold_during(blocking(move || sink.take()?.finish())).await?;
    Ok(())
}

async fn read_header(
    shared: &Shared,
    peer: NodeId,
    stream: &mut RecvStream,
    length: usize,
) -> Result<SnapshotHeader, Trouble> {
    let stall = shared.limits.snapshot_stall;
    let gone = |error: SendError| Trouble::Gone(error.to_string());
    if length > HEADER_LIMIT {
        return Err(FrameError::TooLarge { length, limit: HEADER_LIMIT }.into());
    }
    // Grows with what arrives, not with the length that was claimed.
    let mut frame = BytesMut::new();
    while frame.len() < length {
        let part = within(stall, stream.read_chunk(length - frame.len(), true)).await.map_err(gone)?;
        frame.extend_from_slice(&part.ok_or(FrameError::Ended)?.bytes);
    }
    let (from, to, header) = decode_snapshot_header(&frame)?;
    if from != peer || to != shared.node {
        return Err(Trouble::Violation("a snapshot from or for somebody else".into()));
    }
    Ok(header)
}

/// The bytes of a snapshot, as they arrive.
struct Arriving<'a> {
    /// If nothing arrives for this long, the transfer is given up.
    stall: Duration,
    stream: &'a mut RecvStream,
    /// The error with which the stream ended, which it reports only once.
    broke_off: Option<String>,
}

impl Arriving<'_> {
    /// Reads the next chunk; empty at the end of the stream. `missing`: number of bytes that are still to come.
    async fn chunk(&mut self, missing: u64) -> Result<BytesMut, Trouble> {
        // Reads up to one byte more than there should be, to notice a snapshot that does not end.
        let most = usize::try_from(missing.saturating_add(1)).unwrap_or(usize::MAX).min(RECEIVED_CHUNK);
        let mut chunk = BytesMut::with_capacity(most);
        while chunk.len() < most && self.broke_off.is_none() {
            let next = self.stream.read_chunk(most - chunk.len(), true);
            let next = tokio::select! {
                biased;
                next = within(self.stall, next) => next,
                () = std::future::ready(()), if chunk.len() >= SNAPSHOT_CHUNK => break,
            };
            match next {
                Ok(Some(part)) => chunk.extend_from_slice(&part.bytes),
                Ok(None) => break,
                Err(error) => self.broke_off = Some(error.to_string()),
            }
        }
        match &self.broke_off {
            // What arrived before the error is returned first: it is of use for another attempt.
            Some(why) if chunk.is_empty() => Err(Trouble::Gone(why.clone())),
            _ if chunk.len() as u64 > missing => Err(Trouble::Violation("a snapshot goes on after its end".into())),
            _ => Ok(chunk),
        }
    }
}

/// Runs `work` on a thread that may wait for the disk.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ReceiveError> + Send + 'static,
) -> Result<T, Trouble> {
    match spawn_blocking(work).await {
        Ok(done) => done.map_err(Trouble::Refused),
        Err(panic) => Err(Trouble::Refused(panic.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_is_spread_in_bursts_of_a_millisecond() {
        let of = |bytes: usize, spread: Duration| -> Vec<_> {
            bursts(&vec![0; bytes], spread).map(|(after, burst)| (after.as_micros(), burst.len())).collect()
        };
        assert_eq!(of(1000, Duration::ZERO), [(0, 1000)]);
        assert_eq!(of(10_000, Duration::from_micros(3300)), [(0, 3334), (1100, 3334), (2200, 3332)]);
        assert_eq!(of(3000, BURST * 4), [(0, 1500), (2000, 1500)]);
        assert_eq!(of(200_000, Duration::MAX).last(), Some(&(99_000, 2000)));
    }

    #[test]
    fn a_limited_rate_makes_small_chunks() {
        let chunks = [0, 1 << 30, 4_000_000, 1_000_000, 100].map(|rate| chunk_bytes(rate, Duration::from_secs(10)));
        assert_eq!(chunks, [SNAPSHOT_CHUNK, SNAPSHOT_CHUNK, 20_000, 8192, 500]);
    }
}
