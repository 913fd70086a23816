//! Replies on their way out. They count as buffered from when they are in memory until they are sent.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use hyper::body::Frame;
use prost::Message as _;
use raft_node_etcd_proto::etcdserverpb::RangeResponse;
use raft_node_etcd_proto::mvccpb::KeyValue;
use raft_node_kv::commands::Failure;
use raft_node_kv::service::Error;
use tonic::Code;

use super::format::{Format, Message, PREFIX, Response, put_prefix};
use crate::api::{Client, SMALL_BYTES};
use crate::base::blocking;
use crate::base::blocking::LARGE_BYTES;
use crate::base::budget::{Budget, Charge};
use crate::base::errors::{Status, status};

/// Memory that a key in a reply takes besides its bytes: its fields, the allocator's share, and room to sort it.
pub(crate) const KEY_BYTES: usize = 192;
/// Bytes that the names and numbers of a key take in JSON, roughly.
const KEY_TEXT: usize = 128;
/// Memory of the keys of a list that are encoded at a time.
const PIECE_BYTES: usize = 256 << 10;

/// Why a reply is not sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unsent {
    /// No retry can help.
    #[error("reply is too large: {}; read in pages", beyond(*.limit))]
    TooLarge { limit: usize },
    #[error(transparent)]
    Failed(#[from] Error),
}

fn beyond(limit: usize) -> String {
    format!("it needs more than the {limit} bytes that one connection gets, half of `etcd.max_buffered_bytes`")
}

impl Unsent {
    /// The status of a request that may have written. Its client must not think that nothing was done.
    pub(crate) fn after_write(self) -> Status {
        match self {
            Unsent::TooLarge { limit } => {
                status(Code::ResourceExhausted, format!("{}: {}", Failure::ReplyTooLarge, beyond(limit)))
            }
            Unsent::Failed(Error::Stopped) => Error::TimedOut.into(),
            Unsent::Failed(_) => Failure::ReplyTooLarge.into(),
        }
    }
}

impl From<Unsent> for Status {
    fn from(unsent: Unsent) -> Status {
        match unsent {
            Unsent::TooLarge { .. } => status(Code::ResourceExhausted, unsent),
            Unsent::Failed(error) => error.into(),
        }
    }
}

/// Fails if so many bytes would not fit even on an idle node.
pub(crate) fn check_size(client: &Client, bytes: usize) -> Result<(), Unsent> {
    let limit = client.buffered.limit();
    if bytes > limit.max(SMALL_BYTES) { Err(Unsent::TooLarge { limit }) } else { Ok(()) }
}

/// Bytes that count as buffered until they have been sent.
struct Charged(Vec<u8>, #[expect(dead_code, reason = "it is dropped")] Charge);

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Counts bytes that must be sent whatever the limit.
fn forced(budget: &Arc<Budget>, bytes: Vec<u8>) -> Bytes {
    if bytes.len() <= SMALL_BYTES {
        return bytes.into();
    }
    let charge = budget.force(bytes.len());
    Bytes::from_owner(Charged(bytes, charge))
}

/// Encodes a message of a stream. The stream's source has waited for memory already.
pub(crate) async fn streamed(client: &Client, format: Format, message: impl Message) -> Result<Bytes, Error> {
    let length = message.encoded_len();
    let is_large = length > LARGE_BYTES;
    let charge = is_large.then(|| client.buffered.force(length));
    let bytes = blocking::run(is_large, move || {
        let _charge = charge;
        format.encode_streamed(&message, length)
    });
    Ok(forced(&client.buffered, bytes.await?))
}

/// What a call with one response returns.
pub(crate) trait Reply: Send + 'static {
    /// Whether its request has only read, although that kind of request may write.
    fn is_read_only(&self) -> bool {
        false
    }

    fn into_response(self, client: &Client, format: Format) -> impl Future<Output = Result<Response, Unsent>> + Send;
}

impl<T: Message> Reply for T {
    fn into_response(self, client: &Client, format: Format) -> impl Future<Output = Result<Response, Unsent>> + Send {
        WithKeys { message: self, keys: 0, is_read_only: false }.into_response(client, format)
    }
}

/// A message, and the number of keys in it. Short keys take far more memory than protobuf needs for them.
pub(crate) struct WithKeys<T> {
    pub(crate) message: T,
    pub(crate) keys: usize,
    pub(crate) is_read_only: bool,
}

impl<T: Message> Reply for WithKeys<T> {
    fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    async fn into_response(self, client: &Client, format: Format) -> Result<Response, Unsent> {
        let WithKeys { message, keys, .. } = self;
        let length = message.encoded_len();
        let memory = length + keys * KEY_BYTES;
        let bytes = if memory <= LARGE_BYTES {
            format.encode(&message, length)
        } else {
            let encoded = if format == Format::Grpc { PREFIX + length } else { length / 3 * 4 + keys * KEY_TEXT };
            check_size(client, memory.max(encoded))?;
            // The message counts only for the node: with its encoding it may be twice what a connection gets.
            let for_message = client.api.metrics.buffered.charge(memory).ok_or(Error::Busy)?;
            let for_encoding = client.charge(encoded)?;
            let encode = move || {
                let _charges = (for_message, for_encoding);
                let bytes = format.encode(&message, length);
                drop(message);
                bytes
            };
            Box::pin(blocking::run(true, encode)).await?
        };
        check_size(client, bytes.len())?;
        Ok(format.success(match client.charge(bytes.len())? {
            Some(charge) => Bytes::from_owner(Charged(bytes, charge)),
            None => bytes.into(),
        }))
    }
}

/// The reply to a range. A long one is encoded in pieces while the client reads, and so is never in memory twice.
pub(crate) struct List {
    pub(crate) response: RangeResponse,
    /// Counts the keys, unless they are few.
    pub(crate) charge: Option<Charge>,
}

impl Reply for List {
    async fn into_response(self, client: &Client, format: Format) -> Result<Response, Unsent> {
        let List { response, mut charge } = self;
        let Some(long) = charge.take_if(|charge| charge.bytes() > PIECE_BYTES) else {
            drop(charge);
            return response.into_response(client, format).await;
        };
        let budget = client.buffered.clone();
        let pieces =
            blocking::run(response.kvs.len() * KEY_BYTES > LARGE_BYTES, move || Pieces::new(format, response, long));
        let frames = stream::iter(Box::pin(pieces).await?).then(move |piece| {
            let frame = Frame::data(forced(&budget, piece));
            // A client that reads quickly must not keep the thread.
            async {
                tokio::task::yield_now().await;
                frame
            }
        });
        Ok(format.respond(frames.chain(stream::iter(format.end(&Status::new(Code::Ok, ""))))))
    }
}

/// The parts of an encoded list. The keys of each are freed when it is made.
struct Pieces {
    format: Format,
    /// What comes before the next key, and after the last.
    before: Vec<u8>,
    after: Option<Vec<u8>>,
    keys: std::vec::IntoIter<KeyValue>,
    charge: Charge,
}

impl Pieces {
    fn new(format: Format, response: RangeResponse, charge: Charge) -> Self {
        let length = response.encoded_len();
        let RangeResponse { header, kvs, more, count } = response;
        let head = RangeResponse { header, ..RangeResponse::default() };
        let tail = RangeResponse { more, count, ..RangeResponse::default() };
        let mut before = Vec::new();
        let after = match format {
            // Messages that follow each other are read as one.
            Format::Grpc => {
                put_prefix(&mut before, length);
                before.extend(head.encode_to_vec());
                tail.encode_to_vec()
            }
            // The keys take the place of an empty one.
            Format::Json => {
                let outline = RangeResponse { header, kvs: vec![KeyValue::default()], more, count };
                let outline = serde_json::to_string(&outline).unwrap_or_default();
                let (head, tail) = outline.rsplit_once("{}").unwrap_or_default();
                before.extend(head.as_bytes());
                tail.into()
            }
        };
        Pieces { format, before, after: Some(after), keys: kvs.into_iter(), charge }
    }
}

impl Iterator for Pieces {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        self.after.as_ref()?;
        let mut kvs = Vec::new();
        let mut freed = 0;
        while freed + kvs.len() * KEY_BYTES < PIECE_BYTES
            && let Some(item) = self.keys.next()
        {
            freed += item.key.len() + item.value.len();
            kvs.push(item);
        }
        let mut piece = std::mem::take(&mut self.before);
        // Neither encoding can fail: a vector grows, and a key has no enum.
        match self.format {
            Format::Grpc => {
                let keys = RangeResponse { kvs, ..RangeResponse::default() };
                piece.reserve_exact(keys.encoded_len());
                let _ = keys.encode(&mut piece);
            }
            Format::Json => {
                for item in kvs {
                    piece.append(&mut self.before);
                    let _ = serde_json::to_writer(&mut piece, &item);
                    self.before.push(b',');
                }
            }
        }
        if self.keys.as_slice().is_empty() {
            piece.extend(self.after.take()?);
        }
        self.charge.release(freed);
        Some(piece)
    }
}

#[cfg(test)]
mod tests {
    use raft_node_etcd_proto::etcdserverpb::ResponseHeader;

    use super::*;

    #[test]
    fn the_pieces_of_a_list_add_up_to_its_encoding_and_count_until_they_are_made() {
        let item = |version| KeyValue { key: "k".into(), value: vec![7; 50_000].into(), version, ..Default::default() };
        for (format, keys, more) in
            [(Format::Grpc, 1, false), (Format::Grpc, 20, true), (Format::Json, 6, false), (Format::Json, 20, true)]
        {
            let header = Some(ResponseHeader { revision: 9, ..Default::default() });
            let response = RangeResponse { header, kvs: (0..keys).map(item).collect(), more, count: keys };
            let whole = format.encode(&response, response.encoded_len());
            let budget = Budget::new(usize::MAX);
            let mut pieces = Pieces::new(format, response, budget.force(keys as usize * 50_001));
            let mut joined = Vec::new();
            while let Some(piece) = pieces.next() {
                assert!(piece.len() < 2 * PIECE_BYTES);
                assert_eq!(budget.used(), pieces.keys.len() * 50_001);
                joined.extend(piece);
            }
            assert!(joined == whole, "{format:?}, {keys}");
        }
    }
}
