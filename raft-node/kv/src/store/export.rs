//! Reads the keys, leases and users out of a store's snapshot, of any format. History and sessions stay behind.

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

/// Calls `put` with each key, in no particular order. Memory grows with the keys, but not with their values.
pub fn export(data: &mut dyn Read, mut put: impl FnMut(KeyValue) -> io::Result<()>) -> io::Result<Exported> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "an item of the snapshot cannot be decoded");
    let (mut key, mut value, mut items) = (Vec::new(), Vec::new(), 0);
    let mut found = Exported::default();
    // The keys whose values are still to come.
    let mut waiting = BTreeMap::new();
    let mut last_changed = 0;
    let whole = |key: &[u8], record: Record<'_>| record.to_key_value(key, record.inline_value().to_vec().into());
    while let Some(tag) = read_item(data, &mut key, &mut value)? {
        items += 1;
        match (tag, &key[..]) {
            (DATA, _) => {
                let record = Record::decode(&value).ok_or_else(damaged)?;
                found.revision = found.revision.max(record.mod_revision);
                match record.value_id() {
                    Some(id) => _ = waiting.insert(id.encode(), Box::<[u8]>::from(&key[..])),
                    None => put(whole(&key, record))?,
                }
            }
            (CHANGE, _) => {
                let (id, undo) = ChangeId::decode(&key).zip(Undo::decode(&value)).ok_or_else(damaged)?;
                if std::mem::replace(&mut last_changed, id.revision) != id.revision {
                    found.deleted.clear();
                }
                found.deleted.extend(undo.is_delete.then(|| Bytes::copy_from_slice(undo.key)));
            }
            (META, STATE_KEY) => {
                let state: State = commands::decode(&value).map_err(|_| damaged())?;
                if state.phase == Phase::On {
                    found.revision = state.revision;
                }
            }
            (META, AUTH_KEY) => found.auth = Auth::decode(&value).ok_or_else(damaged)?,
            (META, _) => found.leases.extend(decode_lease(&key, &value)),
            (VALUE, _) => {
                if let Some(name) = waiting.remove(&key[..]) {
                    put(whole(&name, Record::decode(&value).ok_or_else(damaged)?))?;
                }
            }
            _ => {}
        }
    }
    read_end(data, items)?;
    if !waiting.is_empty() {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the snapshot lacks the value of a key"));
    }
    if last_changed != found.revision {
        found.deleted.clear();
    }
    Ok(found)
}
