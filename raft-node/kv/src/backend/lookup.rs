//! Finding a key: in the buffers, among what was read lately, in what RocksDB has in memory, or on the disk.

use rocksdb::{ErrorKind, ReadOptions, ReadTier};
use smallvec::SmallVec;

use super::Backend;
use super::record::{Record, Value};
use crate::base::error::KvError;
use crate::buffer::recent::CachedLookup;
use crate::buffer::records::BufferedChange;
use crate::db::layout::{DATA, data_key};

/// Where a key is looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The buffers, the values read lately, and what RocksDB has in memory: the thread of the node's loop need not wait
    /// for these.
    Memory,
    Disk,
}

pub(super) fn at_hand() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::BlockCache);
    options
}

pub(super) fn is_out_of_reach(error: &rocksdb::Error) -> bool {
    error.kind() == ErrorKind::Incomplete
}

/// A copy of a key's record. It needs no allocation if the value is separate.
pub(crate) type RecordCopy = SmallVec<u8, 40>;

fn joined((first, rest): (u64, &[u8])) -> RecordCopy {
    let mut copy = RecordCopy::with_capacity(size_of::<u64>() + rest.len());
    copy.extend_from_slice_copy(&first.to_be_bytes());
    copy.extend_from_slice_copy(rest);
    copy
}

impl Backend {
    /// [`look_up`](Self::look_up) for a client that reads the key. `found` gets a record with its value inline.
    pub(crate) fn read<T>(
        &mut self,
        key: &[u8],
        reach: Reach,
        mut found: impl FnMut(Option<Record<'_>>) -> T,
    ) -> Result<Option<T>, KvError> {
        let outcome = self.look_up_record(key, reach, true, |record| match record {
            Some(Record {
                value: Value::Separate { number, length },
                mod_revision,
                create_revision,
                version,
                lease,
            }) => {
                Err(Record { value: Value::Separate { number, length }, mod_revision, create_revision, version, lease })
            }
            _ => Ok(found(record)),
        })?;
        let record = match outcome.transpose() {
            Ok(done) => return Ok(done),
            Err(record) => record,
        };
        let value = self.read_value(record, reach)?;
        Ok(value.map(|value| found(Some(Record { value: Value::Inline(&value), ..record }))))
    }

    /// [`look_up`](Self::look_up), with the record decoded.
    pub(crate) fn look_up_record<T>(
        &mut self,
        key: &[u8],
        reach: Reach,
        is_read: bool,
        found: impl FnOnce(Option<Record<'_>>) -> T,
    ) -> Result<Option<T>, KvError> {
        let decoded = self.look_up(key, reach, is_read, |parts| match parts {
            None => Some(found(None)),
            Some((first, rest)) => Record::of_parts(first, rest).map(|record| found(Some(record))),
        })?;
        decoded.map(|decoded| decoded.ok_or_else(|| self.damaged("a value without a revision"))).transpose()
    }

    /// Finds the newest record of a key, as its first number and the rest, and returns what `found` makes of them. `None`: they are beyond
    /// `reach`, which never happens with [`Reach::Disk`].
    ///
    /// `is_read`: a client reads the key, and may do so again, so the value is remembered.
    fn look_up<T>(
        &mut self,
        key: &[u8],
        reach: Reach,
        is_read: bool,
        found: impl FnOnce(Option<(u64, &[u8])>) -> T,
    ) -> Result<Option<T>, KvError> {
        if let Some(change) = self.changed(key) {
            return Ok(Some(found(change.map(|stored| self.split(stored)).transpose()?)));
        }
        if let Some(known) = self.known(key) {
            return Ok(Some(found(known.value())));
        }
        data_key(self.space, key, &mut self.key);
        match self.db.get_pinned_opt(&self.key, self.read_options(reach)) {
            Err(error) if reach == Reach::Memory && is_out_of_reach(&error) => Ok(None),
            Err(error) => Err(self.database("reading a key", error)),
            Ok(stored) => {
                let value = stored.as_deref().map(|stored| self.split(stored)).transpose()?;
                if is_read {
                    self.recent.remember(key, value);
                    self.fit_value_cache();
                }
                Ok(Some(found(value)))
            }
        }
    }

    pub(super) fn read_options(&self, reach: Reach) -> &ReadOptions {
        match reach {
            Reach::Memory => &self.at_hand,
            Reach::Disk => &self.anywhere,
        }
    }

    /// Whether the newest change of a key is a delete in one of the buffers.
    pub(crate) fn is_deleted_in_buffers(&self, key: &[u8]) -> bool {
        self.changed(key) == Some(None)
    }

    /// The newest change of a key, if it is in one of the buffers.
    pub(super) fn changed(&self, key: &[u8]) -> Option<BufferedChange<'_>> {
        self.active.get(key).or_else(|| self.flushing.as_ref()?.get(key))
    }

    /// What the caches know of a key that has no change in the buffers.
    pub(super) fn known(&self, key: &[u8]) -> Option<&CachedLookup> {
        self.recent.get(key).or_else(|| self.written_records.get(key))
    }

    /// A copy of a key's present record.
    pub(crate) fn stored(&self, key: &[u8]) -> Result<Option<RecordCopy>, KvError> {
        if let Some(change) = self.changed(key) {
            return Ok(change.map(RecordCopy::from));
        }
        match self.known(key) {
            Some(known) => Ok(known.value().map(joined)),
            None => self.flushed_record(key),
        }
    }

    /// The same for a key that is likely to be needed again.
    pub(crate) fn remembered(&mut self, key: &[u8]) -> Result<Option<RecordCopy>, KvError> {
        Ok(self.look_up(key, Reach::Disk, true, |found| found.map(joined))?.flatten())
    }

    /// Decodes a record, if there is one.
    pub(crate) fn decode<'a>(&self, stored: Option<&'a [u8]>) -> Result<Option<Record<'a>>, KvError> {
        stored.map(|stored| self.record(stored)).transpose()
    }

    /// The record of a user's key as it was last written out, whatever the buffers have.
    pub(crate) fn flushed_record(&self, key: &[u8]) -> Result<Option<RecordCopy>, KvError> {
        let stored = self.db.get_pinned_opt(self.stored_key(DATA, key), self.read_options(Reach::Disk));
        Ok(stored.map_err(|e| self.database("reading a key", e))?.as_deref().map(RecordCopy::from))
    }

    fn split<'v>(&self, stored: &'v [u8]) -> Result<(u64, &'v [u8]), KvError> {
        let (revision, value) = stored.split_first_chunk().ok_or_else(|| self.damaged("a value without a revision"))?;
        Ok((u64::from_be_bytes(*revision), value))
    }

    /// Decodes a record. If that fails, so does the store.
    pub(crate) fn record<'v>(&self, stored: &'v [u8]) -> Result<Record<'v>, KvError> {
        Record::decode(stored).ok_or_else(|| self.damaged("a value without a revision"))
    }

    /// Brings the changes of these keys into the processor's cache, for commands that are applied next.
    pub(crate) fn prefetch_for_writes<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.active.prefetch(keys);
    }

    /// Brings the records of `keys` into the processor's cache, for so many `queries`.
    pub(crate) fn prefetch_for_reads<'k, I: Iterator<Item = &'k [u8]>>(&self, queries: usize, keys: impl Fn() -> I) {
        let changed = if self.active.is_empty() { 0 } else { self.active.prefetch(keys()) };
        // Which of the keys have changed is not kept: for the few, the cache is asked in vain.
        if changed * 2 < queries {
            self.recent.prefetch(keys());
        }
    }
}
