//! Values that were read from the database lately.
//!
//! To find a key there takes several times as long as the rest of a read: filters and indexes of several files have to be asked, then a block has to be searched. (Measured: reads of
//! 10 000 keys were less than half as fast once these had been written out.)

use foldhash::fast::RandomState;
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use smallvec::SmallVec;

use super::AT_ONCE;
use super::cache_lines;
use super::key::Key;

/// Longest value that is kept, in bytes. Finding a longer one costs little next to copying and sending it.
const MAX_VALUE: usize = 4 << 10;
/// Memory that an entry takes besides the bytes of its key and value, roughly.
const OVERHEAD: usize = 128;

/// What the database said about a key.
#[derive(Clone, Debug)]
pub(crate) struct CachedLookup {
    /// The cache's epoch when the database said so: how often the database had changed by then.
    epoch: u64,
    /// `None`: there is no such key. The rest of a record with a separate value needs no allocation.
    value: Option<(u64, SmallVec<u8, 32>)>,
}

impl CachedLookup {
    /// Revision and value, if there is such a key.
    pub(crate) fn value(&self) -> Option<(u64, &[u8])> {
        self.value.as_ref().map(|(revision, value)| (*revision, &value[..]))
    }
}

#[derive(Clone, Debug)]
struct Bytes;

impl Weighter<Key, CachedLookup> for Bytes {
    fn weight(&self, key: &Key, found: &CachedLookup) -> u64 {
        (OVERHEAD + key.bytes().len() + found.value.as_ref().map_or(0, |(_, value)| value.len())) as u64
    }
}

/// A cache of keys that were looked for in the database. It prefers those that are asked for again and again.
///
/// Invariant: for a key without a change in the buffers, an entry says what the database would say. The database
/// changes only when a buffer is written to it: then all entries are forgotten ([`expire`](Self::expire)). Until then,
/// a read finds the changes in that buffer first.
pub(crate) struct Recent {
    cache: Cache<Key, CachedLookup, Bytes, RandomState>,
    epoch: u64,
}

impl Recent {
    /// Keeps about this many bytes. The tables of the cache never shrink: they take as much again, if many small values
    /// were followed by large ones.
    pub(crate) fn new(bytes: usize) -> Self {
        let cache = Cache::with(bytes as u64, Bytes, RandomState::default(), DefaultLifecycle::default());
        Recent { cache, epoch: 0 }
    }

    /// What is known of a key; `None` if the database has to be asked.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&CachedLookup> {
        self.cache.get(key).filter(|found| found.epoch == self.epoch)
    }

    /// Brings what is known of these keys into the processor's cache. For up to about [`AT_ONCE`] that are needed next.
    pub(crate) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let known = keys.filter_map(|key| self.cache.peek(key)).filter(|found| found.epoch == self.epoch);
        let values: SmallVec<_, AT_ONCE> = known.filter_map(|found| Some(found.value()?.1)).collect();
        cache_lines::load(values.iter().copied());
    }

    /// Notes what the database has just said about a key.
    pub(crate) fn remember(&mut self, key: &[u8], value: Option<(u64, &[u8])>) {
        if value.is_none_or(|(_, value)| value.len() <= MAX_VALUE) {
            let value = value.map(|(revision, value)| (revision, SmallVec::from(value)));
            self.cache.insert(Key::new(key), CachedLookup { epoch: self.epoch, value });
        }
    }

    /// The memory of its entries, roughly.
    pub(crate) fn bytes(&self) -> usize {
        self.cache.weight() as usize
    }

    pub(crate) fn forget(&mut self, key: &[u8]) {
        self.cache.remove(key);
    }

    /// Forgets everything: the database has changed.
    pub(crate) fn expire(&mut self) {
        self.epoch += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_knows_what_it_was_told_until_that_expires_and_keeps_to_its_room() {
        let mut recent = Recent::new(100_000);
        let is_unknown = |recent: &Recent, key: &[u8]| recent.get(key).is_none();
        assert!(is_unknown(&recent, b"a"));
        recent.remember(b"a", Some((7, b"one")));
        recent.remember(b"b", None);
        recent.remember(b"long", Some((8, &[0; MAX_VALUE + 1])));
        assert_eq!(recent.get(b"a").unwrap().value(), Some((7, &b"one"[..])));
        assert_eq!(recent.get(b"b").unwrap().value(), None);
        assert!(is_unknown(&recent, b"long"));
        recent.expire();
        assert!(is_unknown(&recent, b"a") && is_unknown(&recent, b"b"));
        recent.remember(b"a", Some((9, b"two")));
        assert_eq!(recent.get(b"a").unwrap().value(), Some((9, &b"two"[..])));
        (0..10_000u32).for_each(|n| recent.remember(&n.to_be_bytes(), Some((1, &[0; 100]))));
        assert!(recent.cache.weight() <= 100_000, "{}", recent.cache.weight());
        assert!(recent.cache.len() > 100, "{}", recent.cache.len());
    }
}
