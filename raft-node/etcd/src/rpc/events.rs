//! A response on a watch stream. Its events are encoded from the changes that all their watchers share.

use std::sync::Arc;

use prost::Message as _;
use prost::encoding::int32;
use raft_node_etcd_proto::etcdserverpb::WatchResponse;
use raft_node_etcd_proto::mvccpb::{self, event::EventType};
use raft_node_kv::commands::{Change, KeyValue};

use super::format::{Format, PREFIX, Streamed, put_prefix};
use super::keys::{Key, begin_field, field_length};
use crate::base::convert::key_value;

/// The number of the field `WatchResponse.events`, which is its last, and those of the fields in `mvccpb.Event`.
const EVENTS: u32 = 11;
const TYPE: u32 = 1;
const KV: u32 = 2;
const PREV_KV: u32 = 3;

/// A `mvccpb.Event`.
#[derive(Clone, Copy)]
pub(crate) struct Event<'a> {
    kind: EventType,
    current: &'a KeyValue,
    previous: Option<&'a KeyValue>,
}

impl<'a> Event<'a> {
    pub(crate) fn new(change: &'a Change, with_previous: bool) -> Self {
        Event {
            kind: if change.is_delete() { EventType::Delete } else { EventType::Put },
            current: &change.current,
            previous: change.previous.as_ref().filter(|_| with_previous),
        }
    }

    /// Its bytes in protobuf.
    pub(crate) fn length(self) -> usize {
        let kind = if self.kind == EventType::Put { 0 } else { int32::encoded_len(TYPE, &self.kind.into()) };
        kind + Key::of(self.current).field_length() + self.previous.map_or(0, |item| Key::of(item).field_length())
    }

    fn put(self, bytes: &mut Vec<u8>) {
        begin_field(EVENTS, self.length(), bytes);
        if self.kind != EventType::Put {
            int32::encode(TYPE, &self.kind.into(), bytes);
        }
        Key::of(self.current).put(KV, bytes);
        if let Some(previous) = self.previous {
            Key::of(previous).put(PREV_KV, bytes);
        }
    }

    fn to_message(self) -> mvccpb::Event {
        mvccpb::Event {
            r#type: self.kind.into(),
            kv: Some(key_value(self.current.clone())),
            prev_kv: self.previous.cloned().map(key_value),
        }
    }
}

pub(crate) struct WatchReply {
    /// It has no events.
    pub(crate) response: WatchResponse,
    /// Each is an event.
    pub(crate) changes: Arc<[Arc<Change>]>,
    pub(crate) with_previous: bool,
}

impl From<WatchResponse> for WatchReply {
    fn from(response: WatchResponse) -> Self {
        WatchReply { response, changes: Arc::default(), with_previous: false }
    }
}

impl WatchReply {
    fn events(&self) -> impl Iterator<Item = Event<'_>> {
        self.changes.iter().map(|change| Event::new(change, self.with_previous))
    }

    fn to_message(&self) -> WatchResponse {
        WatchResponse { events: self.events().map(Event::to_message).collect(), ..self.response.clone() }
    }
}

impl Streamed for WatchReply {
    fn length(&self) -> usize {
        self.response.encoded_len() + self.events().map(|event| field_length(event.length())).sum::<usize>()
    }

    fn append_to(&self, bytes: &mut Vec<u8>, format: Format, length: usize) {
        if format == Format::Json {
            return self.to_message().append_to(bytes, format, length);
        }
        bytes.reserve(PREFIX + length);
        put_prefix(bytes, length);
        self.response.encode_raw(bytes);
        self.events().for_each(|event| event.put(bytes));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use raft_node_etcd_proto::etcdserverpb::ResponseHeader;

    use super::*;

    fn item() -> impl Strategy<Value = KeyValue> {
        let bytes = || prop::sample::select(vec![0, 1, 127, 128, 20_000]).prop_map(|length| vec![7; length].into());
        let numbers = prop::array::uniform4(prop::sample::select(vec![0, 1, 128, -1, i64::MAX]));
        (bytes(), bytes(), numbers).prop_map(|(key, value, [create_revision, mod_revision, version, lease])| KeyValue {
            key,
            value,
            create_revision,
            mod_revision,
            version,
            lease,
        })
    }

    proptest! {
        #[test]
        fn a_reply_has_the_bytes_of_the_generated_message(
            changes in prop::collection::vec((item(), prop::option::of(item())), 0..4),
            with_previous: bool,
            fragment: bool,
        ) {
            let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
            let reply = WatchReply {
                response: WatchResponse { header, watch_id: 3, fragment, ..WatchResponse::default() },
                changes: changes.into_iter().map(|(current, previous)| Arc::new(Change { current, previous })).collect(),
                with_previous,
            };
            let message = reply.to_message();
            let mut bytes = Vec::new();
            reply.append_to(&mut bytes, Format::Grpc, reply.length());
            prop_assert!(bytes == Format::Grpc.encode(&message, message.encoded_len()));
        }
    }
}
