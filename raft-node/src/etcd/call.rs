//! One call, in gRPC or in the JSON of etcd's gateway: how its messages are read and written, and its limits.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::codec::{Codec as _, Streaming};
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use super::api::{Client, Messages, SMALL_BYTES};
use super::budget::Charge;
use super::errors::http_status;
use crate::history::Error;
use crate::kv::history::Failure;

/// Bytes before a gRPC message: whether it is compressed, and its length.
const PREFIX: usize = 5;
/// How long a client may pause in the middle of a request.
const PATIENCE: Duration = Duration::from_secs(30);
/// Election timeouts without a leader after which a stream ends that needs one.
const LEADERLESS_TIMEOUTS: u32 = 3;

pub(super) type Response = hyper::Response<StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>>;

pub(super) trait Message: prost::Message + Default + Serialize + DeserializeOwned + 'static {}

impl<T: prost::Message + Default + Serialize + DeserializeOwned + 'static> Message for T {}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Grpc,
    Json,
}

/// How the responses of a call are written.
pub(super) struct Call {
    pub(super) client: Arc<Client>,
    pub(super) format: Format,
    /// The client wants an error, and no wait, at a node without a leader.
    pub(super) needs_leader: bool,
    /// Counts the call as in progress.
    pub(super) _place: Charge,
}

/// Bytes that count as buffered until they have been sent.
struct Charged(Vec<u8>, #[expect(dead_code, reason = "it is dropped")] Charge);

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

fn respond(format: Format, frames: impl stream::Stream<Item = Frame<Bytes>> + Send + 'static) -> Response {
    let mut response = Response::new(StreamBody::new(frames.map(Ok).boxed()));
    let kind = if format == Format::Grpc { "application/grpc" } else { "application/json" };
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// A response that is one JSON document.
pub(super) fn document(status: StatusCode, text: Bytes) -> Response {
    let length = text.len();
    let mut response = respond(Format::Json, stream::iter([Frame::data(text)]));
    response.headers_mut().insert(hyper::header::CONTENT_LENGTH, length.into());
    *response.status_mut() = status;
    response
}

fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    // The message is percent-encoded, so it always fits.
    let _ = status.add_header(&mut trailers);
    Frame::trailers(trailers)
}

impl Format {
    /// The response to a call that has failed before any message.
    pub(super) fn failure(self, status: &Status) -> Response {
        match self {
            Format::Grpc => respond(self, stream::iter([trailers(status)])),
            Format::Json => {
                let error =
                    json!({ "error": status.message(), "code": status.code() as i32, "message": status.message() });
                document(http_status(status.code()), error.to_string().into())
            }
        }
    }

    fn encode(self, message: &impl Message) -> Vec<u8> {
        match self {
            Format::Grpc => {
                let length = message.encoded_len();
                let mut bytes = Vec::with_capacity(PREFIX + length);
                bytes.put_u8(0);
                bytes.put_u32(length as u32);
                // A vector grows, so there is always room.
                let _ = message.encode(&mut bytes);
                bytes
            }
            // Only a value that its enum does not have could fail.
            Format::Json => serde_json::to_vec(message).unwrap_or_default(),
        }
    }

    /// The last frame of a stream, if it needs one.
    fn end(self, status: &Status) -> Option<Frame<Bytes>> {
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

    /// Bytes on the wire that are allowed for a request of so many. JSON spells them out.
    fn allowance(self, limit: usize) -> usize {
        if self == Format::Grpc { PREFIX + limit } else { 2 * limit }
    }
}

fn malformed(why: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("the request cannot be decoded: {why}"))
}

/// A field that is `null` has its default.
fn from_json<T: Message>(mut value: Value, limit: usize) -> Result<T, Status> {
    fn drop_nulls(value: &mut Value) {
        match value {
            Value::Object(fields) => fields.retain(|_, value| !value.is_null()),
            Value::Array(items) => return items.iter_mut().for_each(drop_nulls),
            _ => {}
        }
        value.as_object_mut().into_iter().flat_map(serde_json::Map::values_mut).for_each(drop_nulls);
    }
    drop_nulls(&mut value);
    let message: T = serde_json::from_value(value).map_err(malformed)?;
    if message.encoded_len() > limit { Err(Failure::TooLarge.into()) } else { Ok(message) }
}

/// Appends the next data of a body. Returns `false` at its end.
async fn read_more(body: &mut Incoming, bytes: &mut BytesMut, most: usize) -> Result<bool, Status> {
    let Some(frame) = body.frame().await else { return Ok(false) };
    let frame = frame.map_err(|error| Status::cancelled(error.to_string()))?;
    bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
    if bytes.len() > most { Err(Failure::TooLarge.into()) } else { Ok(true) }
}

impl Call {
    /// Reads the one request of a call. It counts as buffered from its first byte on, which tonic's reader would not allow.
    pub(super) async fn request<T: Message>(&self, mut body: Incoming) -> Result<(T, Option<Charge>), Status> {
        let (limit, mut bytes, mut charge) = (self.client.api.max_request_bytes, BytesMut::new(), None);
        let most = self.format.allowance(limit);
        while timeout(PATIENCE, read_more(&mut body, &mut bytes, most)).await.map_err(|_| Error::TimedOut)?? {
            drop(charge.take());
            charge = self.client.charge(bytes.len())?;
        }
        let request = match (self.format, &bytes[..]) {
            (Format::Grpc, [0, a, b, c, d, rest @ ..])
                if u32::from_be_bytes([*a, *b, *c, *d]) as usize == rest.len() =>
            {
                T::decode(bytes.freeze().slice(PREFIX..)).map_err(malformed)?
            }
            (Format::Grpc, [1, ..]) => return Err(Status::unimplemented("compressed requests are not supported")),
            (Format::Grpc, _) => return Err(malformed("it is not one gRPC message")),
            (Format::Json, text) if text.trim_ascii().is_empty() => T::default(),
            (Format::Json, text) => from_json(serde_json::from_slice(text).map_err(malformed)?, limit)?,
        };
        Ok((request, charge))
    }

    /// Reads a stream of requests. These are all short, and there may be many streams.
    pub(super) fn requests<T: Message>(&self, body: Incoming) -> Messages<T> {
        const LIMIT: usize = 8 * SMALL_BYTES;
        if self.format == Format::Grpc {
            return Streaming::new_request(ProstCodec::<T, T>::default().decoder(), body, None, Some(LIMIT)).boxed();
        }
        let next = |(mut body, mut text): (Incoming, BytesMut)| async move {
            loop {
                let mut documents = serde_json::Deserializer::from_slice(&text).into_iter::<Value>();
                let is_begun = match documents.next() {
                    Some(Ok(value)) => {
                        text.advance(documents.byte_offset());
                        return Ok(Some((from_json(value, LIMIT)?, (body, text))));
                    }
                    Some(Err(error)) if !error.is_eof() => return Err(malformed(error)),
                    begun => begun.is_some(),
                };
                if text.len() > Format::Json.allowance(LIMIT) {
                    return Err(Failure::TooLarge.into());
                }
                if !read_more(&mut body, &mut text, usize::MAX).await? {
                    return if is_begun { Err(malformed("it ends too early")) } else { Ok(None) };
                }
            }
        };
        stream::try_unfold((body, BytesMut::new()), next).boxed()
    }

    /// Fails if too much is buffered already.
    pub(super) fn response(&self, message: &impl Message) -> Result<Response, Error> {
        let bytes = self.format.encode(message);
        let bytes = match self.client.charge(bytes.len())? {
            Some(charge) => Bytes::from_owner(Charged(bytes, charge)),
            None => bytes.into(),
        };
        Ok(match self.format {
            Format::Grpc => respond(self.format, stream::iter([Frame::data(bytes), trailers(&Status::ok(""))])),
            Format::Json => document(StatusCode::OK, bytes),
        })
    }

    /// Sends messages until they end or fail, the node stops, or it has no leader that the client needs.
    pub(super) fn responses<T: Message>(self, messages: Messages<T>) -> Response {
        let (format, client, needs_leader) = (self.format, self.client.clone(), self.needs_leader);
        let ended = Box::pin(async move {
            tokio::select! {
                () = client.api.stopping() => Error::Stopped,
                () = leaderless(&client), if needs_leader => Error::NoLeader,
            }
        });
        let frames = stream::unfold(Some((self, messages, ended)), move |state| async move {
            let (call, mut messages, mut ended) = state?;
            let next = tokio::select! {
                biased;
                error = &mut ended => Err(error.into()),
                next = messages.next() => next.unwrap_or_else(|| Err(Status::ok(""))),
            };
            match next {
                Ok(message) => Some((Frame::data(call.streamed(&message)), Some((call, messages, ended)))),
                Err(status) => Some((format.end(&status)?, None)),
            }
        });
        respond(format, frames)
    }

    fn streamed(&self, message: &impl Message) -> Bytes {
        let bytes = match (self.format, self.format.encode(message)) {
            (Format::Grpc, bytes) => bytes,
            (Format::Json, text) => [br#"{"result":"#, &text[..], b"}\n"].concat(),
        };
        if bytes.len() <= SMALL_BYTES {
            return bytes.into();
        }
        let charge = self.client.buffered.force(bytes.len());
        Bytes::from_owner(Charged(bytes, charge))
    }
}

/// Returns when the node has been without a leader for long.
pub(super) async fn leaderless(client: &Client) {
    let (mut leader, patience) =
        (client.history().raft().leader(), LEADERLESS_TIMEOUTS * client.api.node.election_timeout);
    while leader.wait_for(Option::is_none).await.is_ok() {
        if !timeout(patience, leader.wait_for(Option::is_some)).await.is_ok_and(|found| found.is_ok()) {
            break;
        }
    }
}
