//! The requests in the body of a call: where each one ends, and how it is unpacked and decoded within its limits. No I/O.

use std::any::TypeId;
use std::fmt::Display;
use std::io::Read as _;

use bytes::{Buf as _, Bytes, BytesMut};
use flate2::bufread::MultiGzDecoder;
use hyper::HeaderMap;
use hyper::header::HeaderName;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use raft_node_etcd_proto::etcdserverpb::TxnRequest;
use raft_node_kv::commands::{Failure, MAX_DEPTH, MAX_TOTAL};
use tonic::Code;
use tonic::metadata::MetadataValue;

use super::format::{Format, Message, PREFIX};
use super::json;
use super::json::Splitter;
use crate::api::SMALL_BYTES;
use crate::base::errors::Status;

/// Memory that a decoded operation or comparison takes besides its bytes, roughly.
const OPERATION_BYTES: usize = 192;
/// JSON and gzip of more bytes may take milliseconds to decode.
const QUICK_JSON: usize = 32 << 10;
const QUICK_GZIP: usize = 4 << 10;
/// The buffer of a large request grows to so many times what has arrived, and is copied each time. It does not get the
/// announced length at once, since the client may never send that much.
const GROWTH: usize = 8;
/// Most characters of the reason why a request is malformed. It may quote the request.
const LONGEST_REASON: usize = 1000;

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// How a gRPC client compresses the messages that it marks as compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    Gzip,
    Unsupported,
}

impl Compression {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        match headers.get(&ENCODING) {
            Some(name) if name == "gzip" => Compression::Gzip,
            _ => Compression::Unsupported,
        }
    }
}

/// Cuts a body into requests.
#[derive(Debug)]
pub(crate) struct RequestReader {
    format: Format,
    compression: Compression,
    /// Most bytes of a request, as uncompressed protobuf.
    limit: usize,
    bytes: BytesMut,
    splitter: Splitter,
}

/// One whole request, as it was sent.
#[derive(Debug)]
pub(crate) struct EncodedRequest {
    encoding: Encoding,
    bytes: Bytes,
    limit: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Protobuf,
    Gzip,
    Json,
}

#[derive(Debug)]
pub(crate) struct Decoded<T> {
    pub(crate) message: T,
    /// Memory that it takes, roughly.
    pub(crate) bytes: usize,
}

fn malformed(why: impl Display) -> Status {
    let why: String = why.to_string().chars().take(LONGEST_REASON).collect();
    Status::new(Code::InvalidArgument, format!("the request cannot be decoded: {why}"))
}

fn unsupported_compression() -> Status {
    let mut status = Status::new(Code::Unimplemented, "a compressed request needs `grpc-encoding: gzip`");
    status.metadata_mut().insert("grpc-accept-encoding", MetadataValue::from_static("gzip"));
    status
}

impl RequestReader {
    pub(crate) fn new(format: Format, compression: Compression, limit: usize) -> Self {
        RequestReader { format, compression, limit, bytes: BytesMut::new(), splitter: Splitter::default() }
    }

    pub(crate) fn push(&mut self, data: &[u8]) {
        let length = self.bytes.len() + data.len();
        if length > self.bytes.capacity() && length > SMALL_BYTES {
            let announced = self.announced_length(data).unwrap_or(0);
            self.bytes.reserve(announced.clamp(length, GROWTH * length) - self.bytes.len());
        }
        self.bytes.extend_from_slice(data);
    }

    /// The length of the next gRPC message with its prefix, as the client states it in the buffered bytes and `data`.
    fn announced_length(&self, data: &[u8]) -> Option<usize> {
        let start = if self.bytes.is_empty() { data } else { &self.bytes };
        let &[_, length @ ..] = start.first_chunk::<PREFIX>().filter(|_| self.format == Format::Grpc)?;
        Some(PREFIX.saturating_add(u32::from_be_bytes(length) as usize).min(PREFIX + self.limit))
    }

    pub(crate) fn buffered(&self) -> usize {
        self.bytes.len()
    }

    /// The buffered bytes, and those that are reserved for the announced rest of the request.
    pub(crate) fn reserved(&self) -> usize {
        self.announced_length(&[]).unwrap_or(0).clamp(self.bytes.len(), self.bytes.capacity())
    }

    /// Fails if a request cannot take so many bytes on the wire.
    pub(crate) fn check_length(&self, length: usize) -> Result<(), Status> {
        let most = match (self.format, self.compression) {
            (Format::Json, _) => 2 * self.limit,
            // Random bytes grow in gzip, by up to a bit each, and by its header.
            (Format::Grpc, Compression::Gzip) => PREFIX + self.limit + self.limit / 8 + 512,
            (Format::Grpc, Compression::Unsupported) => PREFIX + self.limit,
        };
        if length > most { Err(Failure::TooLarge.into()) } else { Ok(()) }
    }

    /// The one request of a body that has ended.
    pub(crate) fn only(mut self) -> Result<EncodedRequest, Status> {
        if self.format == Format::Json {
            let bytes =
                if self.bytes.trim_ascii().is_empty() { Bytes::from_static(b"{}") } else { self.bytes.freeze() };
            return Ok(EncodedRequest { encoding: Encoding::Json, bytes, limit: self.limit });
        }
        match self.grpc_prefix()? {
            Some((encoding, length)) if length == self.bytes.len() => {
                self.bytes.advance(PREFIX);
                Ok(EncodedRequest { encoding, bytes: self.bytes.freeze(), limit: self.limit })
            }
            _ => Err(malformed("it is not one gRPC message")),
        }
    }

    /// The next request of a stream, if it has arrived whole.
    pub(crate) fn take(&mut self) -> Result<Option<EncodedRequest>, Status> {
        let (encoding, start, end) = match self.format {
            Format::Grpc => match self.grpc_prefix()? {
                Some((encoding, length)) if length <= self.bytes.len() => (encoding, PREFIX, length),
                _ => return Ok(None),
            },
            Format::Json => {
                let blanks = self.bytes.iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
                self.bytes.advance(blanks);
                let length = self.splitter.length(&self.bytes).map_err(malformed)?;
                self.check_length(length.unwrap_or(self.bytes.len()))?;
                let Some(length) = length else { return Ok(None) };
                (Encoding::Json, 0, length)
            }
        };
        // A copy, or the key of a watcher would keep the whole buffer.
        let bytes = Bytes::copy_from_slice(&self.bytes[start..end]);
        self.bytes.advance(end);
        Ok(Some(EncodedRequest { encoding, bytes, limit: self.limit }))
    }

    /// Checks that a stream has ended between two requests, once all have been [taken](Self::take).
    pub(crate) fn finish(&self) -> Result<(), Status> {
        if self.bytes.is_empty() { Ok(()) } else { Err(malformed("it ends too early")) }
    }

    /// The encoding of the next message, and its length with the prefix.
    fn grpc_prefix(&self) -> Result<Option<(Encoding, usize)>, Status> {
        let Some(&[flag, length @ ..]) = self.bytes.first_chunk::<PREFIX>() else { return Ok(None) };
        let encoding = match (flag, self.compression) {
            (0, _) => Encoding::Protobuf,
            (1, Compression::Gzip) => Encoding::Gzip,
            (1, Compression::Unsupported) => return Err(unsupported_compression()),
            _ => return Err(malformed("it is no gRPC message")),
        };
        let length = PREFIX.saturating_add(u32::from_be_bytes(length) as usize);
        self.check_length(length)?;
        Ok(Some((encoding, length)))
    }
}

impl EncodedRequest {
    pub(crate) fn length(&self) -> usize {
        self.bytes.len()
    }

    /// Whether decoding it may hold up other calls.
    pub(crate) fn is_slow(&self) -> bool {
        match self.encoding {
            Encoding::Protobuf => false,
            Encoding::Gzip => self.length() > QUICK_GZIP,
            Encoding::Json => self.length() > QUICK_JSON,
        }
    }

    pub(crate) fn decode<T: Message>(self) -> Result<Decoded<T>, Status> {
        match self.encoding {
            Encoding::Protobuf => from_protobuf(self.bytes, self.limit),
            Encoding::Gzip => from_protobuf(unpack(&self.bytes, self.limit)?, self.limit),
            Encoding::Json => from_json(&self.bytes, self.limit),
        }
    }
}

/// Stops one byte beyond the limit.
fn unpack(packed: &[u8], limit: usize) -> Result<Bytes, Status> {
    let mut bytes = Vec::new();
    let unpacked = MultiGzDecoder::new(packed).take(limit as u64 + 1).read_to_end(&mut bytes);
    unpacked.map_err(|error| malformed(format!("gzip: {error}")))?;
    Ok(bytes.into_boxed_slice().into())
}

/// No other request has a list of messages.
fn is_txn<T: Message>() -> bool {
    TypeId::of::<T>() == TypeId::of::<TxnRequest>()
}

fn from_json<T: Message>(text: &[u8], limit: usize) -> Result<Decoded<T>, Status> {
    let (message, objects) = json::decode::<T>(text).map_err(|error| match error {
        json::JsonError::TooManyObjects if is_txn::<T>() => Failure::TooManyOperations.into(),
        error => malformed(error),
    })?;
    let length = message.encoded_len();
    if length > limit {
        return Err(Failure::TooLarge.into());
    }
    Ok(Decoded { message, bytes: length + objects * OPERATION_BYTES })
}

fn from_protobuf<T: Message>(bytes: Bytes, limit: usize) -> Result<Decoded<T>, Status> {
    let length = bytes.len();
    if length > limit {
        return Err(Failure::TooLarge.into());
    }
    let mut operations = 0;
    if is_txn::<T>() {
        count_operations(&bytes, 1, &mut operations)?;
    }
    Ok(Decoded { message: T::decode(bytes).map_err(malformed)?, bytes: length + operations * OPERATION_BYTES })
}

/// Adds up the comparisons and operations of an encoded transaction, until they are too many. One may take two bytes on the
/// wire, and a hundred times that in memory.
fn count_operations(mut txn: &[u8], depth: usize, count: &mut usize) -> Result<(), Status> {
    // Numbers of fields in `TxnRequest`, and in `RequestOp`.
    const COMPARE: u32 = 1;
    const SUCCESS: u32 = 2;
    const FAILURE: u32 = 3;
    const REQUEST_TXN: u32 = 4;
    while let Some((number, mut operation)) = next_message(&mut txn)? {
        *count += usize::from(matches!(number, COMPARE | SUCCESS | FAILURE));
        if *count > MAX_TOTAL {
            return Err(Failure::TooManyOperations.into());
        }
        if !matches!(number, SUCCESS | FAILURE) {
            continue;
        }
        while let Some((number, nested)) = next_message(&mut operation)? {
            match number {
                REQUEST_TXN if depth == MAX_DEPTH => return Err(Failure::TooManyOperations.into()),
                REQUEST_TXN => count_operations(nested, depth + 1, count)?,
                _ => {}
            }
        }
    }
    Ok(())
}

/// Takes the next field that may be a message off `fields`, and returns its number and content.
fn next_message<'a>(fields: &mut &'a [u8]) -> Result<Option<(u32, &'a [u8])>, Status> {
    while !fields.is_empty() {
        let (number, kind) = decode_key(fields).map_err(malformed)?;
        if kind == WireType::LengthDelimited {
            let length = prost::decode_length_delimiter(&mut *fields).map_err(malformed)?;
            let content = fields.split_off(..length);
            let content = content.ok_or_else(|| malformed(format!("field {number} is longer than its message")))?;
            return Ok(Some((number, content)));
        }
        skip_field(kind, number, fields, DecodeContext::default()).map_err(malformed)?;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::write::GzEncoder;
    use prost::Message as _;
    use raft_node_etcd_proto::etcdserverpb::request_op::Request;
    use raft_node_etcd_proto::etcdserverpb::{Compare, PutRequest, RequestOp};

    use super::*;

    const LIMIT: usize = 3 << 19;

    /// Checks that a request is refused with this text, and with little memory.
    #[track_caller]
    fn assert_refused<T: Message>(encoding: Encoding, bytes: impl Into<Bytes>, limit: usize, text: &str) {
        let request = EncodedRequest { encoding, bytes: bytes.into(), limit };
        let mut refusal = None;
        let used = allocation_counter::measure(|| refusal = request.decode::<T>().err()).bytes_max;
        let refusal = refusal.expect("it is decoded");
        assert!(refusal.message().contains(text), "{refusal}");
        assert!(used < 256 << 10, "{used} bytes");
    }

    #[test]
    fn too_many_operations_are_refused_before_they_are_decoded() {
        let nest = |txn: &[u8]| {
            let field = |key: u8, content: &[u8]| {
                let mut bytes = vec![key];
                prost::encode_length_delimiter(content.len(), &mut bytes).unwrap();
                [&bytes, content].concat()
            };
            field(0x12, &field(0x22, txn))
        };
        for empty in [b"\x0a\0", b"\x12\0", b"\x1a\0"] {
            let flat = empty.repeat(750_000);
            for txn in [nest(&nest(&flat)), nest(&empty.repeat(100)).repeat(5000), flat] {
                assert_refused::<TxnRequest>(Encoding::Protobuf, txn, LIMIT, "too many operations");
            }
        }
    }

    #[test]
    fn too_many_json_values_are_refused_before_they_are_parsed() {
        let many =
            |field: &str, item: &str| format!(r#"{{"{field}": [{}{item}]}}"#, format!("{item},").repeat(750_000));
        assert_refused::<TxnRequest>(Encoding::Json, many("success", "{}"), LIMIT, "too many operations");
        for (field, item) in [("other", "{}"), ("other", "[]"), ("lease", "0"), ("key", "\"\"")] {
            assert_refused::<PutRequest>(Encoding::Json, many(field, item), LIMIT, "it has more than");
        }
    }

    #[test]
    fn as_many_operations_as_are_allowed_are_decoded_and_counted() {
        let put = RequestOp { request: Some(Request::RequestPut(PutRequest { lease: 1, ..Default::default() })) };
        let txn =
            TxnRequest { compare: vec![Compare::default()], success: vec![put; MAX_TOTAL - 1], failure: Vec::new() };
        for (encoding, bytes) in
            [(Encoding::Protobuf, txn.encode_to_vec()), (Encoding::Json, serde_json::to_vec(&txn).unwrap())]
        {
            let decoded =
                EncodedRequest { encoding, bytes: bytes.into(), limit: LIMIT }.decode::<TxnRequest>().unwrap();
            assert!(decoded.message == txn && decoded.bytes > MAX_TOTAL * size_of::<RequestOp>());
        }
    }

    #[test]
    fn the_buffer_of_a_large_request_is_copied_little_and_follows_what_has_arrived() {
        let put = PutRequest { value: vec![7; 1_000_000].into(), ..Default::default() };
        let sent = Format::Grpc.encode(&put, put.encoded_len());
        let mut reader = RequestReader::new(Format::Grpc, Compression::Unsupported, LIMIT);
        let mut copied = 0;
        for frame in sent.chunks(16 << 10) {
            let (length, capacity) = (reader.buffered(), reader.bytes.capacity());
            reader.push(frame);
            if reader.bytes.capacity() != capacity {
                copied += length;
            }
            assert!(reader.bytes.capacity() <= GROWTH * reader.buffered());
            assert_eq!(reader.reserved(), reader.bytes.capacity().min(sent.len()));
        }
        assert!(copied < sent.len() / 4, "{copied} bytes");
        assert_eq!(reader.only().unwrap().decode::<PutRequest>().unwrap().bytes, put.encoded_len());
    }

    #[test]
    fn gzip_is_unpacked_only_up_to_the_limit() {
        let mut packer = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packer.write_all(&vec![0; 1 << 20]).unwrap();
        assert_refused::<PutRequest>(Encoding::Gzip, packer.finish().unwrap(), 1024, "request is too large");
    }
}
