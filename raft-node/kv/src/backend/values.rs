//! [Separate](Value::Separate) values. Each is written once, as a whole record under the change that has put it.

use bytes::Bytes;

use super::fetch::{Fetched, StoredValues};
use super::{Backend, Reach, Record, Tag, Value};
use crate::base::error::KvError;
use crate::buffer::value_cache::{LONGEST_CACHED, ValueCache};
use crate::commands::{ChangeId, KeyValue};

pub(super) const MISSING: &str = "a value is missing in its history";

/// Where a separate value is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValueLocation {
    pub(super) id: ChangeId,
    pub(crate) length: u32,
}

impl ValueLocation {
    /// `None`: the record has its value inline.
    pub(crate) fn of(record: Record<'_>) -> Option<ValueLocation> {
        record.value_id().map(|id| ValueLocation { id, length: record.value_len() as u32 })
    }
}

/// Caches a record that was found for a change, unless its value is too long for that.
pub(super) fn cache_if_short(cache: &ValueCache, id: ChangeId, stored: &[u8]) -> Option<Bytes> {
    Record::decode(stored).filter(|record| record.value_len() <= LONGEST_CACHED).and_then(|_| cache.keep(id, stored))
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
        self.fit_value_cache();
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

    /// The values at these places.
    pub(super) fn values(&self, places: &[ValueLocation]) -> Result<Vec<Fetched<'_>>, KvError> {
        let stored = StoredValues { db: &self.db, space: self.space, cache: &self.value_cache, monitor: &self.monitor };
        stored.fetch(places, |id| self.buffered(Tag::Value, id).flatten(), |_| Ok(None))
    }

    /// The three caches together have six times `value_cache_bytes`. Of these, the keys that were read take at most one
    /// part, and those that were written four.
    #[inline]
    pub(super) fn fit_value_cache(&self) {
        let all = self.options.value_cache_bytes.saturating_mul(6);
        self.value_cache.set_limit(all.saturating_sub(self.recent.bytes() + self.written_records.bytes()));
    }

    /// A copy of a record's value.
    pub(crate) fn value(&self, record: Record<'_>) -> Result<Bytes, KvError> {
        self.find_value(record, Reach::Disk, |_, _| {})?.ok_or_else(|| self.damaged(MISSING))
    }

    /// The same for a comparison, which the client may repeat: the value is cached.
    pub(crate) fn compared_value(&self, record: Record<'_>) -> Result<Bytes, KvError> {
        self.read_value(record, Reach::Disk)?.ok_or_else(|| self.damaged(MISSING))
    }

    /// The same for a client that reads the key, and may do so again. `None` if the value is beyond `reach`.
    pub(super) fn read_value(&self, record: Record<'_>, reach: Reach) -> Result<Option<Bytes>, KvError> {
        self.find_value(record, reach, |id, stored| drop(cache_if_short(&self.value_cache, id, stored)))
    }

    /// `uncached` gets what is stored for a separate value that the cache does not have.
    fn find_value(
        &self,
        record: Record<'_>,
        reach: Reach,
        uncached: impl FnOnce(ChangeId, &[u8]),
    ) -> Result<Option<Bytes>, KvError> {
        let Some(id) = record.value_id().filter(|_| record.value_len() > 0) else {
            return Ok(Some(Bytes::copy_from_slice(record.inline_value())));
        };
        let copy = |stored: &[u8]| {
            let value = Record::decode(stored).map(Record::inline_value);
            value.filter(|value| value.len() == record.value_len()).map(Bytes::copy_from_slice)
        };
        let mut cached = self.value_cache.get(id);
        if cached.is_none() && matches!(reach, Reach::Disk) {
            // The cache may only have been locked. The loop counts on a value that it has seen there.
            self.value_cache.get_all(&[id], |_, stored| cached = Some(stored));
        }
        let found = match cached {
            Some(stored) => Some(copy(&stored)),
            None => self.find_tagged(Tag::Value, &id.encode(), reach, |stored| {
                stored.inspect(|stored| uncached(id, stored)).and_then(copy)
            })?,
        };
        found.map(|value| value.ok_or_else(|| self.damaged(MISSING))).transpose()
    }
}
