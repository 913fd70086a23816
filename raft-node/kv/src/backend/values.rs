//! [Separate](Value::Separate) values. Each is written once, as a whole record under the change that has put it.

use bytes::Bytes;

use super::{Backend, Reach, Record, Tag, Value};
use crate::base::error::KvError;
use crate::commands::{ChangeId, KeyValue};

const MISSING: &str = "a value is missing in its history";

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
