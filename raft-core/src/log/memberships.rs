//! All memberships in the log.

use std::sync::Arc;

use crate::types::{FewVoters, LogIndex, Membership, NodeId, Voters};

/// Every membership in the log, and the one that held where the log begins. A server uses the newest one that it has, committed or not (paper,
/// section 6); so when entries are truncated, the one before counts again.
///
/// Invariants: never empty; indices ascend strictly; the first one is where the log begins, or below.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Memberships {
    all: Vec<(LogIndex, Arc<Membership>)>,
    /// Index of the newest. Cached, because it is needed several times with every output.
    index: LogIndex,
    /// Its voters, for the same reason.
    few: Option<FewVoters>,
}

impl Memberships {
    /// The membership as of the start of the log, and those in the log after it, which ascend in index.
    pub(crate) fn new(start: LogIndex, membership: Membership, changes: Vec<(LogIndex, Membership)>) -> Self {
        let all = std::iter::once((start, membership)).chain(changes);
        let all = all.map(|(index, membership)| (index, Arc::new(membership))).collect();
        let mut memberships = Memberships { all, index: start, few: None };
        memberships.note_newest();
        memberships
    }

    fn note_newest(&mut self) {
        (self.index, self.few) = (self.newest().0, FewVoters::of(self.current().all_voters()));
    }

    fn newest(&self) -> &(LogIndex, Arc<Membership>) {
        // Never empty.
        &self.all[self.all.len() - 1]
    }

    /// The membership in force: the newest one.
    pub(crate) fn current(&self) -> &Membership {
        &self.newest().1
    }

    /// The voters of the membership in force.
    #[inline]
    pub(crate) fn voters(&self) -> Voters<'_> {
        self.few.as_ref().map_or_else(|| self.current().all_voters(), FewVoters::get)
    }

    /// As [`current`](Self::current), as a shared pointer to keep.
    pub(crate) fn shared(&self) -> &Arc<Membership> {
        &self.newest().1
    }

    /// The membership that would be in force if the newest one were truncated, if the log still holds it.
    pub(crate) fn before(&self) -> Option<&Membership> {
        self.all.len().checked_sub(2).map(|at| &*self.all[at].1)
    }

    /// Index of the entry that brought the current membership, or of the start of the log.
    pub(crate) fn index(&self) -> LogIndex {
        self.index
    }

    /// The index up to which the memberships are final, if everything up to `commit` is committed.
    ///
    /// A leader begins a change only when the one before is committed. So the membership before the newest is final in
    /// any case. That is known even after a restart, when the commit index is not.
    pub(crate) fn settled(&self, commit: LogIndex) -> LogIndex {
        let before = self.all.len().checked_sub(2).map_or(LogIndex::ZERO, |at| self.all[at].0);
        self.index.min(commit).max(before)
    }

    /// The membership as of the entry at `index`, which must not be below the start of the log.
    pub(crate) fn at(&self, index: LogIndex) -> &Membership {
        let after = self.all.partition_point(|(at, _)| *at <= index);
        &self.all[after.saturating_sub(1)].1
    }

    /// Whether `id` is a member in any of these memberships.
    pub(crate) fn knows(&self, id: NodeId) -> bool {
        self.all.iter().any(|(_, membership)| membership.contains(id))
    }

    /// Whether the server with this id and identity is a member in any of these memberships.
    pub(crate) fn has_had_member(&self, id: NodeId, identity: u64) -> bool {
        self.all.iter().any(|(_, membership)| membership.has_member(id, identity))
    }

    /// Adds the membership that was appended at `index`.
    pub(crate) fn push(&mut self, index: LogIndex, membership: Membership) {
        debug_assert!(index > self.index(), "appends ascend");
        self.all.push((index, Arc::new(membership)));
        self.note_newest();
    }

    /// Drops the memberships in truncated entries, from `from` on. Returns whether another one is in force now.
    pub(crate) fn truncate(&mut self, from: LogIndex) -> bool {
        let keep = self.all.partition_point(|(at, _)| *at < from).max(1);
        let changed = keep < self.all.len();
        self.all.truncate(keep);
        self.note_newest();
        changed
    }

    /// Drops the memberships that were replaced at or before `index`, after which the log begins now.
    pub(crate) fn purge(&mut self, index: LogIndex) {
        let after = self.all.partition_point(|(at, _)| *at <= index);
        self.all.drain(..after.saturating_sub(1));
    }

    /// Panics when an invariant is broken.
    pub(crate) fn check(&self, start: LogIndex, last: LogIndex) {
        assert_eq!(self.index, self.newest().0, "the newest is another: {self:?}");
        assert_eq!(self.voters(), self.current().all_voters(), "the voters are others: {self:?}");
        assert!(self.all.windows(2).all(|w| w[0].0 < w[1].0), "memberships do not ascend: {self:?}");
        assert!(
            self.all.first().is_some_and(|(at, _)| *at <= start),
            "no membership for the start of the log: {self:?}"
        );
        assert!(self.index() <= last, "a membership that is not in the log: {self:?}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(n: u64) -> Membership {
        Membership::of_voters((1..=n).map(NodeId))
    }

    #[test]
    fn a_change_proves_that_the_one_before_is_committed() {
        let mut all = Memberships::new(LogIndex(4), of(1), vec![(LogIndex(6), of(2))]);
        assert_eq!([4, 5, 6, 7].map(|commit| all.settled(LogIndex(commit))), [4, 5, 6, 6].map(LogIndex));
        all.push(LogIndex(9), of(3));
        assert_eq!([4, 8, 9, 20].map(|commit| all.settled(LogIndex(commit))), [6, 8, 9, 9].map(LogIndex));
        assert_eq!(Memberships::new(LogIndex(4), of(1), Vec::new()).settled(LogIndex(4)), LogIndex(4));
    }

    #[test]
    fn the_newest_counts_and_truncation_brings_back_the_one_before() {
        let mut all = Memberships::new(LogIndex(4), of(1), vec![(LogIndex(6), of(2))]);
        all.push(LogIndex(9), of(3));
        assert_eq!((all.current(), all.index()), (&of(3), LogIndex(9)));
        assert_eq!([4, 5, 6, 8, 9, 20].map(|i| all.at(LogIndex(i)).voters().len()), [1, 1, 2, 2, 3, 3]);
        assert!(!all.truncate(LogIndex(10)));
        assert_eq!(all.voters(), of(3).all_voters());
        assert!(all.truncate(LogIndex(7)));
        assert_eq!(all.voters(), of(2).all_voters());
        assert_eq!((all.current(), all.index()), (&of(2), LogIndex(6)));
        all.push(LogIndex(7), of(4));
        all.purge(LogIndex(6));
        all.check(LogIndex(6), LogIndex(7));
        assert_eq!(all.at(LogIndex(6)), &of(2));
        assert!(all.knows(NodeId(4)) && !all.knows(NodeId(5)));
        all.purge(LogIndex(6));
        assert!(all.truncate(LogIndex(7)) && !all.truncate(LogIndex(1)), "the one at the start stays");
        assert_eq!(all.current(), &of(2));
        assert!(all.knows(NodeId(2)) && !all.knows(NodeId(4)), "what is gone is forgotten");
    }
}
