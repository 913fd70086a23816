//! What the files of a stopped node lack if they are from different moments, as in a copy of a running node.

use std::fmt;

use raft_core::{LogId, LogIndex, Membership, SnapshotMeta};
use raft_storage::RecoveredLog;

use crate::snapshot::directory::Directory;

/// The node had written more than its log has now. See [`Survivor::shortfall`](crate::Survivor::shortfall).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shortfall {
    /// The files have everything up to this entry.
    pub last_index: LogIndex,
    /// A later entry that the node is known to have applied. It may have acknowledged still later ones.
    pub had_applied: Option<LogIndex>,
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = self.last_index;
        write!(
            f,
            "the log lacks its end, as in a copy of a running node: the files have everything up to entry {last}, and lack \
             what was written later"
        )?;
        match self.had_applied {
            Some(applied) => write!(f, ", at least the entries {} to {applied}", last.next()),
            None => Ok(()),
        }
    }
}

/// For a state machine that has `applied` more than the `log` has: where the log is to begin instead, as if the machine
/// had taken over a snapshot.
///
/// Unless a snapshot ends there, the real term and members are not known. A recovery replaces both, and no other node
/// compares its log with this one afterwards.
pub(super) fn state_beyond_log(
    applied: LogIndex,
    log: &RecoveredLog,
    founders: &Membership,
    snapshots: Option<&Directory>,
) -> Option<SnapshotMeta> {
    // An empty log is not short, but lost.
    if applied <= log.last_index || log.last_index == LogIndex::ZERO {
        return None;
    }
    if let Some(snapshot) = snapshots.into_iter().flat_map(Directory::all).find(|stored| stored.index() == applied) {
        return Some(snapshot.header.meta);
    }
    let changed = log.changes.last().map(|(_, membership)| membership);
    let membership = changed.or(log.membership.as_ref()).unwrap_or(founders).clone();
    Some(SnapshotMeta { last: LogId::new(log.hard_state.current_term, applied), membership })
}
