//! Looks up the keys of many writes together, before these are applied. In a batch, RocksDB visits each file and each
//! filter only once.

use rocksdb::DEFAULT_COLUMN_FAMILY_NAME;
use smallvec::SmallVec;

use super::{Backend, Reach};
use crate::MAX_KEY_BYTES;
use crate::buffer::AT_ONCE;
use crate::db::layout::DATA;

/// Least keys that are worth a batch.
pub(crate) const FEWEST_PRELOADED: usize = 4;
/// Most keys of one call, and the bytes of records after which it begins no further batch.
const MOST_KEYS: usize = 1024;
const MOST_BYTES: usize = 1 << 20;

impl Backend {
    /// Brings the records of these keys into the cache of written records. It is only a hint, so errors are left to the
    /// lookups that follow.
    ///
    /// Only for a store in which every put makes its value separate: no other put updates that cache.
    pub(crate) fn preload<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        let mut keys = keys.take(MOST_KEYS).filter(|key| key.len() <= MAX_KEY_BYTES);
        let mut bytes = 0;
        while bytes < MOST_BYTES {
            let unknown = keys.by_ref().filter(|key| self.changed(key).is_none() && self.known(key).is_none());
            let batch: SmallVec<_, AT_ONCE> = unknown.take(AT_ONCE).collect();
            if batch.len() < FEWEST_PRELOADED {
                break;
            }
            bytes += self.preload_batch(&batch);
        }
        self.fit_value_cache();
    }

    /// Returns the bytes of the records.
    fn preload_batch(&mut self, keys: &[&[u8]]) -> usize {
        let Some(family) = self.db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME) else { return 0 };
        let names: Vec<_> = keys.iter().map(|key| self.stored_key(DATA, key)).collect();
        let records = self.db.batched_multi_get_cf_opt(family, &names, false, self.read_options(Reach::Disk));
        let mut bytes = 0;
        for (key, record) in keys.iter().zip(records) {
            match &record {
                Ok(None) => self.written_records.remember(key, None),
                Ok(Some(stored)) if let Some((first, rest)) = stored.split_first_chunk() => {
                    bytes += stored.len();
                    self.written_records.remember(key, Some((u64::from_be_bytes(*first), rest)));
                }
                Ok(Some(_)) | Err(_) => {}
            }
        }
        bytes
    }
}
