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
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Most bytes that are gathered.
const MOST: usize = 64 << 10;
/// Most memory that an idle connection keeps for them.
const KEPT: usize = 4 << 10;
/// A connection reads no more in a turn once it has read so many bytes.
const READ_IN_TURN: usize = 64 << 10;

/// A stream whose writes are sent by its `Flusher`.
pub struct Gathered<S>(Arc<Mutex<Shared<S>>>);

pub struct Flusher<S>(Arc<Mutex<Shared<S>>>);

struct Shared<S> {
    stream: S,
    unsent: BytesMut,
    /// Bytes that were written since the stream was last flushed.
    unflushed: usize,
    /// Bytes that were read in this turn.
    read: usize,
}

pub fn gather<S>(stream: S) -> (Gathered<S>, Flusher<S>) {
    let shared = Arc::new(Mutex::new(Shared { stream, unsent: BytesMut::new(), unflushed: 0, read: 0 }));
    (Gathered(shared.clone()), Flusher(shared))
}

impl<S: AsyncWrite + Unpin> Shared<S> {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.unsent.advance(sent),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unflushed > 0 {
            ready!(self.poll_send(context))?;
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            if std::mem::take(&mut self.unflushed) > KEPT {
                self.unsent = BytesMut::new();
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
            match (outcome, shared.poll_flush(context)) {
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
        if shared.unsent.len() >= MOST {
            ready!(shared.poll_send(context))?;
        }
        let before = shared.unsent.len();
        for part in parts {
            let taken = part.len().min(MOST - shared.unsent.len());
            shared.unsent.extend_from_slice(&part[..taken]);
        }
        let written = shared.unsent.len() - before;
        shared.unflushed += written;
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
        ready!(shared.poll_flush(context))?;
        Pin::new(&mut shared.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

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
        let mut writing = pin!(flusher.run(async {
            stream.write_all(&sent).await.unwrap();
            stream.shutdown().await.unwrap();
        }));
        assert!(writing.as_mut().now_or_never().is_none() && flusher.0.lock().unsent.len() <= MOST);
        let mut received = Vec::new();
        let (written, read) = tokio::join!(writing, far.read_to_end(&mut received));
        assert!(written.is_ok() && read.is_ok() && received == sent);
    }
}
