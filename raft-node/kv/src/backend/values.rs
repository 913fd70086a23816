//! [Separate](Value::Separate) values. Each is written once, as a whole record under the change that has put it.

use bytes::Bytes;
use raft_core::GroupId;
use rocksdb::{DB, DBPinnableSlice, DEFAULT_COLUMN_FAMILY_NAME, ReadOptions};

use super::{Backend, Reach, Record, Tag, Value, stored_key};
use crate::base::error::KvError;
use crate::base::monitor::KvMonitor;
use crate::commands::{ChangeId, KeyValue};

const MISSING: &str = "a value is missing in its history";

/// Where a separate value is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    id: ChangeId,
    pub(crate) length: u32,
}

impl Place {
    /// `None`: the record has its value inline.
    pub(crate) fn of(record: Record<'_>) -> Option<Place> {
        record.value_id().map(|id| Place { id, length: record.value_len() as u32 })
    }
}

/// A value that was read, where it has been found.
pub(crate) struct Fetched<'a> {
    /// Ends with the value.
    holder: Holder<'a>,
    length: usize,
}

enum Holder<'a> {
    Buffer(&'a [u8]),
    Database(DBPinnableSlice<'a>),
    Copy(Bytes),
}

impl Holder<'_> {
    fn bytes(&self) -> &[u8] {
        match self {
            Holder::Buffer(bytes) => bytes,
            Holder::Database(bytes) => bytes,
            Holder::Copy(bytes) => bytes,
        }
    }
}

impl Fetched<'_> {
    pub(crate) fn bytes(&self) -> &[u8] {
        let all = self.holder.bytes();
        &all[all.len() - self.length..]
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        match self.holder {
            Holder::Copy(bytes) if bytes.len() == self.length => bytes,
            _ => Bytes::copy_from_slice(self.bytes()),
        }
    }
}

/// Reads the values at these places. `buffered` finds the record under a key in the buffers, and the database is asked
/// for all others at once. `missing` is the last resort.
pub(super) fn fetch<'a>(
    db: &'a DB,
    space: GroupId,
    monitor: &KvMonitor,
    places: &[Place],
    buffered: impl Fn(&[u8]) -> Option<&'a [u8]>,
    missing: impl Fn(&[u8]) -> Result<Option<Vec<u8>>, KvError>,
) -> Result<Vec<Fetched<'a>>, KvError> {
    let mut keys = Vec::with_capacity(places.len());
    let mut in_buffers = Vec::with_capacity(places.len());
    for place in places.iter().filter(|place| place.length > 0) {
        let id = place.id.encode();
        let found = buffered(&id);
        if found.is_none() {
            keys.push(stored_key(space, Tag::Value.byte(), &id));
        }
        in_buffers.push(found);
    }
    let stored = match db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME) {
        Some(family) if keys.len() > 1 => db.batched_multi_get_cf_opt(family, &keys, false, &ReadOptions::default()),
        _ => keys.iter().map(|key| db.get_pinned(key)).collect(),
    };
    let (mut in_buffers, mut stored) = (in_buffers.into_iter(), stored.into_iter());
    let mut values = Vec::with_capacity(places.len());
    for place in places {
        let length = place.length as usize;
        if length == 0 {
            values.push(Fetched { holder: Holder::Buffer(&[]), length });
            continue;
        }
        let holder = match in_buffers.next().flatten() {
            Some(record) => Some(Holder::Buffer(record)),
            None => {
                match stored.next().unwrap_or(Ok(None)).map_err(|error| monitor.database("reading a key", error))? {
                    Some(record) => Some(Holder::Database(record)),
                    None => missing(&place.id.encode())?.map(|record| Holder::Copy(record.into())),
                }
            }
        };
        let is_whole = |holder: &Holder<'_>| {
            Record::decode(holder.bytes()).is_some_and(|record| record.inline_value().len() == length)
        };
        values.push(Fetched { holder: holder.filter(is_whole).ok_or_else(|| monitor.damaged(MISSING))?, length });
    }
    Ok(values)
}

impl Backend {
    /// Sets a key to a record with an inline value, and makes that value separate. The change has this `number`.
    pub(crate) fn put_separately(&mut self, key: &[u8], record: Record<'_>, number: u32) {
        let (first, numbers, value) = record.to_parts();
        let id = ChangeId { revision: record.mod_revision, number };
        self.append_tagged(Tag::Value, &id.encode(), &[&first.to_be_bytes(), &numbers, value]);
        let record = Record { value: Value::Separate { number, length: value.len() as u32 }, ..record };
        self.put_record(key, record);
        let (first, numbers, _) = record.to_parts();
        self.written_records.remember(key, Some((first, &numbers)));
    }

    /// What this change has put, if its value is separate.
    pub(crate) fn put_by(&self, id: ChangeId, key: &[u8]) -> Result<Option<KeyValue>, KvError> {
        let copy = |stored: &[u8]| {
            let record = self.record(stored)?;
            Ok(record.to_key_value(key, Bytes::copy_from_slice(record.inline_value())))
        };
        self.find_tagged(Tag::Value, &id.encode(), Reach::Disk, |stored| stored.map(copy))?.flatten().transpose()
    }

    /// A key with its record and a copy of its value.
    pub(crate) fn key_value(&self, key: &[u8], record: Record<'_>) -> Result<KeyValue, KvError> {
        Ok(record.to_key_value(key, self.value(record)?))
    }

    /// The values at these places. A lone value may be among those that were read lately.
    pub(super) fn values(&self, places: &[Place]) -> Result<Vec<Fetched<'_>>, KvError> {
        let &[Place { id, length }] = places else {
            let buffered = |id: &[u8]| self.buffered(Tag::Value, id).flatten();
            return fetch(&self.db, self.space, &self.monitor, places, buffered, |_| Ok(None));
        };
        let value = Value::Separate { number: id.number, length };
        let value = self.value(Record { mod_revision: id.revision, value, ..Record::default() })?;
        Ok(vec![Fetched { length: value.len(), holder: Holder::Copy(value) }])
    }

    /// A copy of a record's value.
    pub(crate) fn value(&self, record: Record<'_>) -> Result<Bytes, KvError> {
        self.value_within(record, Reach::Disk)?.ok_or_else(|| self.damaged(MISSING))
    }

    /// The same, or `None` if it is beyond `reach`.
    pub(super) fn value_within(&self, record: Record<'_>, reach: Reach) -> Result<Option<Bytes>, KvError> {
        let Some(id) = record.value_id().filter(|_| record.value_len() > 0).map(ChangeId::encode) else {
            return Ok(Some(Bytes::copy_from_slice(record.inline_value())));
        };
        if let Some((_, value)) = self.recent_values.get(&id).and_then(|known| known.value()) {
            return Ok(Some(Bytes::copy_from_slice(value)));
        }
        let copy = |stored: Option<&[u8]>| {
            let value = stored.and_then(Record::decode).map(Record::inline_value);
            value.filter(|value| value.len() == record.value_len()).map(Bytes::copy_from_slice)
        };
        self.find_tagged(Tag::Value, &id, reach, copy)?.map(|it| it.ok_or_else(|| self.damaged(MISSING))).transpose()
    }

    /// The same for a client that reads the key, and may do so again: the value is remembered.
    pub(super) fn read_value(&mut self, record: Record<'_>, reach: Reach) -> Result<Option<Bytes>, KvError> {
        let value = self.value_within(record, reach)?;
        if let Some((id, value)) = record.value_id().map(ChangeId::encode).zip(value.as_deref())
            && self.recent_values.get(&id).is_none()
        {
            self.recent_values.remember(&id, Some((0, value)));
        }
        Ok(value)
    }
}
