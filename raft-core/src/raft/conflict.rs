//! A leader whose log contradicts what this server has committed.
//!
//! Leader Completeness (paper, section 5.4.3) rules that out, unless a majority has lost entries, or the two servers
//! have different histories. Neither side can tell which one is right, so this server halts.

use crate::raft::Raft;
use crate::types::{Anomaly, AppendEntries, Event, LogId, LogIndex, NodeId};

impl Raft {
    /// Tells a server that has just been [started](Raft::new) of an entry that it applied in an earlier life.
    ///
    /// A crash takes what the state machine had not made durable, and with it the knowledge that those entries are
    /// committed. With this call the server applies them again without a leader, and
    /// [halts](Event::CommittedConflict) before it lets a leader replace them. An entry that the log does not hold is
    /// ignored.
    #[must_use]
    pub fn having_applied(mut self, entry: LogId) -> Raft {
        if self.log.contains(entry) && self.log.commit_to(entry.index) {
            self.integrity.commit_at_start = entry.index;
        }
        self
    }

    /// Compares an append with the committed entries: see [`conflicts`](Self::conflicts).
    pub(super) fn append_conflicts(&mut self, from: NodeId, append: &AppendEntries) -> bool {
        // If the last entry that is committed here agrees, all before it do (Log Matching).
        let index = self.log.commit.min(append.prev_log.index + append.entries.len() as u64);
        let term = append.entries.segments().iter().find_map(|segment| segment.term_at(index));
        let entry = term.map_or(append.prev_log, |term| LogId::new(term, index));
        self.conflicts(from, entry, append.leader_commit)
    }

    /// Whether `entry`, which the leader has, cannot be in one log with the committed entries. The caller then drops
    /// the input. Halts if the leader cannot be merely a deposed one.
    pub(super) fn conflicts(&mut self, from: NodeId, entry: LogId, leader_commit: LogIndex) -> bool {
        // The nearest committed entry whose term is known. Terms never fall within a log.
        let index = entry.index.min(self.log.commit).max(self.log.start().index);
        let Some(term) = self.log.term_at(index) else { return false };
        let conflicts = entry.index <= index && entry.term > term || entry.index >= index && entry.term < term;
        let index = index.min(entry.index);
        // A crash may have kept applied entries, and lost the term in which they were committed. Then a leader of an
        // earlier term may rightly have others, which it can never commit.
        if conflicts && (self.log.commit > self.integrity.commit_at_start || leader_commit >= index) {
            self.halt(from, index);
        }
        conflicts
    }

    #[cold]
    fn halt(&mut self, from: NodeId, index: LogIndex) {
        self.integrity.is_halted = true;
        self.forget_leader();
        self.lose_forwarded_reads();
        self.reject(from, Anomaly::CommittedConflict);
        self.out.events.push(Event::CommittedConflict { from, index });
    }
}
