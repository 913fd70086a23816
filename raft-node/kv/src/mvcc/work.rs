//! The work of one request: how much it has done, and which deleted keys it need not pass again.
//!
//! Deleted keys stay in buffers and files for a while, and each node has others. So their number may not decide what an
//! entry does. Instead a transaction passes each long run of them only once, however many of its ranges cover that.

use crate::backend::{Bounds, KnownGaps, Source, Visited, deleted_keys_passed};
use crate::base::error::KvError;
use crate::commands::{Failure, KEY_WORK, SEARCH_WORK};

/// Counts as for [`MAX_WORK`](crate::commands::MAX_WORK). It must stay on one thread, and not outlive its request.
#[derive(Debug)]
pub(super) struct Work {
    bytes: u64,
    limit: u64,
    /// The [deleted keys](deleted_keys_passed) of earlier requests. They do not count, nor do those in gaps.
    earlier_keys: u64,
    gaps: KnownGaps,
    /// Whether reads may use the [counts of blocks](super::counts). An entry and the measurement of its cost do not, so
    /// their limits are the same whatever a node has counted.
    pub(super) uses_counts: bool,
}

impl Work {
    pub(super) fn up_to(limit: u64) -> Self {
        Work { bytes: 0, limit, earlier_keys: deleted_keys_passed(), gaps: KnownGaps::default(), uses_counts: false }
    }

    /// For a transaction that is a query.
    pub(super) fn of_query(limit: u64) -> Self {
        Work { uses_counts: true, ..Work::up_to(limit) }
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

    pub(super) fn done(&self) -> u64 {
        let deleted_keys = deleted_keys_passed().saturating_sub(self.earlier_keys + self.gaps.deleted_keys());
        self.bytes + SEARCH_WORK * self.gaps.searches() + KEY_WORK * deleted_keys
    }

    /// Bytes that may be added.
    pub(super) fn left(&self) -> Result<u64, Failure> {
        self.limit.checked_sub(self.done()).ok_or(Failure::TooMuchWork)
    }

    /// Must be called for each key that the request puts.
    pub(super) fn has_put(&mut self, key: &[u8]) {
        self.gaps.has_put(key);
    }

    /// Walks the present keys. It counts everything but the keys that `visit` sees.
    pub(super) fn walk<B>(
        &mut self,
        source: &impl Source,
        bounds: Bounds<'_>,
        visit: impl FnMut(&[u8], &[u8]) -> Visited<B>,
    ) -> Result<Option<B>, KvError> {
        source.walk_present(&mut self.gaps, bounds, visit)
    }
}
