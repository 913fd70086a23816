//! How much of a stream QUIC still holds.
//!
//! quinn does not tell that, but it keeps each chunk until the peer has acknowledged it and all before it. So some chunks
//! carry a mark that reports when it is dropped. If quinn copied the chunks, the stream would only seem empty.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quinn::{Connection, SendStream};
use tokio::sync::Notify;

/// Bytes of the stream from one mark to the next.
const MARK_BYTES: usize = 64 << 10;
/// A stream with no more marks is never deep, however small the congestion window is.
const FEW_MARKS: u64 = 2;
/// Congestion windows that QUIC may hold: one in flight, and one to send as the acknowledgements come.
const WINDOWS: u64 = 2;

/// Counts the bytes that were written to one QUIC stream and are not acknowledged, in steps of 64 KiB.
#[derive(Debug, Default)]
pub struct SendDepth {
    marks: Arc<Marks>,
    /// Bytes since the last mark.
    unmarked: usize,
}

#[derive(Debug, Default)]
struct Marks {
    alive: AtomicU64,
    dropped: Notify,
}

struct Marked {
    chunk: Bytes,
    marks: Arc<Marks>,
}

impl AsRef<[u8]> for Marked {
    fn as_ref(&self) -> &[u8] {
        &self.chunk
    }
}

impl Drop for Marked {
    fn drop(&mut self) {
        self.marks.alive.fetch_sub(1, Ordering::Relaxed);
        self.marks.dropped.notify_one();
    }
}

impl SendDepth {
    /// Counts `chunks`, which the caller writes to the stream next. They may be cut anew, but are not copied.
    pub fn track(&mut self, chunks: &mut Vec<Bytes>) {
        let bytes: usize = chunks.iter().map(Bytes::len).sum();
        if self.unmarked + bytes < MARK_BYTES {
            self.unmarked += bytes;
            return;
        }
        for mut rest in std::mem::take(chunks) {
            while self.unmarked + rest.len() >= MARK_BYTES {
                let chunk = rest.split_to(MARK_BYTES - std::mem::take(&mut self.unmarked));
                self.marks.alive.fetch_add(1, Ordering::Relaxed);
                chunks.push(Bytes::from_owner(Marked { chunk, marks: self.marks.clone() }));
            }
            if !rest.is_empty() {
                self.unmarked += rest.len();
                chunks.push(rest);
            }
        }
    }

    /// Whether QUIC holds more of the stream than it needs to keep the path of the `connection` full: two congestion windows.
    pub fn is_deep(&self, connection: &Connection) -> bool {
        let marks = self.marks.alive.load(Ordering::Relaxed);
        marks > FEW_MARKS && marks * MARK_BYTES as u64 > WINDOWS.saturating_mul(connection.stats().path.cwnd)
    }

    /// Waits until the `stream` is not [deep](Self::is_deep), or has ended.
    pub async fn drained(&self, connection: &Connection, stream: &SendStream) {
        let drained = async {
            while self.is_deep(connection) {
                self.marks.dropped.notified().await;
            }
        };
        tokio::select! {
            () = drained => {}
            // The next write reports why.
            _ = stream.stopped() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_keep_their_bytes_and_count_until_they_are_dropped() {
        let mut depth = SendDepth::default();
        let alive = |depth: &SendDepth| depth.marks.alive.load(Ordering::Relaxed);
        let mut small = vec![Bytes::from(vec![1; MARK_BYTES - 1])];
        depth.track(&mut small);
        assert_eq!((small.len(), alive(&depth)), (1, 0));

        let large: Bytes = (0..2 * MARK_BYTES + 5).map(|at| (at % 251) as u8).collect();
        let mut chunks = vec![Bytes::from_static(b"head"), large.clone()];
        depth.track(&mut chunks);
        assert_eq!(chunks.concat(), [&b"head"[..], &large].concat());
        assert_eq!(chunks[2].as_ptr(), large.as_ptr());
        assert_eq!((alive(&depth), depth.unmarked), (3, 8));
        chunks.drain(..3);
        assert_eq!(alive(&depth), 1);
    }
}
