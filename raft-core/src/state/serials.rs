//! Numbers that match an answer with its request.

use crate::types::{FetchId, ReadId};

/// The last number of each kind that was issued.
///
/// Invariant: numbers begin at 1 and never repeat until a restart, whatever the role. So a late answer matches no
/// later request.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Serials {
    epoch: u64,
    pub(crate) read: u64,
    fetch: u64,
}

impl Serials {
    /// An epoch for a follower's [`Progress`](super::Progress).
    pub(crate) fn next_epoch(&mut self) -> u64 {
        self.epoch += 1;
        self.epoch
    }

    pub(crate) fn next_read(&mut self) -> ReadId {
        self.read += 1;
        ReadId(self.read)
    }

    pub(crate) fn next_fetch(&mut self) -> FetchId {
        self.fetch += 1;
        FetchId(self.fetch)
    }
}
