//! Changes of keys, as watchers get them.

use serde::{Deserialize, Serialize};

use super::KeyValue;

/// Names a change: its revision, and its position there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChangeId {
    pub revision: i64,
    pub number: u32,
}

impl ChangeId {
    pub fn first_of(revision: i64) -> Self {
        ChangeId { revision: revision.max(0), number: 0 }
    }

    /// As a key of the store.
    pub(crate) fn encode(self) -> [u8; 12] {
        let mut bytes = [0; 12];
        bytes[..8].copy_from_slice(&self.revision.to_be_bytes());
        bytes[8..].copy_from_slice(&self.number.to_be_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (revision, number) = bytes.split_first_chunk()?;
        Some(ChangeId { revision: i64::from_be_bytes(*revision), number: u32::from_be_bytes(number.try_into().ok()?) })
    }
}

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The key afterwards. Of a deleted one, only `key` and `mod_revision` are set.
    pub current: KeyValue,
    /// `None` also if nobody has asked for it.
    pub previous: Option<KeyValue>,
}

impl Change {
    pub fn is_delete(&self) -> bool {
        self.current.version == 0
    }

    /// Memory that it takes, roughly.
    pub fn bytes(&self) -> usize {
        self.current.bytes() + self.previous.as_ref().map_or(0, KeyValue::bytes)
    }
}

/// The changes of some whole revisions, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    pub changes: Vec<Change>,
    /// The first revision that is not covered.
    pub next: i64,
}

/// As many changes as can be read without holding up writes, in order: whole revisions, or a part of a single one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSlice {
    pub changes: Vec<Change>,
    /// The first change that is not covered.
    pub next: ChangeId,
}

impl ChangeSlice {
    /// Whether more of its revision follows.
    pub fn is_partial(&self) -> bool {
        self.next.number > 0
    }
}
