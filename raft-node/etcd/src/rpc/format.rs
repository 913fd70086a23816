//! The two formats of a call, gRPC and the JSON of etcd's gateway: how messages and errors are written in them.

use std::convert::Infallible;

use bytes::{BufMut as _, Bytes};
use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};
use http_body_util::{Either, Empty, StreamBody};
use hyper::body::Frame;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tonic::Code;

use crate::base::errors::{Status, http_status};

/// Bytes before a gRPC message: whether it is compressed, and its length.
pub(crate) const PREFIX: usize = 5;

type Body = Either<StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>, Empty<Bytes>>;

pub(crate) type Response = hyper::Response<Body>;

pub(crate) trait Message: prost::Message + Default + Serialize + DeserializeOwned + 'static {}

impl<T: prost::Message + Default + Serialize + DeserializeOwned + 'static> Message for T {}

/// A message in a stream of responses.
pub(crate) trait Streamed: Send + 'static {
    /// Its bytes in protobuf.
    fn length(&self) -> usize;

    /// Encodes it, with what separates it from the next one.
    fn append_to(&self, bytes: &mut Vec<u8>, format: Format, length: usize);
}

impl<T: Message> Streamed for T {
    fn length(&self) -> usize {
        self.encoded_len()
    }

    fn append_to(&self, bytes: &mut Vec<u8>, format: Format, length: usize) {
        match format {
            Format::Grpc => put_message(bytes, self, length),
            Format::Json => {
                bytes.extend_from_slice(br#"{"result":"#);
                // Only a value that its enum does not have could fail.
                let _ = serde_json::to_writer(&mut *bytes, self);
                bytes.extend_from_slice(b"}\n");
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Grpc,
    Json,
}

/// A response that is one JSON document.
pub(crate) fn document(status: StatusCode, text: Bytes) -> Response {
    let length = text.len();
    let mut response = Format::Json.respond(stream::iter([Frame::data(text)]));
    response.headers_mut().insert(CONTENT_LENGTH, length.into());
    *response.status_mut() = status;
    response
}

/// Begins an uncompressed gRPC message of so many bytes.
pub(crate) fn put_prefix(bytes: &mut Vec<u8>, length: usize) {
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
}

fn put_message(bytes: &mut Vec<u8>, message: &impl Message, length: usize) {
    bytes.reserve(PREFIX + length);
    put_prefix(bytes, length);
    message.encode_raw(bytes);
}

fn add_status(headers: &mut HeaderMap, status: &Status) {
    // The message is percent-encoded, so it always fits.
    let _ = status.add_header(headers);
}

/// The [`trailers`] of a call that has succeeded. They need no [`Status`], which costs more than they do.
fn success_trailers() -> Frame<Bytes> {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(const { HeaderName::from_static("grpc-status") }, const { HeaderValue::from_static("0") });
    Frame::trailers(trailers)
}

fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    add_status(&mut trailers, status);
    Frame::trailers(trailers)
}

impl Format {
    fn with_body(self, body: Body) -> Response {
        let mut response = Response::new(body);
        let kind = match self {
            Format::Grpc => const { HeaderValue::from_static("application/grpc") },
            Format::Json => const { HeaderValue::from_static("application/json") },
        };
        response.headers_mut().insert(CONTENT_TYPE, kind);
        response
    }

    pub(crate) fn respond(self, frames: impl Stream<Item = Frame<Bytes>> + Send + 'static) -> Response {
        self.with_body(Either::Left(StreamBody::new(frames.map(Ok).boxed())))
    }

    /// The response that has one encoded message.
    pub(crate) fn success(self, message: Bytes) -> Response {
        match self {
            Format::Grpc => self.respond(stream::iter([Frame::data(message), success_trailers()])),
            Format::Json => document(StatusCode::OK, message),
        }
    }

    /// The response to a call that has failed before any message.
    pub(crate) fn failure(self, status: &Status) -> Response {
        match self {
            // "Trailers-Only". A client that has got headers without the status does not retry the call (gRFC A6).
            Format::Grpc => {
                let mut response = self.with_body(Either::Right(Empty::new()));
                add_status(response.headers_mut(), status);
                response
            }
            Format::Json => {
                let error =
                    json!({ "error": status.message(), "code": status.code() as i32, "message": status.message() });
                document(http_status(status.code()), error.to_string().into())
            }
        }
    }

    /// Encodes a message, which has `length` bytes in protobuf.
    pub(crate) fn encode(self, message: &impl Message, length: usize) -> Vec<u8> {
        match self {
            Format::Grpc => {
                let mut bytes = Vec::new();
                put_message(&mut bytes, message, length);
                bytes
            }
            // Only a value that its enum does not have could fail.
            Format::Json => serde_json::to_vec(message).unwrap_or_default(),
        }
    }

    /// The last frame of a stream, if it needs one.
    pub(crate) fn end(self, status: &Status) -> Option<Frame<Bytes>> {
        let (code, http) = (status.code(), http_status(status.code()));
        match self {
            Format::Grpc => Some(trailers(status)),
            Format::Json if code == Code::Ok => None,
            Format::Json => {
                let (text, name) = (status.message(), http.canonical_reason());
                let error = json!({ "grpc_code": code as i32, "http_code": http.as_u16(), "message": text, "http_status": name });
                Some(Frame::data(format!("{}\n", json!({ "error": error })).into()))
            }
        }
    }
}
