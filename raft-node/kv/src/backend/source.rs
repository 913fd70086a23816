//! What a read of a range needs. The [`Backend`] has it, and so has a [view](super::View) on another thread.

use super::fetch::Fetched;
use super::lookup::RecordCopy;
use super::values::cache_if_short;
use super::{Backend, Bounds, KnownGaps, Reach, Record, Replaced, Tag, Value, ValueLocation, Visited};
use crate::base::error::KvError;
use crate::base::monitor::KvMonitor;
use crate::buffer::value_cache::{LONGEST_CACHED, ValueCache};
use crate::commands::ChangeId;

/// The keys and their history at one point in time. The visitor of a walk must not read from the source.
pub(crate) trait Source {
    fn monitor(&self) -> &KvMonitor;

    fn value_cache(&self) -> &ValueCache;

    /// A copy of a key's newest record.
    fn stored(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError>;

    /// Whether the newest change of a key is a delete in one of the buffers.
    fn is_deleted_in_buffers(&self, key: &[u8]) -> bool;

    /// What is stored for a change under [`Tag::Change`] or [`Tag::Value`].
    fn tagged(&self, tag: Tag, key: &[u8]) -> Result<Option<Vec<u8>>, KvError>;

    /// The values at these places, in their order.
    fn values(&self, places: &[ValueLocation]) -> Result<Vec<Fetched<'_>>, KvError>;

    /// The record that a change has put, if that was stored with a separate value. A long value comes inside the record.
    /// A short one is left in the cache, for [`values`](Self::values).
    fn record_put_by(&self, id: ChangeId) -> Result<Option<Vec<u8>>, KvError> {
        let without_short_value = |stored: &[u8]| {
            let record = self.record(stored)?;
            let value = Value::Separate { number: id.number, length: record.value_len() as u32 };
            let (first, numbers, _) = Record { value, ..record }.to_parts();
            Ok((record.value_len() <= LONGEST_CACHED).then(|| [&first.to_be_bytes(), &numbers[..]].concat()))
        };
        if let Some(stored) = self.value_cache().get(id) {
            return without_short_value(&stored);
        }
        let Some(stored) = self.tagged(Tag::Value, &id.encode())? else { return Ok(None) };
        cache_if_short(self.value_cache(), id, &stored);
        Ok(Some(without_short_value(&stored)?.unwrap_or(stored)))
    }

    /// See [`Backend::walk_keys`].
    fn walk_keys<B>(
        &self,
        bounds: Bounds<'_>,
        past: &[Replaced],
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError>;

    /// See [`Backend::walk_present`]. A source need not make use of the gaps.
    fn walk_present<B>(
        &self,
        _gaps: &mut KnownGaps,
        bounds: Bounds<'_>,
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        self.walk_keys(bounds, &[], visit)
    }

    /// Walks the entries under [`Tag::ByKey`] with one iterator. A visitor that breaks off may name the entry at which
    /// the walk goes on. With [`Reach::Memory`] the walk leaves out the database.
    ///
    /// Of the changes of a key, the walk may lack the oldest, but none between two that it has.
    fn walk_index(
        &self,
        bounds: Bounds<'_>,
        reach: Reach,
        visit: impl FnMut(&[u8], &[u8]) -> Visited<Option<Vec<u8>>>,
    ) -> Result<(), KvError>;

    /// Decodes a record. If that fails, so does the store.
    fn record<'v>(&self, stored: &'v [u8]) -> Result<Record<'v>, KvError> {
        Record::decode(stored).ok_or_else(|| self.monitor().damaged("a value without a revision"))
    }
}

impl Source for Backend {
    fn monitor(&self) -> &KvMonitor {
        &self.monitor
    }

    fn value_cache(&self) -> &ValueCache {
        &self.value_cache
    }

    fn stored(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        Ok(Backend::stored(self, key)?.map(RecordCopy::into_vec))
    }

    fn is_deleted_in_buffers(&self, key: &[u8]) -> bool {
        Backend::is_deleted_in_buffers(self, key)
    }

    fn tagged(&self, tag: Tag, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        Backend::tagged(self, tag, key)
    }

    fn values(&self, places: &[ValueLocation]) -> Result<Vec<Fetched<'_>>, KvError> {
        Backend::values(self, places)
    }

    fn walk_keys<B>(
        &self,
        bounds: Bounds<'_>,
        past: &[Replaced],
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        Backend::walk_keys(self, bounds, past, visit)
    }

    fn walk_present<B>(
        &self,
        gaps: &mut KnownGaps,
        bounds: Bounds<'_>,
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        Backend::walk_present(self, gaps, bounds, visit)
    }

    fn walk_index(
        &self,
        bounds: Bounds<'_>,
        reach: Reach,
        visit: impl FnMut(&[u8], &[u8]) -> Visited<Option<Vec<u8>>>,
    ) -> Result<(), KvError> {
        Backend::walk_index(self, bounds, reach, visit)
    }
}
