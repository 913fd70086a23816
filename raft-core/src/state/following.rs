//! What a follower knows about the leader of its term.

use crate::types::{AppendAck, LogIndex, NodeId};

/// The state of a follower that knows its leader. None of it holds for the next leader, so it ends with this one.
///
/// An accepted append makes an acknowledgement *owed*. The debt is paid, perhaps in several steps, as the disk catches
/// up with what is verified. While a snapshot waits for the state machine, the acknowledgement is *deferred*.
///
/// Invariants: `leader` is another server; `told_match <= verified(commit) <= last index of the log`.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Following {
    pub(crate) leader: NodeId,
    /// Up to here, appends have shown that the log equals the leader's.
    matched: LogIndex,
    /// The highest commit index in the leader's heartbeats. This server has acknowledged that much.
    pub(crate) heartbeat_commit: LogIndex,
    /// The highest read index that the leader has named. It is committed, and may overtake the entries up to there.
    pub(crate) read_commit: LogIndex,
    /// The epoch of the acknowledgement that is owed.
    owed_ack: Option<u64>,
    /// The epoch of the acknowledgement that is deferred.
    deferred_ack: Option<u64>,
    /// The match index in the last acknowledgement.
    told_match: LogIndex,
}

impl Following {
    pub(crate) fn new(leader: NodeId) -> Self {
        Following {
            leader,
            matched: LogIndex::ZERO,
            heartbeat_commit: LogIndex::ZERO,
            read_commit: LogIndex::ZERO,
            owed_ack: None,
            deferred_ack: None,
            told_match: LogIndex::ZERO,
        }
    }

    /// Up to where the log is known to equal the leader's. Committed entries always do (Leader Completeness).
    pub(crate) fn verified(&self, commit: LogIndex) -> LogIndex {
        self.matched.max(commit)
    }

    /// Notes that the log holds all of an append, or of a snapshot, which ends at `last`.
    pub(crate) fn accepted(&mut self, epoch: u64, last: LogIndex) {
        self.matched = self.matched.max(last);
        self.owed_ack = Some(epoch);
    }

    /// The acknowledgement to send now, if one is owed and has news.
    pub(crate) fn take_ack(&mut self, commit: LogIndex, durable: LogIndex) -> Option<AppendAck> {
        let epoch = self.owed_ack?;
        let verified = self.verified(commit);
        debug_assert!(self.told_match <= verified, "{self:?}");
        let match_index = verified.min(durable);
        if match_index == verified {
            self.owed_ack = None;
        } else if match_index <= self.told_match {
            return None;
        }
        self.told_match = match_index;
        Some(AppendAck { epoch, match_index })
    }

    /// Defers an acknowledgement until a snapshot is restored.
    pub(crate) fn defer_ack(&mut self, epoch: u64) {
        self.deferred_ack = Some(epoch);
    }

    /// A snapshot is restored, or was not needed: the deferred acknowledgement is owed. If `more_follow`, it is owed
    /// again after the next snapshot.
    pub(crate) fn snapshot_done(&mut self, more_follow: bool) {
        self.owed_ack = self.owed_ack.or(self.deferred_ack);
        if !more_follow {
            self.deferred_ack = None;
        }
    }

    /// A snapshot that ends at `last` has replaced the whole log.
    pub(crate) fn log_replaced(&mut self, last: LogIndex) {
        self.matched = last;
        self.told_match = self.told_match.min(last);
    }

    /// For exploration: two followers that have verified the same entries are in the same state.
    #[cfg(feature = "sim")]
    pub(crate) fn normalise(&mut self, commit: LogIndex) {
        self.matched = self.verified(commit);
        // Matters only after a disk has lost entries, which none does in an exploration.
        self.heartbeat_commit = LogIndex::ZERO;
    }
}
