//! Reads the keys, leases and users out of a store's snapshot, of any format. History and sessions stay behind.
//!
//! The snapshot is read once. The separate values of format 4 come last in it, in the order of their changes.

use std::collections::BTreeMap;
use std::io::{self, Read};

use bytes::Bytes;

use super::users::AUTH_KEY;
use crate::auth::Auth;
use crate::backend::snapshot::{read_end, read_item};
use crate::backend::{Record, STATE_KEY};
use crate::commands;
use crate::commands::{ChangeId, KeyValue, Phase, State};
use crate::db::layout::{CHANGE, DATA, META, VALUE};
use crate::mvcc::{Undo, decode_lease};

/// What a snapshot has beside its keys.
#[derive(Debug, Default)]
pub struct Exported {
    /// Without history, the highest of any key.
    pub revision: i64,
    /// The keys that were deleted in that revision.
    pub deleted: Vec<Bytes>,
    /// The time to live of each.
    pub leases: BTreeMap<i64, i64>,
    pub auth: Auth,
}

/// A value that is still to come, among the [`ValueReader`].
#[derive(Clone, Copy, Debug)]
pub struct Separate {
    pub id: ChangeId,
    pub length: usize,
}

/// Calls `put` with each key, in order. A key comes without its value if that is separate.
pub fn export(
    data: &mut dyn Read,
    mut put: impl FnMut(KeyValue, Option<Separate>) -> io::Result<()>,
) -> io::Result<(Exported, ValueReader<'_>)> {
    let mut items = ItemReader { data, tag: None, key: Vec::new(), value: Vec::new(), count: 0 };
    let mut found = Exported::default();
    let mut last_changed = 0;
    while let Some(tag) = items.advance()?.filter(|tag| *tag != VALUE) {
        let ItemReader { key, value, .. } = &items;
        match (tag, &key[..]) {
            (DATA, _) => {
                let record = Record::decode(value).ok_or_else(damaged)?;
                found.revision = found.revision.max(record.mod_revision);
                put(key_value(key, record), record.value_id().map(|id| Separate { id, length: record.value_len() }))?;
            }
            (CHANGE, _) => {
                let (id, undo) = ChangeId::decode(key).zip(Undo::decode(value)).ok_or_else(damaged)?;
                if std::mem::replace(&mut last_changed, id.revision) != id.revision {
                    found.deleted.clear();
                }
                found.deleted.extend(undo.is_delete.then(|| Bytes::copy_from_slice(undo.key)));
            }
            (META, STATE_KEY) => {
                let state: State = commands::decode(value).map_err(|_| damaged())?;
                if state.phase == Phase::On {
                    found.revision = state.revision;
                }
            }
            (META, AUTH_KEY) => found.auth = Auth::decode(value).ok_or_else(damaged)?,
            (META, _) => found.leases.extend(decode_lease(key, value)),
            _ => {}
        }
    }
    if last_changed != found.revision {
        found.deleted.clear();
    }
    Ok((found, ValueReader(items)))
}

/// The rest of a snapshot: its separate values, including those that only history needs.
pub struct ValueReader<'a>(ItemReader<'a>);

impl ValueReader<'_> {
    /// Returns the `key` with the value that this change has put. The ids must ascend from call to call.
    pub fn get(&mut self, id: ChangeId, key: &[u8]) -> io::Result<KeyValue> {
        let (items, id) = (&mut self.0, id.encode());
        while items.tag == Some(VALUE) && items.key[..] < id[..] {
            items.advance()?;
        }
        if items.tag != Some(VALUE) || items.key != id {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the snapshot lacks the value of a key"));
        }
        Ok(key_value(key, Record::decode(&items.value).ok_or_else(damaged)?))
    }

    /// Checks that the snapshot is whole.
    pub fn finish(self) -> io::Result<()> {
        let mut items = self.0;
        while items.tag.is_some() {
            items.advance()?;
        }
        read_end(items.data, items.count)
    }
}

/// A snapshot, and the item that was read last.
struct ItemReader<'a> {
    data: &'a mut dyn Read,
    /// `None` at the end.
    tag: Option<u8>,
    key: Vec<u8>,
    value: Vec<u8>,
    count: u64,
}

impl ItemReader<'_> {
    fn advance(&mut self) -> io::Result<Option<u8>> {
        self.tag = read_item(self.data, &mut self.key, &mut self.value)?;
        self.count += u64::from(self.tag.is_some());
        Ok(self.tag)
    }
}

fn key_value(key: &[u8], record: Record<'_>) -> KeyValue {
    record.to_key_value(key, Bytes::copy_from_slice(record.inline_value()))
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "an item of the snapshot cannot be decoded")
}
