//! What the files of a stopped node lack if they are from different moments, as in a copy of a running node.

use std::fmt;

use raft_core::{LogId, LogIndex, Membership, SnapshotMeta};
use raft_storage::RecoveredLog;

use crate::snapshot::directory::Directory;

/// The node had written more than a recovery can take from its files. See [`Survivor::shortfall`](crate::Survivor::shortfall).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shortfall {
    /// The files have everything up to this entry.
    pub last_index: LogIndex,
    /// A later entry that the node is known to have applied. It may have acknowledged still later ones.
    pub had_applied: Option<LogIndex>,
    /// The log begins only after a gap behind `last_index`, so none of its entries can be applied.
    has_gap: bool,
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = self.last_index;
        let cause = if self.has_gap { "the log begins later than the store ends" } else { "the log lacks its end" };
        write!(
            f,
            "{cause}, as in a copy of a running node: the files have everything up to entry {last}, and lack \
             what was written later"
        )?;
        match self.had_applied {
            Some(applied) => write!(f, ", at least the entries {} to {applied}", last.next()),
            None => Ok(()),
        }
    }
}

/// What a stopped node has.
pub(super) struct Files<'a> {
    pub(super) log: &'a RecoveredLog,
    /// See [`Store::is_short`](raft_storage::Store::is_short).
    pub(super) is_log_short: bool,
    pub(super) founders: &'a Membership,
    pub(super) snapshots: Option<&'a Directory>,
    /// What the state machine has applied.
    pub(super) applied: LogIndex,
    /// The last snapshot that the state machine has taken over.
    pub(super) restored: Option<SnapshotMeta>,
    /// The last applied entry according to the file `digest`.
    pub(super) noted: Option<LogId>,
}

/// What a recovery does if the log begins later than the state machine ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfGap {
    Refuse,
    /// The caller makes the state machine skip the log.
    Skip,
}

/// Where a recovery begins.
pub(super) struct RecoveryStart {
    pub(super) applied: LogIndex,
    pub(super) restored: Option<SnapshotMeta>,
    /// The end of the log, if the state machine is yet to skip there.
    pub(super) skips_to: Option<SnapshotMeta>,
    pub(super) shortfall: Option<Shortfall>,
}

impl Files<'_> {
    pub(super) fn beginning(self, if_gap: IfGap) -> RecoveryStart {
        let Files { log, applied, .. } = self;
        // An entry of an earlier term than the log's last one may have been given up by an earlier recovery.
        let noted = self.noted.filter(|noted| noted.term >= log.last().term).map(|noted| noted.index);
        // The state machine was copied before a compaction, and the log after it. An empty state is not old, but lost.
        if if_gap == IfGap::Skip && LogIndex::ZERO < applied && applied < log.log_start.index {
            let had_applied = noted.max(Some(log.log_start.index));
            let shortfall = Some(Shortfall { last_index: applied, had_applied, has_gap: true });
            let skips_to = Some(self.end_of_log());
            return RecoveryStart { applied: log.last_index, restored: self.restored, skips_to, shortfall };
        }
        let beyond = self.state_beyond_log();
        let last_index = log.last_index.max(applied);
        let had_applied = noted.filter(|noted| *noted > last_index);
        let is_short = self.is_log_short || beyond.is_some() || had_applied.is_some();
        let shortfall = is_short.then_some(Shortfall { last_index, had_applied, has_gap: false });
        RecoveryStart { applied, restored: beyond.or(self.restored), skips_to: None, shortfall }
    }

    /// For a state machine that was copied later than the log: where the log is to begin instead, as if the machine had
    /// taken over a snapshot.
    ///
    /// Unless a snapshot ends there, the real term and members are not known. A recovery replaces both, and no other node
    /// compares its log with this one afterwards.
    fn state_beyond_log(&self) -> Option<SnapshotMeta> {
        let Files { log, applied, .. } = *self;
        let is_restored = self.restored.as_ref().is_some_and(|restored| restored.last.index == applied);
        // An empty log is not short, but lost.
        if applied <= log.last_index || is_restored || log.last_index == LogIndex::ZERO {
            return None;
        }
        let snapshot = self.snapshots.into_iter().flat_map(Directory::all).find(|stored| stored.index() == applied);
        let assumed = || SnapshotMeta { last: LogId::new(log.hard_state.current_term, applied), ..self.end_of_log() };
        Some(snapshot.map_or_else(assumed, |snapshot| snapshot.header.meta))
    }

    fn end_of_log(&self) -> SnapshotMeta {
        let changed = self.log.changes.last().map(|(_, membership)| membership);
        let membership = changed.or(self.log.membership.as_ref()).unwrap_or(self.founders).clone();
        SnapshotMeta { last: self.log.last(), membership }
    }
}
