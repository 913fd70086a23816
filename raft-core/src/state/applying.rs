//! Entries on their way to the state machine.

use std::collections::VecDeque;

use crate::types::{FetchId, LogIndex};

/// The batches that the state machine was handed, and has not reported as applied. The same in every role.
///
/// Invariants: the batches ascend, and `bytes` is the sum of their sizes. No batch is added while `fetch` is set, so
/// the entries that it brings are the next ones.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Applying {
    /// The read from disk that brings the next entries to apply.
    pub(crate) fetch: Option<FetchId>,
    /// The last index and the size of each batch.
    batches: VecDeque<(LogIndex, usize)>,
    bytes: usize,
}

impl Applying {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(crate) fn push(&mut self, last: LogIndex, bytes: usize) {
        debug_assert!(self.fetch.is_none() && self.batches.back().is_none_or(|(end, _)| *end < last), "{self:?}");
        self.batches.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Drops the batches that end at or before `index`.
    pub(crate) fn applied(&mut self, index: LogIndex) {
        while let Some((_, bytes)) = self.batches.pop_front_if(|(last, _)| *last <= index) {
            self.bytes -= bytes;
        }
    }

    /// Drops all batches: they are applied, or a snapshot has replaced them.
    pub(crate) fn clear(&mut self) {
        self.batches.clear();
        self.bytes = 0;
    }
}
