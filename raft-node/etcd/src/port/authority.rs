//! Serves clients whose `:authority` is no host, such as `#initially=[...]` from the Go client of etcd 3.5.0, or nothing
//! from a client with several endpoints. etcd ignores that header, but the library for HTTP/2 refuses such a request.
//!
//! The first request of a connection decides. If its authority is valid, the bytes pass untouched. Otherwise all header
//! blocks are encoded anew without it: they are compressed together, so none can be changed by itself.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BufMut as _, BytesMut};
use hyper::http::uri::Authority;
use loona_hpack::{Decoder, Encoder};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::huffman::without_huffman;

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Bytes before a frame's payload, and its kinds and flags (RFC 9113, section 6).
pub(crate) const HEAD: usize = 9;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const PRIORITY: u8 = 0x20;
/// The server's limits on a frame's payload, on the headers of a request, and on the table of their compression.
pub(crate) const MAX_FRAME: usize = 16 << 10;
const MAX_HEADERS: usize = 16 << 10;
const MAX_TABLE: usize = 4 << 10;

/// What a client has sent, and what the server gets of it. No I/O.
struct Rewriter {
    input: BytesMut,
    output: BytesMut,
    has_preface: bool,
    decoder: Decoder<'static>,
    /// There once the first request has had an invalid authority.
    encoder: Option<Encoder<'static>>,
    /// The frames of a header block that is not complete, and their part of the block.
    frames: Vec<u8>,
    block: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    NeedsMore,
    Done,
    /// The rest passes as it is. If it is malformed, the server says so.
    PassOn,
    Malformed,
}

impl Rewriter {
    fn new() -> Self {
        let mut decoder = Decoder::new();
        decoder.set_max_allowed_table_size(MAX_TABLE);
        let (input, output) = Default::default();
        Rewriter { input, output, has_preface: false, decoder, encoder: None, frames: Vec::new(), block: Vec::new() }
    }

    fn step(&mut self) -> Step {
        let step = if self.has_preface { self.frame() } else { self.preface() };
        if step == Step::Malformed && self.encoder.is_none() || step == Step::PassOn {
            self.output.extend_from_slice(&[&self.frames[..], &self.input.split()].concat());
            return Step::PassOn;
        }
        step
    }

    fn preface(&mut self) -> Step {
        if self.input.starts_with(PREFACE) {
            self.output.extend_from_slice(&self.input.split_to(PREFACE.len()));
            self.has_preface = true;
            return Step::Done;
        }
        if PREFACE.starts_with(&self.input) { Step::NeedsMore } else { Step::PassOn }
    }

    fn frame(&mut self) -> Step {
        let Some(&[a, b, c, kind, flags, ..]) = self.input.first_chunk::<HEAD>() else { return Step::NeedsMore };
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        if length > MAX_FRAME || self.frames.len() > MAX_HEADERS || self.frames.is_empty() == (kind == CONTINUATION) {
            return Step::Malformed;
        }
        if self.input.len() < HEAD + length {
            return Step::NeedsMore;
        }
        let frame = self.input.split_to(HEAD + length);
        if kind != HEADERS && kind != CONTINUATION {
            self.output.extend_from_slice(&frame);
            return Step::Done;
        }
        self.frames.extend_from_slice(&frame);
        let has = |flag| kind == HEADERS && flags & flag != 0;
        let padding = if has(PADDED) { frame.get(HEAD).copied().map_or(0, usize::from) } else { 0 };
        let start = HEAD + usize::from(has(PADDED)) + 5 * usize::from(has(PRIORITY));
        let Some(part) = frame.get(start..frame.len().saturating_sub(padding)) else { return Step::Malformed };
        self.block.extend_from_slice(part);
        if flags & END_HEADERS == 0 { Step::Done } else { self.headers() }
    }

    fn headers(&mut self) -> Step {
        let Some(block) = without_huffman(&std::mem::take(&mut self.block)) else { return Step::Malformed };
        let (mut headers, mut bytes, mut is_valid) = (Vec::new(), 0, true);
        let decoded = self.decoder.decode_with_cb(&block, |name, value| {
            // As the RFC counts it. The encoding below is shorter, and so fits into a frame.
            bytes += name.len() + value.len() + 32;
            if *name == *b":authority" {
                is_valid &= Authority::try_from(&*value).is_ok();
            } else if bytes <= MAX_HEADERS {
                headers.push((name.into_owned(), value.into_owned()));
            }
        });
        if decoded.is_err() || bytes > MAX_HEADERS {
            return Step::Malformed;
        }
        if is_valid && self.encoder.is_none() {
            return Step::PassOn;
        }
        let block = self
            .encoder
            .get_or_insert_with(Encoder::new)
            .encode(headers.iter().map(|(name, value)| (&name[..], &value[..])));
        let first = std::mem::take(&mut self.frames);
        self.output.put_uint(block.len() as u64, 3);
        self.output.put_slice(&[HEADERS, first[4] & END_STREAM | END_HEADERS]);
        self.output.put_slice(&first[5..HEAD]);
        self.output.put_slice(&block);
        Step::Done
    }
}

/// A client's connection.
pub(crate) struct AnyAuthority<S> {
    stream: S,
    /// `None` once the bytes pass untouched.
    rewriter: Option<Box<Rewriter>>,
    ready: BytesMut,
}

impl<S> AnyAuthority<S> {
    pub(crate) fn new(stream: S) -> Self {
        AnyAuthority { stream, rewriter: Some(Box::new(Rewriter::new())), ready: BytesMut::new() }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AnyAuthority<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.ready.is_empty() {
            let Some(rewriter) = &mut this.rewriter else { return Pin::new(&mut this.stream).poll_read(context, buf) };
            let step = rewriter.step();
            this.ready = rewriter.output.split();
            match step {
                Step::Done => {}
                Step::PassOn => this.rewriter = None,
                Step::Malformed => return Poll::Ready(Err(io::ErrorKind::InvalidData.into())),
                Step::NeedsMore => {
                    let mut bytes = [0; 4 << 10];
                    let mut read = ReadBuf::new(&mut bytes);
                    ready!(Pin::new(&mut this.stream).poll_read(context, &mut read))?;
                    if read.filled().is_empty() {
                        return Poll::Ready(Ok(()));
                    }
                    rewriter.input.extend_from_slice(read.filled());
                }
            }
        }
        let length = this.ready.len().min(buf.remaining());
        buf.put_slice(&this.ready[..length]);
        this.ready.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AnyAuthority<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proptest::prelude::*;
    use tokio::io::AsyncReadExt as _;

    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Two requests. With `is_split`, their headers come padded, and in two frames.
    fn requests(authority: Option<&str>, is_split: bool) -> Vec<u8> {
        let (mut bytes, mut encoder) = ([PREFACE, &frame(4, 0, &[])].concat(), Encoder::new());
        for path in ["/one", "/two"] {
            let headers = authority
                .map(|value| (":authority", value))
                .into_iter()
                .chain([(":path", path), ("hasleader", "true")]);
            let block = encoder.encode(headers.map(|(name, value)| (name.as_bytes(), value.as_bytes())));
            if is_split {
                bytes.extend(frame(HEADERS, PADDED | PRIORITY, &[&[2, 0, 0, 0, 0, 0], &block[..3], &[0, 0]].concat()));
                bytes.extend(frame(CONTINUATION, END_HEADERS, &block[3..]));
            } else {
                bytes.extend(frame(HEADERS, END_HEADERS, &block));
            }
            bytes.extend(frame(0, END_STREAM, &[7; 5000]));
        }
        bytes
    }

    fn received(sent: &[u8]) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        AnyAuthority::new(sent).read_to_end(&mut bytes).now_or_never().unwrap().map(|_| bytes)
    }

    #[test]
    fn only_an_invalid_authority_is_dropped() {
        for is_split in [false, true] {
            for invalid in ["#initially=[http://127.0.0.1:1;http://127.0.0.1:2]", "", "a:1,b:2"] {
                assert!(received(&requests(Some(invalid), is_split)).unwrap() == requests(None, false), "{invalid}");
            }
            for sent in
                [requests(Some("host:2379"), is_split), requests(None, is_split), b"POST /v3 HTTP/1.1\r\n".to_vec()]
            {
                assert!(received(&sent).unwrap() == sent);
            }
        }
    }

    proptest! {
        #[test]
        fn damaged_frames_end_in_bytes_or_an_error(changes in prop::collection::vec((24..110usize, any::<u8>()), 1..6)) {
            let mut sent = requests(Some(""), true);
            changes.into_iter().for_each(|(at, byte)| sent[at] = byte);
            prop_assert!(received(&sent).map_or(true, |bytes| bytes.starts_with(PREFACE)));
        }
    }
}
