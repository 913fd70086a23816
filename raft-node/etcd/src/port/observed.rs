//! Reports what the library for HTTP does not tell: that a client has stopped in the middle of a header or a frame, or
//! does not read from its socket.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use raft_net::ports::{Activity, Mark};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::authority::{CONTINUATION, END_HEADERS, HEAD, HEADERS, PREFACE};

/// How far a client's bytes have come. No I/O.
#[derive(Debug)]
enum Input {
    /// So many bytes of HTTP/2's preface have arrived.
    Preface(usize),
    Http1,
    Http2(Frames),
}

/// Follows the frames of HTTP/2.
#[derive(Debug)]
struct Frames {
    head: [u8; HEAD],
    head_length: usize,
    /// Bytes of the present frame's payload that have yet to come.
    payload: usize,
    /// The last frame needs another: it has left a header block open, or the handshake lacks its settings.
    needs_frame: bool,
}

impl Frames {
    fn new() -> Self {
        Frames { head: [0; HEAD], head_length: 0, payload: 0, needs_frame: true }
    }

    fn push(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let skipped = self.payload.min(bytes.len());
            self.payload -= skipped;
            bytes = &bytes[skipped..];
            let taken = (HEAD - self.head_length).min(bytes.len());
            self.head[self.head_length..][..taken].copy_from_slice(&bytes[..taken]);
            self.head_length += taken;
            bytes = &bytes[taken..];
            if self.head_length == HEAD {
                let [a, b, c, kind, flags, ..] = self.head;
                self.head_length = 0;
                self.payload = u32::from_be_bytes([0, a, b, c]) as usize;
                self.needs_frame = matches!(kind, HEADERS | CONTINUATION) && flags & END_HEADERS == 0;
            }
        }
    }

    fn is_unfinished(&self) -> bool {
        self.head_length > 0 || self.payload > 0 || self.needs_frame
    }
}

impl Input {
    /// Takes in bytes. Returns whether the client has now left something unfinished, if the bytes tell. With HTTP/1 they
    /// tell only that a header has begun, and only between two calls.
    fn push(&mut self, bytes: &[u8], is_between_calls: bool) -> Option<bool> {
        match self {
            Input::Preface(length) => {
                let (first, rest) = bytes.split_at(bytes.len().min(PREFACE.len() - *length));
                if !PREFACE[*length..].starts_with(first) {
                    *self = Input::Http1;
                    return Some(true);
                }
                *length += first.len();
                if *length < PREFACE.len() {
                    return Some(true);
                }
                *self = Input::Http2(Frames::new());
                self.push(rest, is_between_calls)
            }
            // Some clients send an empty line after a body.
            Input::Http1 => (is_between_calls && !bytes.trim_ascii().is_empty()).then_some(true),
            Input::Http2(frames) => {
                frames.push(bytes);
                Some(frames.is_unfinished())
            }
        }
    }
}

/// A client's connection.
pub(super) struct Observed<S> {
    stream: S,
    activity: Arc<Activity>,
    input: Input,
    /// There while the socket takes no more.
    blocked: Option<Mark>,
}

impl<S> Observed<S> {
    pub(super) fn new(stream: S, activity: Arc<Activity>) -> Self {
        Observed { stream, activity, input: Input::Preface(0), blocked: None }
    }

    fn note_output<T>(&mut self, poll: Poll<T>) -> Poll<T> {
        if poll.is_ready() {
            self.blocked = None;
        } else if self.blocked.is_none() {
            self.blocked = Some(self.activity.awaiting());
        }
        poll
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buf))?;
        let is_between_calls = self.activity.is_unmarked();
        if let Some(is_unfinished) = self.input.push(&buf.filled()[before..], is_between_calls) {
            self.activity.set_unfinished(is_unfinished);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.note_output(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.note_output(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.stream).poll_shutdown(context);
        self.note_output(closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http2_is_finished_only_between_frames_and_outside_header_blocks() {
        let frame = |kind, flags| [0, 0, 2, kind, flags, 0, 0, 0, 1, 7, 7];
        let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let handshake = [PREFACE, &settings].concat();
        let bytes = [&handshake[..], &frame(HEADERS, 0), &frame(CONTINUATION, END_HEADERS), &frame(0, 0)].concat();
        let ends = [handshake.len(), handshake.len() + 22, bytes.len()];
        let mut one_by_one = Input::Preface(0);
        for length in 1..=bytes.len() {
            let expected = Some(!ends.contains(&length));
            assert_eq!(one_by_one.push(&bytes[length - 1..length], true), expected, "{length}");
            assert_eq!(Input::Preface(0).push(&bytes[..length], true), expected, "{length}");
        }
    }

    #[test]
    fn with_http1_any_text_between_two_calls_begins_a_header() {
        let mut input = Input::Preface(0);
        assert_eq!(input.push(b"POST /", true), Some(true));
        assert_eq!([input.push(b"{}", false), input.push(b"\r\n", true)], [None; 2]);
        assert_eq!(input.push(b"G", true), Some(true));
    }
}
