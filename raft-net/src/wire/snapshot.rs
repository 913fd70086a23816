//! Snapshot transfers between nodes: what sender and receiver implement, and the wire format.
//!
//! A snapshot travels on a bidirectional QUIC stream of its own, of the lowest priority:
//!
//! ```text
//! sender     frame with a header: from, to, term, epoch, last entry, id, size, membership
//! receiver   0 u8, offset u64 LE   (it has the bytes before that one)   or a refusal: 1 u8, length u16 LE, reason
//! sender     the bytes from the offset to the end, then the end of the stream
//! receiver   0 u8                  (all is there and has been checked)  or a refusal
//! ```
//!
//! A snapshot can be sent while it is still being made. Then its size is an estimate, and marked as such by the highest bit; it ends where the stream does.
//!
//! The sender holds one chunk in memory, the receiver two, and QUIC its windows: the slower end sets the pace.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut};
use raft_core::{GroupId, LogId, LogIndex, Membership, NodeId, SnapshotMeta, Term};

use crate::wire::frame::{FRAME_HEADER, FrameError, FrameSink, LENGTH_BYTES};

/// Most bytes that are read and sent in one go.
pub const SNAPSHOT_CHUNK: usize = 64 << 10;
/// Most bytes that a [`SnapshotSink`] is given in one go, while the next ones arrive.
///
/// It gets more than a [`SNAPSHOT_CHUNK`] only if they have arrived already. A sink syncs each chunk: large ones let it
/// keep up with a fast sender, and small ones delay the other syncs on its disk less.
pub const RECEIVED_CHUNK: usize = 256 << 10;
/// Longest header, in bytes. Nearly all of it is the membership.
pub(crate) const HEADER_LIMIT: usize = 1 << 20;
/// Longest reason for a refusal, in bytes.
pub(crate) const REASON_LIMIT: usize = 1 << 10;
/// Frame kind of the header. Shares its numbers with the kinds of [`codec`](crate::decode): never reuse one.
const KIND: u8 = 16;
/// Flag in the size field: the snapshot is still being made.
const GROWING: u64 = 1 << 63;

/// What a sender says about a snapshot before it sends it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// The group whose state it is.
    pub group: GroupId,
    /// The sender's term when it was asked to send.
    pub term: Term,
    /// The receiver's epoch, as in [`AppendEntries::epoch`](raft_core::AppendEntries::epoch); to be echoed.
    pub epoch: u64,
    /// The last entry that the snapshot contains, and the membership at that entry.
    pub meta: SnapshotMeta,
    /// Identifies the content: a transfer that broke off is resumed only with the same id.
    pub id: u64,
    /// Size in bytes; an estimate if `is_growing`.
    pub size: u64,
    /// The snapshot is still being made: it ends where its source does.
    pub is_growing: bool,
}

impl SnapshotHeader {
    /// Offset at which the snapshot ends; [`u64::MAX`] while that is not known.
    pub(crate) fn end(&self) -> u64 {
        if self.is_growing { u64::MAX } else { self.size }
    }
}

/// Why a snapshot did not arrive.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// There is no connection to the receiver, or it was lost. Try again when there is one.
    #[error("the connection to the receiver is gone: {0}")]
    Lost(String),
    /// The receiver does not want the snapshot, or has found it damaged.
    #[error("the receiver refuses: {0}")]
    Refused(String),
    /// Nothing has moved for [`Limits::snapshot_stall`](crate::Limits::snapshot_stall).
    #[error("the transfer has stalled")]
    Stalled,
    /// The bytes to be sent cannot be read.
    #[error("the snapshot cannot be read: {0}")]
    Source(#[source] io::Error),
    /// The receiver's answer cannot be understood.
    #[error("the receiver's answer makes no sense: {0}")]
    Nonsense(&'static str),
    /// This transport cannot send snapshots.
    #[error("this transport cannot send snapshots")]
    Unsupported,
}

/// The bytes of a snapshot to be sent. Called on threads that may block.
pub trait SnapshotSource: Send {
    /// Reads from `offset` on into `buf`, and returns the number of bytes; 0 at the end. If the snapshot is
    /// [growing](SnapshotHeader::is_growing), waits for the next bytes.
    ///
    /// A source can limit its rate by waiting here. It should then also say how to [`spread`](Self::spread) the bytes.
    ///
    /// # Errors
    /// The bytes cannot be read, or will never be there: the transfer ends.
    fn read_at(&mut self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;

    /// The time over which the bytes of the last [`read_at`](Self::read_at) should leave, in small bursts. By default they
    /// are sent at once, and other traffic on the link waits behind all of them.
    ///
    /// It is a hint, and no limit: the next read may come earlier. QUIC follows it for up to 100 ms.
    fn spread(&self) -> Duration {
        Duration::ZERO
    }

    /// Tells the smoothed round-trip time to the receiver (RFC 9002, section 5.3), which does not include its disk. It
    /// grows when the snapshot fills a link, and a source that limits its rate can then lower it.
    ///
    /// QUIC calls this before each [`read_at`](Self::read_at); another transport need not call it at all.
    fn note_round_trip(&mut self, _round_trip: Duration) {}

    /// Size in bytes of a snapshot that [was growing](SnapshotHeader::is_growing) and is complete by now. Called when
    /// its transfer begins; must not block.
    fn size(&self) -> Option<u64> {
        None
    }
}

/// Why a snapshot is refused; the sender is told.
pub type ReceiveError = Box<dyn std::error::Error + Send + Sync>;

/// Accepts snapshots from other nodes. Called on threads that may block.
pub trait SnapshotReceiver: Send + Sync + fmt::Debug {
    /// `from` offers a snapshot. Returns how many of its bytes are here already, and what takes the rest.
    ///
    /// If an earlier transfer ended with its connection, its [`SnapshotSink`] may still be writing. Refuse the snapshot
    /// until that sink has been dropped.
    ///
    /// # Errors
    /// The snapshot is refused.
    fn begin(&self, from: NodeId, header: &SnapshotHeader) -> Result<(u64, Box<dyn SnapshotSink>), ReceiveError>;

    /// [`begin`](Self::begin), with the data directory of the sender, as in
    /// [`Inbound::Messages`](crate::Inbound::Messages): by the time the snapshot has arrived, another node may have been
    /// admitted under its id. QUIC calls this one. The default implementation ignores `data_dir`.
    ///
    /// # Errors
    /// The snapshot is refused.
    fn begin_from(
        &self,
        from: NodeId,
        data_dir: u128,
        header: &SnapshotHeader,
    ) -> Result<(u64, Box<dyn SnapshotSink>), ReceiveError> {
        let _ = data_dir;
        self.begin(from, header)
    }
}

/// Takes the bytes of one snapshot, in order. If it is dropped unfinished, the bytes may serve to resume the transfer.
pub trait SnapshotSink: Send {
    /// Takes the next bytes.
    ///
    /// # Errors
    /// The bytes cannot be stored: the transfer ends.
    fn write(&mut self, chunk: &[u8]) -> Result<(), ReceiveError>;

    /// Called when all bytes are here. Checks the snapshot.
    ///
    /// # Errors
    /// The snapshot is damaged, or cannot be taken over.
    fn finish(self: Box<Self>) -> Result<(), ReceiveError>;
}

/// Progress of a transfer.
#[derive(Debug, Default)]
pub struct SnapshotProgress {
    moved: AtomicU64,
    total: AtomicU64,
}

impl SnapshotProgress {
    /// A transfer of `total` bytes that has not begun; 0 if the size is not known yet.
    pub fn of(total: u64) -> Arc<Self> {
        Arc::new(SnapshotProgress { moved: AtomicU64::new(0), total: AtomicU64::new(total) })
    }

    /// Notes that the bytes before `offset` have been sent, or received.
    pub fn reach(&self, offset: u64) {
        self.moved.store(offset, Ordering::Relaxed);
    }

    /// Sets the size in bytes.
    pub fn ends_at(&self, total: u64) {
        self.total.store(total, Ordering::Relaxed);
    }

    /// Whether all bytes have been sent, or received.
    pub fn is_complete(&self) -> bool {
        let (moved, total) = self.get();
        moved == total && total > 0
    }

    /// Bytes sent or received, and the size in bytes: 0 while it is not known, since the snapshot is still being made.
    pub fn get(&self) -> (u64, u64) {
        (self.moved.load(Ordering::Relaxed), self.total.load(Ordering::Relaxed))
    }
}

/// A snapshot to be sent.
pub struct OutgoingSnapshot {
    /// The receiver.
    pub to: NodeId,
    /// What the receiver is told first.
    pub header: SnapshotHeader,
    /// The bytes of the snapshot.
    pub source: Box<dyn SnapshotSource>,
    /// Updated during the transfer.
    pub progress: Arc<SnapshotProgress>,
    /// Called exactly once, from any thread. `Ok`: the receiver has the whole snapshot, and has checked it.
    pub done: Box<dyn FnOnce(Result<(), SendError>) + Send>,
}

impl OutgoingSnapshot {
    /// Called when the transfer begins. If the snapshot was completed while it waited, its size is known now.
    pub(crate) fn begin(&mut self) {
        if let Some(size) = self.source.size().filter(|_| self.header.is_growing) {
            (self.header.size, self.header.is_growing) = (size, false);
            self.progress.ends_at(size);
        }
    }
}

impl fmt::Debug for OutgoingSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutgoingSnapshot").field("to", &self.to).field("header", &self.header).finish_non_exhaustive()
    }
}

/// Appends the header as one frame. `false`, with nothing appended, when it is too long.
pub fn encode_snapshot_header(from: NodeId, to: NodeId, header: &SnapshotHeader, sink: &mut FrameSink) -> bool {
    let SnapshotHeader { group, term, epoch, ref meta, id, size, is_growing } = *header;
    let size = size.min(GROWING - 1) | if is_growing { GROWING } else { 0 };
    let write = |out: &mut bytes::BytesMut| {
        for number in [from.0, to.0, term.0, epoch, meta.last.term.0, meta.last.index.0, id, size] {
            out.put_u64_le(number);
        }
        out.put_slice(&meta.membership.encode());
    };
    sink.frame(KIND, group.0, HEADER_LIMIT, write, &[]).is_some()
}

/// Decodes a frame (without its length field) that [`encode_snapshot_header`] made: sender, receiver and header.
///
/// # Errors
/// The frame is not a valid snapshot header: the peer is broken or hostile.
pub fn decode_snapshot_header(frame: &[u8]) -> Result<(NodeId, NodeId, SnapshotHeader), FrameError> {
    let Some((&[kind, ref group @ ..], mut body)) = frame.split_first_chunk::<{ FRAME_HEADER - LENGTH_BYTES }>() else {
        return Err(FrameError::TooShort(frame.len()));
    };
    if kind != KIND {
        return Err(FrameError::Kind(kind));
    }
    let malformed = |what| FrameError::Malformed { kind, what };
    let mut number = || body.try_get_u64_le().map_err(|_| malformed("it ends too early"));
    let (from, to, term, epoch) = (NodeId(number()?), NodeId(number()?), Term(number()?), number()?);
    let (last_term, last_index) = (Term(number()?), LogIndex(number()?));
    let (id, size) = (number()?, number()?);
    let membership = Membership::decode(body).map_err(|_| malformed("it has no membership"))?;
    let meta = SnapshotMeta { last: LogId::new(last_term, last_index), membership };
    if !meta.can_be_sent_in(term) {
        return Err(malformed("a term or an index is out of range"));
    }
    let group = GroupId(u64::from_le_bytes(*group));
    let (is_growing, size) = (size & GROWING != 0, size & !GROWING);
    Ok((from, to, SnapshotHeader { group, term, epoch, meta, id, size, is_growing }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;

    fn header() -> SnapshotHeader {
        let membership = Membership::of_voters([1, 2, 3].map(NodeId)).with_info(NodeId(2), Bytes::from_static(b"two"));
        let meta = SnapshotMeta { last: LogId::new(Term(4), LogIndex(1000)), membership };
        SnapshotHeader {
            group: GroupId(7),
            term: Term(5),
            epoch: 9,
            meta,
            id: 0xABCD,
            size: 1 << 40,
            is_growing: false,
        }
    }

    fn frame(header: &SnapshotHeader) -> Vec<u8> {
        let mut sink = FrameSink::new();
        assert!(encode_snapshot_header(NodeId(1), NodeId(2), header, &mut sink));
        let mut chunks = Vec::new();
        sink.take_into(&mut chunks);
        chunks.concat()[LENGTH_BYTES..].to_vec()
    }

    #[test]
    fn a_header_comes_back_and_its_layout_stays() {
        let bytes = frame(&header());
        assert_eq!(decode_snapshot_header(&bytes), Ok((NodeId(1), NodeId(2), header())));
        assert_eq!(bytes[..17], [16, 7, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(bytes.len(), 9 + 64 + header().meta.membership.encode().len());
        for cut in 0..bytes.len() {
            assert!(decode_snapshot_header(&bytes[..cut]).is_err(), "{cut}");
        }
        let growing = SnapshotHeader { is_growing: true, ..header() };
        assert_eq!(decode_snapshot_header(&frame(&growing)), Ok((NodeId(1), NodeId(2), growing)));
    }

    #[test]
    fn what_cannot_be_is_refused() {
        let last = |term, index| SnapshotMeta { last: LogId::new(Term(term), LogIndex(index)), ..header().meta };
        for bad in [
            SnapshotHeader { meta: last(4, 0), ..header() },
            SnapshotHeader { meta: last(6, 9), ..header() },
            SnapshotHeader { meta: last(4, u64::MAX), ..header() },
            SnapshotHeader { term: Term(u64::MAX), ..header() },
        ] {
            assert!(matches!(decode_snapshot_header(&frame(&bad)), Err(FrameError::Malformed { .. })), "{bad:?}");
        }
        let huge = header().meta.membership.with_info(NodeId(1), vec![1; HEADER_LIMIT].into());
        let huge = SnapshotHeader { meta: SnapshotMeta { membership: huge, ..header().meta }, ..header() };
        let mut sink = FrameSink::new();
        assert!(!encode_snapshot_header(NodeId(1), NodeId(2), &huge, &mut sink) && sink.is_empty());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_no_harm(mut bytes in prop::collection::vec(any::<u8>(), 0..200), near in any::<bool>(), at in 0..73usize, to in any::<u8>()) {
            if near {
                bytes = frame(&header());
                bytes[at] = to;
            }
            if let Ok((from, to, header)) = decode_snapshot_header(&bytes) {
                let mut sink = FrameSink::new();
                prop_assert!(encode_snapshot_header(from, to, &header, &mut sink));
                let mut chunks = Vec::new();
                sink.take_into(&mut chunks);
                prop_assert_eq!(&chunks.concat()[LENGTH_BYTES..], &bytes[..]);
            }
        }
    }
}
