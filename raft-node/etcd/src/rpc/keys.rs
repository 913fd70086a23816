//! The store's keys in protobuf, written from where they are. The generated messages would have to own them.

use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, int64};
use raft_node_kv::commands::KeyValue;

/// The numbers of the fields in `mvccpb.KeyValue`.
const KEY: u32 = 1;
const CREATE_REVISION: u32 = 2;
const MOD_REVISION: u32 = 3;
const VERSION: u32 = 4;
const VALUE: u32 = 5;
const LEASE: u32 = 6;

/// The bytes of a field with so many bytes of content. Its number must be below 16.
pub(super) fn field_length(content: usize) -> usize {
    1 + encoded_len_varint(content as u64) + content
}

/// Writes what comes before so many bytes of content.
pub(super) fn begin_field(number: u32, content: usize, bytes: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, bytes);
    encode_varint(content as u64, bytes);
}

fn put_number(field: u32, number: i64, bytes: &mut Vec<u8>) {
    if number != 0 {
        int64::encode(field, &number, bytes);
    }
}

/// A `mvccpb.KeyValue`.
#[derive(Clone, Copy)]
pub(super) struct Key<'a> {
    item: &'a KeyValue,
    value: &'a [u8],
}

impl<'a> Key<'a> {
    pub(super) fn of(item: &'a KeyValue) -> Self {
        Key::with_value(item, &item.value)
    }

    /// The `value` takes the place of the item's own.
    pub(super) fn with_value(item: &'a KeyValue, value: &'a [u8]) -> Self {
        Key { item, value }
    }

    /// Its bytes as a field of another message.
    pub(super) fn field_length(self) -> usize {
        field_length(self.length())
    }

    fn length(self) -> usize {
        let KeyValue { ref key, create_revision, mod_revision, version, lease, .. } = *self.item;
        let of_bytes = |bytes: &[u8]| if bytes.is_empty() { 0 } else { field_length(bytes.len()) };
        let of_number = |number: i64| if number == 0 { 0 } else { 1 + encoded_len_varint(number.cast_unsigned()) };
        let numbers = [create_revision, mod_revision, version, lease].map(of_number);
        of_bytes(key) + of_bytes(self.value) + numbers.iter().sum::<usize>()
    }

    /// Writes it as the field with this number.
    pub(super) fn put(self, field: u32, bytes: &mut Vec<u8>) {
        self.put_before_value(field, bytes);
        bytes.extend_from_slice(self.value);
        self.put_after_value(bytes);
    }

    pub(super) fn put_before_value(self, field: u32, bytes: &mut Vec<u8>) {
        let Key { item, value } = self;
        begin_field(field, self.length(), bytes);
        if !item.key.is_empty() {
            begin_field(KEY, item.key.len(), bytes);
            bytes.extend_from_slice(&item.key);
        }
        put_number(CREATE_REVISION, item.create_revision, bytes);
        put_number(MOD_REVISION, item.mod_revision, bytes);
        put_number(VERSION, item.version, bytes);
        if !value.is_empty() {
            begin_field(VALUE, value.len(), bytes);
        }
    }

    pub(super) fn put_after_value(self, bytes: &mut Vec<u8>) {
        put_number(LEASE, self.item.lease, bytes);
    }
}
