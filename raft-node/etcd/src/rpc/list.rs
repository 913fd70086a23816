//! The reply to a range. Its keys are encoded as they are read, into the pieces that are sent.

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use hyper::body::Frame;
use prost::Message as _;
use raft_node_etcd_proto::etcdserverpb::RangeResponse;
use raft_node_etcd_proto::mvccpb;
use raft_node_kv::commands::KeyValue;
use raft_node_kv::service::Sink;
use tonic::Code;

use super::format::{Format, PREFIX, Response, put_prefix};
use super::keys::Key;
use super::reply::{Reply, Unsent, check_size, forced};
use super::spare::{PIECE_BYTES, SPARE};
use crate::api::Client;
use crate::base::budget::Charge;
use crate::base::convert;
use crate::base::errors::Status;

/// Pieces after which a client that reads quickly lets other calls run.
const PIECES_AT_ONCE: usize = 4;
/// Memory of the keys up to which a list in JSON is one document with a known length.
const DOCUMENT_BYTES: usize = 256 << 10;

/// The number of the field `RangeResponse.kvs`.
const KVS: u32 = 2;

/// Keys in protobuf. Each piece is a `RangeResponse` with only keys, and messages that follow each other are read as one.
#[derive(Default)]
pub(crate) struct EncodedKeys {
    pieces: Vec<Vec<u8>>,
    pub(crate) keys: u64,
    pub(crate) last_key: Bytes,
}

impl Sink for EncodedKeys {
    fn push(&mut self, item: KeyValue, value: &[u8]) {
        let key = Key::with_value(&item, value);
        key.put(KVS, self.piece_for(key.field_length()));
        self.keys += 1;
        self.last_key = item.key;
    }
}

impl EncodedKeys {
    /// A piece that takes so many bytes without growing.
    fn piece_for(&mut self, bytes: usize) -> &mut Vec<u8> {
        if self.pieces.last().is_none_or(|last| last.len() + bytes > PIECE_BYTES) {
            if let Some(last) = self.pieces.last_mut().filter(|last| last.len() < PIECE_BYTES - PIECE_BYTES / 4) {
                last.shrink_to_fit();
            }
            self.pieces.push(SPARE.take(bytes));
        }
        let last = self.pieces.len() - 1;
        &mut self.pieces[last]
    }
}

fn decode(piece: Vec<u8>) -> Vec<mvccpb::KeyValue> {
    // This module has encoded it.
    RangeResponse::decode(Bytes::from(piece)).unwrap_or_default().kvs
}

pub(crate) struct List {
    /// It has no keys.
    pub(crate) response: RangeResponse,
    pub(crate) keys: Keys,
}

pub(crate) enum Keys {
    /// Only this key was asked for.
    One(Option<KeyValue>),
    /// Those of any other range. The charge counts them, unless they are few.
    Encoded(EncodedKeys, Option<Charge>),
}

/// A value that counts as buffered until it has been sent.
struct ChargedValue {
    value: Bytes,
    _charge: Option<Charge>,
}

impl AsRef<[u8]> for ChargedValue {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

/// What comes before so many bytes of keys in gRPC, and what comes after them.
fn around_keys(response: &RangeResponse, keys_length: usize) -> (Vec<u8>, Vec<u8>) {
    let head = RangeResponse { header: response.header, ..RangeResponse::default() };
    let tail = RangeResponse { header: None, ..response.clone() };
    let mut before = Vec::new();
    put_prefix(&mut before, response.encoded_len() + keys_length);
    head.encode_raw(&mut before);
    (before, tail.encode_to_vec())
}

/// What comes before the value in a gRPC message with one key, and what comes after it.
fn around_value(response: &RangeResponse, item: &KeyValue) -> (Vec<u8>, Vec<u8>) {
    let key = Key::of(item);
    let (mut before, tail) = around_keys(response, key.field_length());
    key.put_before_value(KVS, &mut before);
    let mut after = Vec::new();
    key.put_after_value(&mut after);
    after.extend(tail);
    (before, after)
}

impl Reply for List {
    fn length(&self) -> usize {
        let keys = match &self.keys {
            Keys::One(item) => item.as_ref().map_or(0, |item| Key::of(item).field_length()),
            Keys::Encoded(encoded, _) => encoded.pieces.iter().map(Vec::len).sum(),
        };
        self.response.encoded_len() + keys
    }

    async fn into_response(self, client: &Client, format: Format) -> Result<Response, Unsent> {
        let length = PREFIX + self.length();
        let List { mut response, keys } = self;
        let (pieces, mut charge) = match keys {
            // A large value is sent from where it is.
            Keys::One(Some(item)) if format == Format::Grpc && item.value.len() > PIECE_BYTES => {
                check_size(client, length)?;
                let (before, after) = around_value(&response, &item);
                let value = Bytes::from_owner(ChargedValue { value: item.value, _charge: client.charge(length)? });
                let frames = [before.into(), value, after.into()].map(Frame::data);
                return Ok(
                    format.respond(stream::iter(frames.into_iter().chain(format.end(&Status::new(Code::Ok, "")))))
                );
            }
            Keys::One(item) => {
                response.kvs = item.map(convert::key_value).into_iter().collect();
                (Vec::new(), None)
            }
            Keys::Encoded(encoded, charge) => (encoded.pieces, charge),
        };
        let is_short = charge.as_ref().is_none_or(|charge| charge.bytes() <= DOCUMENT_BYTES);
        if pieces.is_empty() || format == Format::Json && is_short {
            drop(charge);
            response.kvs.extend(pieces.into_iter().flat_map(decode));
            return response.into_response(client, format).await;
        }
        let is_one_frame = is_short && matches!(&pieces[..], [only] if only.len() <= PIECE_BYTES);
        let pieces = ListChunks::new(format, &response, pieces);
        if is_one_frame {
            let parts: Vec<_> = pieces.collect();
            let frame = parts.concat();
            parts.into_iter().for_each(|part| SPARE.give_back(part));
            return Ok(format.success(forced(&client.buffered, frame)));
        }
        let budget = client.buffered.clone();
        let frames = stream::iter(pieces.enumerate()).then(move |(number, piece)| {
            if let Some(charge) = &mut charge {
                charge.release(piece.len());
            }
            let frame = Frame::data(forced(&budget, piece));
            async move {
                if (number + 1) % PIECES_AT_ONCE == 0 {
                    tokio::task::yield_now().await;
                }
                frame
            }
        });
        Ok(format.respond(frames.chain(stream::iter(format.end(&Status::new(Code::Ok, ""))))))
    }
}

/// The parts of a list in the format of its call. JSON is written while the client reads, and so is never in memory whole.
struct ListChunks {
    format: Format,
    /// What comes before the keys, and after them.
    before: Option<Vec<u8>>,
    after: Option<Vec<u8>>,
    keys: std::vec::IntoIter<Vec<u8>>,
}

impl ListChunks {
    /// The response lacks its keys, of which there must be one at least.
    fn new(format: Format, response: &RangeResponse, keys: Vec<Vec<u8>>) -> Self {
        let (before, after) = match format {
            Format::Grpc => around_keys(response, keys.iter().map(Vec::len).sum()),
            // The keys take the place of an empty one.
            Format::Json => {
                let outline = RangeResponse { kvs: vec![mvccpb::KeyValue::default()], ..response.clone() };
                let outline = serde_json::to_string(&outline).unwrap_or_default();
                let (head, tail) = outline.rsplit_once("{}").unwrap_or_default();
                (head.into(), tail.into())
            }
        };
        ListChunks { format, before: Some(before), after: Some(after), keys: keys.into_iter() }
    }
}

impl Iterator for ListChunks {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        if let Some(before) = self.before.take() {
            return Some(before);
        }
        let Some(piece) = self.keys.next() else { return self.after.take().filter(|after| !after.is_empty()) };
        if self.format == Format::Grpc {
            return Some(piece);
        }
        let mut text = Vec::with_capacity(2 * piece.len());
        for item in decode(piece) {
            // A key has no enum, so its encoding cannot fail.
            let _ = serde_json::to_writer(&mut text, &item);
            text.push(b',');
        }
        if self.keys.as_slice().is_empty() {
            text.pop();
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use raft_node_etcd_proto::etcdserverpb::ResponseHeader;

    use super::*;

    #[test]
    fn a_value_and_what_is_around_it_add_up_to_the_encoding() {
        let item =
            KeyValue { key: "k".into(), value: vec![7; 200].into(), version: 1, lease: 7, ..KeyValue::default() };
        let header = Some(ResponseHeader { revision: 9, ..Default::default() });
        let mut response = RangeResponse { header, count: 1, ..RangeResponse::default() };
        let (before, after) = around_value(&response, &item);
        let sent = [&before[..], &item.value, &after].concat();
        response.kvs.push(convert::key_value(item));
        assert_eq!(sent, Format::Grpc.encode(&response, response.encoded_len()));
    }

    #[test]
    fn the_pieces_of_a_list_add_up_to_its_encoding() {
        let item = |number: usize| KeyValue {
            key: "k".into(),
            value: vec![7; [0, 1, 200, 50_000, 100_000][number % 5]].into(),
            create_revision: 3,
            mod_revision: 1 << 40,
            version: 1,
            lease: [0, -1, 7][number % 3],
        };
        for (format, keys, more) in
            [(Format::Grpc, 1, false), (Format::Grpc, 20, true), (Format::Json, 1, false), (Format::Json, 20, true)]
        {
            let mut encoded = EncodedKeys::default();
            for number in 0..keys {
                encoded.push(KeyValue { value: Bytes::new(), ..item(number) }, &item(number).value);
            }
            let header = Some(ResponseHeader { revision: 9, ..Default::default() });
            let mut response = RangeResponse { header, kvs: Vec::new(), more, count: 20 };
            let pieces: Vec<_> = ListChunks::new(format, &response, encoded.pieces).collect();
            assert!(pieces.iter().all(|piece| piece.len() < 3 * PIECE_BYTES));
            response.kvs = (0..keys).map(item).map(convert::key_value).collect();
            assert!(pieces.concat() == format.encode(&response, response.encoded_len()), "{format:?}, {keys}");
        }
    }
}
