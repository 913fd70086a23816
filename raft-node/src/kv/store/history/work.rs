//! The work of one request: how much it has done, and which deleted keys it need not pass again.
//!
//! Deleted keys stay in buffers and files for a while, and each node has others. So their number may not decide what an
//! entry does. Instead a transaction passes each long run of them only once, however many of its ranges cover that.

use super::gaps::{GapCursor, Gaps, LONG_RUN};
use crate::kv::base::error::KvError;
use crate::kv::db::layout::{DATA, group_key};
use crate::kv::history::{Failure, KEY_WORK, SEARCH_WORK};
use crate::kv::store::scan::{Bounds, Visited, deleted_keys_passed, passed_in_buffers};
use crate::kv::{KvStore, MAX_KEY_BYTES};

/// Comes after every key.
const BEHIND_ALL: &[u8] = &[u8::MAX; MAX_KEY_BYTES + 1];

/// Counts as for [`MAX_WORK`](crate::kv::history::MAX_WORK). It must stay on one thread, and not outlive its request.
#[derive(Debug)]
pub(super) struct Work {
    bytes: u64,
    limit: u64,
    /// The [deleted keys](deleted_keys_passed) that do not count: those of earlier requests, and those in gaps.
    free_keys: u64,
    /// Where the store has no keys, and its buffers have many deleted ones.
    gaps: Gaps,
    /// Where the database has no keys, and many deleted ones. The buffers may have keys there.
    gaps_in_database: Gaps,
}

impl Work {
    pub(super) fn up_to(limit: u64) -> Self {
        Work {
            bytes: 0,
            limit,
            free_keys: deleted_keys_passed(),
            gaps: Gaps::default(),
            gaps_in_database: Gaps::default(),
        }
    }

    pub(super) fn unlimited() -> Self {
        Work::up_to(u64::MAX)
    }

    /// Allows so much more from now on.
    pub(super) fn allow(&mut self, more: u64) {
        self.limit = self.limit.min(self.done().saturating_add(more));
    }

    pub(super) fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    fn done(&self) -> u64 {
        self.bytes + KEY_WORK * deleted_keys_passed().saturating_sub(self.free_keys)
    }

    /// Bytes that may be added.
    pub(super) fn left(&self) -> Result<u64, Failure> {
        self.limit.checked_sub(self.done()).ok_or(Failure::TooMuchWork)
    }

    /// Must be called for each key that the request puts.
    pub(super) fn has_put(&mut self, key: &[u8]) {
        self.gaps.fill(key);
    }

    /// Like [`KvStore::walk_keys`] for the present keys. It counts everything but the keys that `visit` sees.
    pub(super) fn walk<B>(
        &mut self,
        store: &KvStore,
        (start, end): Bounds<'_>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        let end = end.map_or(BEHIND_ALL, |end| end.min(BEHIND_ALL));
        let stored_key = |key: &[u8]| [&group_key(store.space, DATA), key].concat();
        let Work { bytes, free_keys, gaps, gaps_in_database, .. } = self;
        let mut from = gaps.skip(start).to_vec();
        while from[..] < *end {
            let next_gap = gaps.next(&from).filter(|gap| *gap < end);
            let (until, ends_at_gap) = (next_gap.unwrap_or(end).to_vec(), next_gap.is_some());
            let mut passed = passed_in_buffers();
            let mut run_length = || {
                let before = std::mem::replace(&mut passed, passed_in_buffers());
                passed - before
            };
            // There is no key from here up to where the walk is.
            let mut run_start = from.clone();
            let mut stored = GapCursor::new(&store.db, gaps_in_database, stored_key(&from), stored_key(&until));
            let ended = store.walk_keys_with((&from, Some(&until)), &mut stored, |key, record| {
                let length = run_length();
                if length >= LONG_RUN {
                    gaps.add(run_start.clone(), key.to_vec());
                    *free_keys += length;
                }
                run_start.clear();
                run_start.extend_from_slice(key);
                run_start.push(0);
                visit(key, record)
            })?;
            *bytes += SEARCH_WORK * stored.searches;
            *free_keys += stored.in_new_gaps;
            if ended.is_some() {
                return Ok(ended);
            }
            // Joins gaps that have no key between them. Otherwise each later walk would need a search for each.
            let length = run_length();
            if length >= LONG_RUN || ends_at_gap {
                gaps.add(run_start, until.clone());
                *free_keys += length;
            }
            from = gaps.skip(&until).to_vec();
        }
        Ok(None)
    }
}
