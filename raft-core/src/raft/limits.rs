//! Backpressure: which proposals a leader refuses, so that its memory stays bounded.

use std::time::Duration;

use crate::raft::Raft;
use crate::types::{ENTRY_HEADER, ProposeError};

/// The `retry_after` of a refused command. Clients double it with each further refusal.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(10);

impl Raft {
    /// Checks the size of each command. Returns the size of their entries together.
    #[inline]
    pub(super) fn check_sizes<P: AsRef<[u8]>>(&self, commands: &[P]) -> Result<usize, ProposeError> {
        let limit = self.config.max_entry_bytes;
        let mut bytes = 0usize;
        for command in commands {
            let size = command.as_ref().len();
            if size > limit {
                return Err(ProposeError::TooLarge { size, limit });
            }
            bytes = bytes.saturating_add(size + ENTRY_HEADER);
        }
        Ok(bytes)
    }

    /// Checks that the uncommitted and unapplied entries leave space for `bytes` more.
    #[inline]
    pub(super) fn check_backlog(&self, bytes: usize) -> Result<(), ProposeError> {
        let (uncommitted, unapplied) = self.log.backlog();
        // A batch larger than the whole limit must still be possible when nothing else is in progress; and so must the
        // first one of a term, without which nothing that earlier leaders left uncommitted can ever be committed.
        let first_of_term = self.log.last_id().term < self.hard_state.current_term;
        let over =
            uncommitted > 0 && !first_of_term && uncommitted.saturating_add(bytes) > self.config.max_uncommitted_bytes;
        if over || unapplied > self.config.max_unapplied_bytes {
            return Err(ProposeError::Busy { retry_after: RETRY_AFTER });
        }
        Ok(())
    }
}
