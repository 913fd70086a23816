//! Gathers the writes of a connection, so that many small messages take one system call.
//!
//! The library for HTTP/2 flushes after each frame of data. Here a flush only takes effect when the connection has nothing
//! more to do.
//!
//! That library also reads as long as there is input, and ends the connection if too many small frames are unread. So a
//! connection gets only a limited input in each turn, and its calls take their frames in between.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::rpc::spare::{PIECE_BYTES, SPARE};

/// Most bytes that are gathered.
const MOST: usize = PIECE_BYTES;
/// Most memory that an idle connection keeps for them. For more, it borrows a spare piece.
const KEPT: usize = 4 << 10;
/// A connection reads no more in a turn once it has read so many bytes.
const READ_IN_TURN: usize = 64 << 10;

/// A stream whose writes are sent by its `Flusher`.
pub struct Gathered<S>(Arc<Mutex<Shared<S>>>);

pub struct Flusher<S>(Arc<Mutex<Shared<S>>>);

struct Shared<S> {
    stream: S,
    /// The first `sent` bytes have left already.
    gathered: Vec<u8>,
    sent: usize,
    /// The waker of the last write. A stream wakes only the last waker that it has got, so the flusher uses this one too.
    writer: Waker,
    /// Whether bytes were written since the stream was last flushed.
    needs_flush: bool,
    /// Bytes that were read in this turn.
    read: usize,
}

pub fn gather<S>(stream: S) -> (Gathered<S>, Flusher<S>) {
    let writer = Waker::noop().clone();
    let shared = Shared { stream, gathered: Vec::new(), sent: 0, writer, needs_flush: false, read: 0 };
    let shared = Arc::new(Mutex::new(shared));
    (Gathered(shared.clone()), Flusher(shared))
}

impl<S: AsyncWrite + Unpin> Shared<S> {
    /// Takes as much of the `part` as fits.
    fn push(&mut self, part: &[u8]) -> usize {
        let part = &part[..part.len().min(MOST - self.gathered.len())];
        let length = self.gathered.len() + part.len();
        if length > self.gathered.capacity() {
            let mut larger =
                if length > KEPT { SPARE.take(MOST) } else { Vec::with_capacity(length.next_power_of_two()) };
            larger.extend_from_slice(&self.gathered);
            self.gathered = larger;
        }
        self.gathered.extend_from_slice(part);
        part.len()
    }

    fn poll_send(&mut self) -> Poll<io::Result<()>> {
        let mut context = Context::from_waker(&self.writer);
        while self.sent < self.gathered.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(&mut context, &self.gathered[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.sent += sent,
            }
        }
        self.gathered.clear();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self) -> Poll<io::Result<()>> {
        if self.needs_flush {
            ready!(self.poll_send())?;
            ready!(Pin::new(&mut self.stream).poll_flush(&mut Context::from_waker(&self.writer)))?;
            self.needs_flush = false;
            if self.gathered.capacity() > KEPT {
                SPARE.give_back(std::mem::take(&mut self.gathered));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> Flusher<S> {
    /// Runs the `connection` that has the stream, and sends its writes whenever it waits.
    pub async fn run<T>(&self, connection: impl Future<Output = T>) -> io::Result<T> {
        let mut connection = pin!(connection);
        poll_fn(|context| {
            let outcome = connection.as_mut().poll(context);
            let mut shared = self.0.lock();
            shared.read = 0;
            // A connection that has ended well has shut its stream down, which sends all.
            match (outcome, shared.poll_flush()) {
                (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
                (outcome, _) => outcome.map(Ok),
            }
        })
        .await
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Gathered<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.0.lock();
        if shared.read >= READ_IN_TURN {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buf.filled().len();
        ready!(Pin::new(&mut shared.stream).poll_read(context, buf))?;
        shared.read += buf.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gathered<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut shared = self.0.lock();
        shared.writer.clone_from(context.waker());
        if shared.gathered.len() >= MOST {
            ready!(shared.poll_send())?;
        }
        let written = parts.iter().map(|part| shared.push(part)).sum();
        shared.needs_flush = true;
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.0.lock();
        shared.writer.clone_from(context.waker());
        ready!(shared.poll_flush())?;
        Pin::new(&mut shared.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;
    use crate::base::gate::gated;

    #[tokio::test]
    async fn writes_are_sent_when_the_connection_waits_and_not_before() {
        let (near, mut far) = duplex(MOST);
        let (mut stream, flusher) = gather(near);
        let connection = async {
            for _ in 0..3 {
                stream.write_all(b"ab").await.unwrap();
                stream.flush().await.unwrap();
            }
            let mut received = [0; 10];
            assert!(far.read(&mut received).now_or_never().is_none());
            assert_eq!(far.read(&mut received).await.unwrap(), 6);
        };
        flusher.run(connection).await.unwrap();
    }

    #[tokio::test]
    async fn a_connection_reads_a_limited_input_in_each_turn() {
        let (near, mut far) = duplex(2 * READ_IN_TURN);
        far.write_all(&vec![0; 2 * READ_IN_TURN]).await.unwrap();
        let (mut stream, flusher) = gather(near);
        let mut received = vec![0; READ_IN_TURN];
        let connection = async {
            stream.read_exact(&mut received).await.unwrap();
            assert!(stream.read(&mut received).now_or_never().is_none());
            stream.read_exact(&mut received).await.unwrap();
        };
        flusher.run(connection).await.unwrap();
    }

    #[tokio::test]
    async fn a_slow_reader_holds_the_writer_back_and_gets_everything() {
        let (near, mut far) = duplex(100);
        let (mut stream, flusher) = gather(near);
        let sent: Vec<_> = (0..5 * MOST).map(|at| (at % 251) as u8).collect();
        let mut writing = pin!(flusher.run(gated(async {
            stream.write_all(&sent).await.unwrap();
            stream.shutdown().await.unwrap();
        })));
        assert!(writing.as_mut().now_or_never().is_none() && flusher.0.lock().gathered.len() <= MOST);
        let mut received = Vec::new();
        let (written, read) = tokio::join!(writing, far.read_to_end(&mut received));
        assert!(written.is_ok() && read.is_ok() && received == sent);
    }
}
