//! The fuzz targets for what the port parses by itself. `raft_node::fuzzing` lists them.

use std::fmt::Debug;
use std::io::{self, Write as _};

use flate2::write::GzEncoder;
use futures_util::FutureExt as _;
use loona_hpack::Decoder;
use raft_core::fuzzing::Choices;
use raft_node_etcd_proto::etcdserverpb::{
    AuthenticateRequest, LeaseGrantRequest, RangeRequest, TxnRequest, WatchRequest,
};
use tokio::io::AsyncReadExt as _;
use tonic::Code;

use super::base::errors::Status;
use super::port::authority::{AnyAuthority, CONTINUATION, END_HEADERS, HEAD, HEADERS, MAX_FRAME, PREFACE};
use super::rpc::format::{Format, Message, PREFIX};
use super::rpc::request::{Compression, RequestReader};

/// How a body is read.
#[derive(Clone, Copy)]
struct BodyFormat {
    format: Format,
    compression: Compression,
    limit: usize,
}

impl BodyFormat {
    fn reader(self) -> RequestReader {
        RequestReader::new(self.format, self.compression, self.limit)
    }

    fn unary<T: Message>(self, body: &[u8]) -> Result<T, Status> {
        let mut reader = self.reader();
        reader.push(body);
        reader.check_length(body.len())?;
        Ok(reader.only()?.decode()?.message)
    }

    /// The requests of a body that arrives in parts of this length, and the code with which they end.
    fn streamed<T: Message>(self, body: &[u8], part: usize) -> (Vec<T>, Code) {
        let mut requests = Vec::new();
        let mut read = || {
            let mut reader = self.reader();
            for part in body.chunks(part) {
                reader.push(part);
                while let Some(request) = reader.take()? {
                    requests.push(request.decode()?.message);
                }
                assert!(reader.check_length(reader.buffered()).is_ok(), "it keeps more than a request");
            }
            reader.finish()
        };
        let code = read().map_or_else(|status| status.code(), |()| Code::Ok);
        (requests, code)
    }
}

/// A body in gRPC, behind three bytes that choose the kind of request, the limit and the parts in which it arrives.
pub fn grpc(data: &[u8]) -> bool {
    body(Format::Grpc, data)
}

/// Like [`grpc`], for the JSON gateway.
pub fn gateway(data: &[u8]) -> bool {
    body(Format::Json, data)
}

fn body(format: Format, data: &[u8]) -> bool {
    let mut choices = Choices::new(data);
    let check = choices.one_of([
        check::<TxnRequest> as fn(BodyFormat, &[u8], usize) -> bool,
        check::<WatchRequest>,
        check::<RangeRequest>,
        check::<LeaseGrantRequest>,
        check::<AuthenticateRequest>,
    ]);
    let (compression, limit) =
        choices.one_of([(Compression::Gzip, 4096), (Compression::Gzip, 24), (Compression::Unsupported, 200)]);
    let part = 1 + choices.pick(20);
    check(BodyFormat { format, compression, limit }, choices.rest(), part)
}

/// The parts must not matter, a call with one request must agree with a stream, and no request may exceed the limit.
fn check<T: Message + Debug + PartialEq>(call: BodyFormat, body: &[u8], part: usize) -> bool {
    let (requests, code) = call.streamed::<T>(body, usize::MAX);
    let in_parts = call.streamed::<T>(body, part);
    assert_eq!((&requests, code), (&in_parts.0, in_parts.1), "the parts matter");
    let is_one = requests.len() == 1 && code == Code::Ok;
    match call.unary::<T>(body) {
        Ok(request) if body.trim_ascii().is_empty() => assert_eq!(request, T::default()),
        Ok(request) => assert!(is_one && requests[0] == request, "only a stream refuses it"),
        // Blanks around a document count only here.
        Err(status) => assert!(!is_one || body.len() > 2 * call.limit, "only a stream takes it: {status}"),
    }
    for request in &requests {
        check_again(call, request);
    }
    !requests.is_empty()
}

/// A request that was taken must be taken again in the form in which clients write it, also compressed.
fn check_again<T: Message + Debug + PartialEq>(call: BodyFormat, request: &T) {
    let length = request.encoded_len();
    assert!(call.format == Format::Grpc || length <= call.limit);
    // A negative enum takes five bytes from some clients, and ten from others.
    let roomy = BodyFormat { compression: Compression::Gzip, limit: 1 << 20, ..call };
    let encoded = call.format.encode(request, length);
    assert_eq!(&roomy.unary::<T>(&encoded).expect("it was taken before"), request);
    if call.format == Format::Grpc && length.is_multiple_of(8) {
        let mut packer = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        let packed =
            packer.write_all(&encoded[PREFIX..]).and_then(|()| packer.finish()).expect("memory can be written");
        let body = [&[1][..], &(packed.len() as u32).to_be_bytes(), &packed].concat();
        assert_eq!(&BodyFormat { limit: length, ..roomy }.unary::<T>(&body).expect("it just fits"), request);
        assert!(length == 0 || BodyFormat { limit: length - 1, ..roomy }.unary::<T>(&body).is_err(), "it is too large");
    }
}

/// What a client sends after the preface of HTTP/2, behind a byte that says where it is cut in two. The server must get either
/// the same bytes, or the same frames with header blocks that lack only the authority.
pub fn authority(data: &[u8]) -> bool {
    let mut choices = Choices::new(data);
    let cut = choices.pick(256);
    let sent = [PREFACE, choices.rest()].concat();
    let (received, outcome) = receive(&sent, 0);
    let in_parts = receive(&sent, cut.min(sent.len()));
    assert_eq!((&received, outcome.is_ok()), (&in_parts.0, in_parts.1.is_ok()), "the parts matter");
    let received = received.strip_prefix(PREFACE).expect("the preface passes");
    let sent = &sent[PREFACE.len()..];
    // A frame or a header block that never ends is held back.
    if sent.starts_with(received) {
        return !received.is_empty();
    }
    let (frames, rest) = frames_in(received);
    assert!(rest.is_empty(), "a part of a frame is passed on");
    assert!(frames_in(sent).0.starts_with(&frames), "other frames than were sent");
    true
}

fn receive(sent: &[u8], cut: usize) -> (Vec<u8>, io::Result<usize>) {
    let (first, second) = sent.split_at(cut);
    let mut received = Vec::new();
    let outcome = AnyAuthority::new(first.chain(second)).read_to_end(&mut received).now_or_never();
    (received, outcome.expect("memory does not make it wait"))
}

/// What a frame, or a header block in several frames, means to the server.
#[derive(Debug, PartialEq, Eq)]
enum Frame<'a> {
    /// Without the authority.
    Headers {
        stream: &'a [u8],
        ends_stream: bool,
        fields: Vec<(Vec<u8>, Vec<u8>)>,
    },
    Other(&'a [u8]),
}

/// The frames up to the first that is malformed or incomplete, and the bytes from there on (RFC 9113, section 6).
fn frames_in(mut bytes: &[u8]) -> (Vec<Frame<'_>>, &[u8]) {
    let mut decoder = Decoder::new();
    let mut frames = Vec::new();
    let mut first = None;
    let mut block = Vec::new();
    while let Some(&[a, b, c, kind, flags, ..]) = bytes.first_chunk::<HEAD>() {
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        let Some(frame) = bytes.get(..HEAD + length).filter(|_| length <= MAX_FRAME) else { break };
        match (kind, first) {
            (HEADERS, None) => {
                let Some(fragment) = fragment(flags, &frame[HEAD..]) else { break };
                first = Some(frame);
                block = fragment.to_vec();
            }
            (CONTINUATION, Some(_)) => block.extend(&frame[HEAD..]),
            (CONTINUATION, None) | (_, Some(_)) => break,
            (_, None) => frames.push(Frame::Other(frame)),
        }
        if let Some(head) = first.take_if(|_| flags & END_HEADERS != 0) {
            let Ok(mut fields) = decoder.decode(&block) else { break };
            fields.retain(|(name, _)| name != b":authority");
            frames.push(Frame::Headers { stream: &head[5..HEAD], ends_stream: head[4] & 1 != 0, fields });
        }
        bytes = &bytes[frame.len()..];
    }
    (frames, bytes)
}

/// The payload of a HEADERS frame without padding and priority.
fn fragment(flags: u8, mut payload: &[u8]) -> Option<&[u8]> {
    if flags & 0x08 != 0 {
        let padding = usize::from(*payload.split_off_first()?);
        payload = &payload[..payload.len().checked_sub(padding)?];
    }
    if flags & 0x20 == 0 { Some(payload) } else { payload.get(5..) }
}
