//! One step of a walk that counts the keys.

use std::ops::ControlFlow::{Break, Continue};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::KvStore;
use crate::base::error::KvError;

/// Most keys and bytes of a step. Writes wait meanwhile.
const STEP_KEYS: u64 = 1024;
const STEP_BYTES: usize = 256 << 10;

pub(crate) struct CensusStep {
    pub(crate) keys: u64,
    /// Where the next step begins, if there are more keys.
    pub(crate) next: Option<Bytes>,
    pub(crate) took: Duration,
}

impl KvStore {
    /// Counts some keys from `start` on.
    pub(crate) fn count_from(&mut self, start: &[u8]) -> Result<CensusStep, KvError> {
        let began = Instant::now();
        let mut keys = 0;
        let mut bytes = 0;
        let next = self.backend.walk_keys_uncached(start, |key, stored| {
            if keys >= STEP_KEYS || bytes >= STEP_BYTES {
                return Ok(Break(Bytes::copy_from_slice(key)));
            }
            keys += 1;
            bytes += key.len() + stored.len();
            Ok(Continue(()))
        })?;
        Ok(CensusStep { keys, next, took: began.elapsed() })
    }
}

#[cfg(test)]
mod tests {
    use crate::store::testing::open;

    #[test]
    fn a_count_leaves_the_block_cache_alone() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path());
        for key in 0..200u32 {
            store.backend.put(&key.to_be_bytes(), 1, &[7; 1000]);
        }
        store.flush().unwrap();
        let cached = |store: &super::KvStore| {
            store.backend.db().property_int_value("rocksdb.block-cache-usage").unwrap().unwrap()
        };
        let before = cached(&store);
        assert_eq!(store.count_from(b"").unwrap().keys, 200);
        assert!(cached(&store) < before + 50_000);
    }
}
