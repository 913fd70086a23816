//! A group's log in outline, without the entries: the check of each write, and the mark of a deleted group.

use raft_core::{GroupId, HardState, RecoveredLog, Term, Write};

use crate::error::StorageError;

/// What a store knows about a group without looking at the entries.
pub(crate) type Outline = RecoveredLog;

/// Hard state that marks a deleted group. No later hard state is possible, and so no write. No other group reaches this
/// term, since terms end at [`Term::MAX`].
pub(crate) const DELETED: HardState = HardState { current_term: Term(u64::MAX), voted_for: None };

/// The outline of a deleted group.
pub(crate) fn deleted() -> Outline {
    Outline { hard_state: DELETED, ..Outline::default() }
}

pub(crate) fn is_deleted(outline: &Outline) -> bool {
    outline.hard_state == DELETED
}

/// Checks `write` against the [rules of a storage](crate::Storage#rules), and notes its effect in `outline`.
///
/// A store keeps a [`RecoveredLog`] for each group, and calls this before it stores a write. Only
/// [`bytes`](RecoveredLog::bytes) is left to the store. Returns whether the write replaces the whole log, because the log
/// does not hold the entry after which it is to begin.
///
/// # Errors
/// [`StorageError::BadWrite`] names the rule that the write breaks. `outline` is unusable then: poison the store.
pub fn advance(outline: &mut RecoveredLog, group: GroupId, write: &Write) -> Result<bool, StorageError> {
    let refuse = |reason| StorageError::BadWrite { group, seq: write.seq, reason };
    if is_deleted(outline) {
        return Err(refuse("the group was deleted"));
    }
    outline.advance(write).map_err(|error| refuse(error.rule()))
}
