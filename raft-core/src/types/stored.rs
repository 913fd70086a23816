//! A stored log in outline, without the entries: the rules that every write must obey, and the state for a restart.

use crate::types::{
    EntryKind, HardState, LogId, LogIndex, Membership, MembershipError, Recovered, Segment, SnapshotMeta, Term, Write,
};

/// State of a group's log and its hard state, without the entries: all that the core needs to know when it starts.
///
/// Whoever stores a log keeps this up to date with [`advance`](Self::advance), or builds it from the stored entries with
/// [`append`](Self::append). [`into_recovered`](Self::into_recovered) then gives the state for a restart.
///
/// Invariants: `log_start.index <= last_index`; the indices and terms of `runs` strictly increase, indices within
/// `log_start.index + 1 ..= last_index`; there are runs exactly if there are entries, and the first of them begins with
/// the log; the last term is at most `hard_state.current_term`; the indices of `changes` strictly increase within the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct RecoveredLog {
    /// Term and vote.
    pub hard_state: HardState,
    /// The entry before the first one of the log; [`LogId::ZERO`] unless a prefix was purged.
    pub log_start: LogId,
    /// Membership as of `log_start`; `None` if none was stored, as in a log that was never compacted.
    pub membership: Option<Membership>,
    /// The memberships in the log, oldest first: each entry of kind [`Membership`](EntryKind::Membership).
    pub changes: Vec<(LogIndex, Membership)>,
    /// The first entry of each term in the log, oldest first.
    pub runs: Vec<LogId>,
    /// Index of the last entry; `log_start.index` when the log is empty.
    pub last_index: LogIndex,
    /// Size of the log's entries in bytes, entry headers included. The core does not need it, and the methods here
    /// leave it alone: only a store knows how much a truncation frees.
    pub bytes: u64,
}

/// Why a [`Write`] does not fit a log. The core makes no such write: the log is another than the one that the core
/// started from, or an earlier write is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the write is refused: {}", self.rule())]
#[non_exhaustive]
pub enum WriteError {
    /// The new start of the log is before the present one.
    StartMovesBack,
    /// The new start of the log has the index of the present one, and another term.
    StartChanges,
    /// The start of the log has a term above the hard state's.
    NewerStart,
    /// The log is truncated at its start or before.
    TruncatesStart,
    /// The new hard state has a lower term.
    CurrentTermFalls,
    /// A vote is changed or withdrawn within its term.
    VoteChanges,
    /// An entry has a term above the hard state's.
    NewerTerm,
    /// The entries do not begin where the log ends.
    Gap,
    /// An entry has a term below that of the last entry.
    LowerTerm,
    /// The entry at this index is of the kind [`EntryKind::Membership`], but its payload is not a membership.
    Membership(LogIndex, MembershipError),
    /// The log would end beyond [`LogIndex::MAX`].
    OutOfRange,
}

impl WriteError {
    /// What is wrong, as a clause about the write.
    pub fn rule(self) -> &'static str {
        match self {
            WriteError::StartMovesBack => "it moves the start of the log back",
            WriteError::StartChanges => "it puts another entry where the log begins",
            WriteError::NewerStart => "the term of the log's start is above the hard state's",
            WriteError::TruncatesStart => "it truncates below the start of the log",
            WriteError::CurrentTermFalls => "it lowers the current term",
            WriteError::VoteChanges => "it changes a vote within its term",
            WriteError::NewerTerm => "an entry's term is above the hard state's",
            WriteError::Gap => "its entries do not follow on the last one",
            WriteError::LowerTerm => "its entries have a lower term than the last one",
            WriteError::Membership(..) => "an entry of kind `Membership` holds none",
            WriteError::OutOfRange => "it takes the log beyond the highest index",
        }
    }
}

impl RecoveredLog {
    /// Turns it into the [`Recovered`] state from which a core starts.
    ///
    /// `applied` is the last index that the state machine has applied, and `restored` the last snapshot that it has
    /// taken over from a leader.
    ///
    /// `founders` is the membership with which the group began, the same at each start: a log that was never compacted
    /// holds only later changes to it. Without it the server would be a member of no cluster, and never stand for
    /// election. A node that joined later passes an empty one ([`Membership::default`]).
    ///
    /// ```
    /// use raft_core::{Config, Input, Instant, LogIndex, Membership, NodeId, Raft, RecoveredLog};
    ///
    /// let founders = Membership::of_voters([NodeId(1)]);
    /// let mut log = RecoveredLog::default();
    /// for life in 1..=3 {
    ///     // A state machine that keeps nothing gets the whole log again.
    ///     let recovered = log.clone().into_recovered(founders.clone(), LogIndex::ZERO, None);
    ///     let mut core = Raft::new(Config::new(NodeId(1), life), recovered, Instant(0))?;
    ///
    ///     let now = core.deadline();
    ///     core.step(now, Input::Wake);
    ///     while let Some(write) = core.take_output().write {
    ///         log.advance(&write)?;
    ///         // Here a real driver makes the write durable.
    ///         core.step(now, Input::Persisted(write.seq));
    ///     }
    ///     // Each leader begins with an entry of its own.
    ///     assert!(core.is_leader());
    ///     assert_eq!(core.last_index(), LogIndex(life));
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn into_recovered(self, founders: Membership, applied: LogIndex, restored: Option<SnapshotMeta>) -> Recovered {
        Recovered {
            hard_state: self.hard_state,
            log_start: self.log_start,
            runs: self.runs,
            last_index: self.last_index,
            applied,
            membership: self.membership.unwrap_or(founders),
            changes: self.changes,
            restored,
        }
    }

    /// Term and index of the last entry; `log_start` when the log is empty.
    pub fn last(&self) -> LogId {
        LogId::new(self.runs.last().unwrap_or(&self.log_start).term, self.last_index)
    }

    /// Term of the entry at `index`, if that is in the log or just before it.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.log_start.index {
            return Some(self.log_start.term);
        }
        let run = self.runs.partition_point(|run| run.index <= index).checked_sub(1)?;
        (index <= self.last_index).then(|| self.runs[run].term)
    }

    /// Checks `write`, and notes its effect. Returns whether the write replaces the whole log, because the log does not
    /// hold the entry after which it is to begin.
    ///
    /// # Errors
    /// The write must not be stored. This value is unusable then.
    pub fn advance(&mut self, write: &Write) -> Result<bool, WriteError> {
        let replaced = match &write.log_start {
            Some(start) => !self.begin_after(start)?,
            None => false,
        };
        if let Some(from) = write.truncate_from {
            self.truncate(from)?;
        }
        if let Some(hard_state) = write.hard_state {
            check_hard_state(self.hard_state, hard_state)?;
            self.hard_state = hard_state;
        }
        for segment in write.entries.segments() {
            self.append(segment)?;
        }
        if self.log_start.term > self.hard_state.current_term {
            return Err(WriteError::NewerStart);
        }
        // No store could be opened with it.
        if self.last_index > LogIndex::MAX {
            return Err(WriteError::OutOfRange);
        }
        Ok(replaced)
    }

    /// Moves the start of the log to `start.last`. Returns whether the log holds that entry; if not, all its entries are
    /// dropped.
    fn begin_after(&mut self, start: &SnapshotMeta) -> Result<bool, WriteError> {
        let SnapshotMeta { last, membership } = start;
        if last.index < self.log_start.index {
            return Err(WriteError::StartMovesBack);
        }
        let held = self.term_at(last.index) == Some(last.term);
        if !held && last.index == self.log_start.index {
            return Err(WriteError::StartChanges);
        }
        if held {
            let first = last.index.next();
            let run = self.runs.partition_point(|run| run.index <= first);
            self.runs.drain(..run.saturating_sub(1));
            match self.runs.first_mut() {
                Some(_) if first > self.last_index => self.runs.clear(),
                Some(run) => run.index = run.index.max(first),
                None => {}
            }
            self.changes.retain(|(index, _)| *index >= first);
        } else {
            self.runs.clear();
            self.changes.clear();
            self.last_index = last.index;
        }
        self.log_start = *last;
        self.membership = Some(membership.clone());
        Ok(held)
    }

    fn truncate(&mut self, from: LogIndex) -> Result<(), WriteError> {
        if from <= self.log_start.index {
            return Err(WriteError::TruncatesStart);
        }
        self.last_index = self.last_index.min(from.prev());
        self.changes.retain(|(index, _)| *index < from);
        while self.runs.last().is_some_and(|run| run.index >= from) {
            self.runs.pop();
        }
        Ok(())
    }

    /// Notes that the log goes on with `segment`.
    ///
    /// To rebuild a stored log, set the hard state, the start and its membership, let `last_index` be the start's index,
    /// and call this for each stored segment.
    ///
    /// # Errors
    /// The entries do not fit. This value is unusable then.
    pub fn append(&mut self, segment: &Segment) -> Result<(), WriteError> {
        self.check_fit(LogId::new(segment.first_term(), segment.first_index()), segment.last_term())?;
        let mut term = self.last().term;
        // Usually the segment continues the last term, and there is no new run to look for.
        if segment.last_term() != term || self.runs.is_empty() {
            for entry in segment.iter() {
                if entry.term > term || self.runs.is_empty() {
                    term = entry.term;
                    self.runs.push(LogId::new(term, entry.index));
                }
            }
        }
        for entry in segment.of_kind(EntryKind::Membership) {
            let membership =
                Membership::decode(entry.payload).map_err(|error| WriteError::Membership(entry.index, error))?;
            self.changes.push((entry.index, membership));
        }
        self.last_index = segment.last_index();
        Ok(())
    }

    /// As [`append`](Self::append), without reading the entries from `first` to `last`. They must all have the same term,
    /// and none may be a membership.
    ///
    /// # Errors
    /// The entries do not fit.
    pub fn append_span(&mut self, first: LogIndex, last: LogId) -> Result<(), WriteError> {
        let first = LogId::new(last.term, first);
        self.check_fit(first, last.term)?;
        if last.term != self.last().term || self.runs.is_empty() {
            self.runs.push(first);
        }
        self.last_index = last.index;
        Ok(())
    }

    /// Checks that entries can be appended that begin with `first`, and end in `last_term`.
    fn check_fit(&self, first: LogId, last_term: Term) -> Result<(), WriteError> {
        if last_term > self.hard_state.current_term {
            return Err(WriteError::NewerTerm);
        }
        if first.index != self.last_index.next() {
            return Err(WriteError::Gap);
        }
        if first.term < self.last().term {
            return Err(WriteError::LowerTerm);
        }
        Ok(())
    }
}

fn check_hard_state(old: HardState, new: HardState) -> Result<(), WriteError> {
    if new.current_term < old.current_term {
        return Err(WriteError::CurrentTermFalls);
    }
    if new.current_term == old.current_term && old.voted_for.is_some() && new.voted_for != old.voted_for {
        return Err(WriteError::VoteChanges);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
