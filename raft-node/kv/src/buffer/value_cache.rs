//! Separate values that were read lately, for the store's thread and for all its readers.
//!
//! The values of a range lie all over the files, and RocksDB takes ten times as long to find one as this cache does.
//! What a change has put never changes, so no entry is ever outdated.
//!
//! The values lie in large segments, which are used again. With an allocation for each value, the allocator would keep
//! the size of the whole cache for each thread that has filled it. A new segment replaces a random one: by age, a list
//! that is a little larger than the cache would never find a value.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::{Bytes, BytesMut};
use foldhash::HashMap;
use parking_lot::RwLock;

use crate::commands::ChangeId;

/// Memory of a segment, with the overhead of its entries. Tests replace many segments.
const SEGMENT_BYTES: usize = if cfg!(test) { 1 << 10 } else { 256 << 10 };
const MOST_SEGMENTS: usize = if cfg!(test) { 3 } else { usize::MAX };
/// Longest value that is worth keeping, in bytes. Finding a longer one costs little next to copying and sending it.
pub(crate) const LONGEST_CACHED: usize = SEGMENT_BYTES / 16;
/// Memory that an entry takes besides its record, roughly.
const OVERHEAD: usize = 96;
/// Lookups for which a reader keeps the lock.
const LOOKUPS_AT_ONCE: usize = 128;

#[derive(Default)]
struct Segment {
    /// The part that no record has taken.
    rest: BytesMut,
    ids: Vec<ChangeId>,
    bytes: usize,
}

/// Invariant: each id in `records` is in exactly one segment.
#[derive(Default)]
struct CacheContent {
    records: HashMap<ChangeId, Bytes>,
    /// The last one is being filled.
    segments: Vec<Segment>,
}

impl CacheContent {
    fn remove_any_segment(&mut self) -> Segment {
        let mut segment = self.segments.swap_remove(rand::random_range(0..self.segments.len()));
        for id in segment.ids.drain(..) {
            self.records.remove(&id);
        }
        segment
    }

    fn begin_segment(&mut self, most_segments: usize) {
        let mut segment =
            if self.segments.len() >= most_segments { self.remove_any_segment() } else { Segment::default() };
        // A reader may still have a record in it.
        if !segment.rest.try_reclaim(SEGMENT_BYTES) {
            segment.rest = BytesMut::with_capacity(SEGMENT_BYTES);
        }
        self.segments.push(Segment { bytes: 0, ..segment });
    }
}

/// The records that changes have put, with their values inside. A record that it hands out keeps its whole segment in
/// memory, and so must not go into a reply.
#[derive(Default)]
pub(crate) struct ValueCache {
    content: RwLock<CacheContent>,
    /// Changes only while the content is locked.
    most_segments: AtomicUsize,
}

impl ValueCache {
    /// Keeps at most about so many bytes from now on; at first none. The table of the entries never shrinks.
    #[inline]
    pub(crate) fn set_limit(&self, bytes: usize) {
        let most_segments = (bytes / SEGMENT_BYTES).clamp(0, MOST_SEGMENTS);
        if most_segments == self.most_segments.load(Relaxed) {
            return;
        }
        let mut content = self.content.write();
        self.most_segments.store(most_segments, Relaxed);
        while content.segments.len() > most_segments {
            content.remove_any_segment();
        }
    }

    /// Never waits, and so finds nothing while another thread adds a record.
    pub(crate) fn get(&self, id: ChangeId) -> Option<Bytes> {
        self.content.try_read()?.records.get(&id).cloned()
    }

    /// Tells `found` the position of each id that the cache has, and its record.
    pub(crate) fn get_all(&self, ids: &[ChangeId], mut found: impl FnMut(usize, Bytes)) {
        for (part, ids) in ids.chunks(LOOKUPS_AT_ONCE).enumerate() {
            let content = self.content.read();
            for (at, id) in ids.iter().enumerate() {
                if let Some(record) = content.records.get(id) {
                    found(part * LOOKUPS_AT_ONCE + at, record.clone());
                }
            }
        }
    }

    /// Keeps a copy of the record that this change has put, and returns the copy. Never waits: `None` if the cache is in
    /// use, or has no space.
    pub(crate) fn keep(&self, id: ChangeId, record: &[u8]) -> Option<Bytes> {
        let mut content = self.content.try_write()?;
        let most_segments = self.most_segments.load(Relaxed);
        let bytes = record.len() + OVERHEAD;
        if most_segments == 0 || bytes > SEGMENT_BYTES {
            return None;
        }
        if let Some(known) = content.records.get(&id) {
            return Some(known.clone());
        }
        if content.segments.last().is_none_or(|last| last.bytes + bytes > SEGMENT_BYTES) {
            content.begin_segment(most_segments);
        }
        let segment = content.segments.last_mut()?;
        segment.bytes += bytes;
        segment.ids.push(id);
        segment.rest.extend_from_slice(record);
        let copy = segment.rest.split().freeze();
        content.records.insert(id, copy.clone());
        Some(copy)
    }

    #[cfg(test)]
    pub(crate) fn entries(&self) -> usize {
        self.content.read().records.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Four of these fill a segment.
    fn record(revision: i64) -> Vec<u8> {
        vec![revision as u8; SEGMENT_BYTES / 4 - OVERHEAD]
    }

    fn keep(cache: &ValueCache, revision: i64) -> Option<Bytes> {
        cache.keep(ChangeId::first_of(revision), &record(revision))
    }

    #[test]
    fn it_keeps_to_its_limit_and_never_overwrites_a_record_that_is_in_use() {
        let cache = ValueCache::default();
        assert_eq!(keep(&cache, 0), None);
        cache.set_limit(3 * SEGMENT_BYTES);
        let in_use = keep(&cache, 0).unwrap();
        for revision in 1..200 {
            assert_eq!(keep(&cache, revision).unwrap(), record(revision));
            assert_eq!(cache.get(ChangeId::first_of(revision)).unwrap(), record(revision));
        }
        assert_eq!(in_use, record(0));

        let ids: Vec<_> = (0..200).map(ChangeId::first_of).collect();
        let mut found = 0;
        cache.get_all(&ids, |at, kept| {
            assert_eq!(kept, record(ids[at].revision));
            found += 1;
        });
        assert_eq!(found, 12);

        cache.set_limit(SEGMENT_BYTES);
        assert_eq!(cache.entries(), 4);
        assert_eq!(cache.keep(ChangeId::first_of(200), &[0; SEGMENT_BYTES]), None);
    }

    #[test]
    fn a_repeated_list_that_is_larger_than_the_cache_finds_some_of_its_values() {
        let cache = ValueCache::default();
        cache.set_limit(3 * SEGMENT_BYTES);
        let mut found = 0;
        for revision in (0..16).cycle().take(1600) {
            match cache.get(ChangeId::first_of(revision)) {
                Some(_) => found += 1,
                None => drop(keep(&cache, revision)),
            }
        }
        assert!(found > 0);
    }
}
