//! Which changes a state contains, and what that means for a cursor. No I/O.
//!
//! A *history* is one log: that of a cluster of replicas, or of one generation of a shard. A restore or a recovery begins a new
//! history with a state from another. Indices of two histories may collide, so they are never compared. Instead, each state
//! has its [`Lineage`]: its last change, and the last change that it has of each earlier history. A [`Cursor`] names the last
//! change of its reader in the same way.
//!
//! A lineage lies on disks, encoded with postcard. Fields may be appended.
//!
//! A node of version 0.4.0 drops the lineage, and the cause of a gap is then unknown.

use raft_core::{LogId, LogIndex, Term};
use raft_node_api::ShardId;
use serde::{Deserialize, Serialize};

use crate::cursor::Cursor;
use crate::error::GapCause;

/// Most earlier histories that a state remembers.
const MOST_ANCESTORS: usize = 64;
/// Every restore and recovery since version 0.4.0 raises the index at least so high.
const LEAST_RAISED: LogIndex = LogIndex(1_000_000_000);

/// The name of a history. A node knows it from its cluster, not from the state, so it also holds for data of version 0.4.0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// A UUID that its cluster has or had.
    pub cluster: u64,
    /// `None` for a `Replica`.
    pub shard: Option<ShardId>,
    /// A random number other than 0, which no other history has.
    pub id: u64,
}

/// The changes that a state contains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// No later entry of the state is a change. This is the last change of the present history, unless the term is 0: then
    /// it is `start`, or the place where a state without a lineage stood.
    pub last: LogId,
    /// The index after which the present history begins, or 0 if that is not known.
    start: LogIndex,
    /// The cluster in which the state was created, once it has been restored or recovered.
    origin: Option<u64>,
    /// The id and the last change of each earlier history of which the state has changes, the oldest first.
    ancestors: Vec<(u64, LogId)>,
    /// Whether ancestors may be missing.
    is_partial: bool,
}

/// How a reader's cursor relates to a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The reader has all changes up to this entry of the present history, and no others.
    After(LogId),
    /// The reader's state is none that the present history has had.
    Gap(GapCause),
    /// The cursor has only an index, which may be of any history.
    Unnamed,
    /// The cursor is from another shard, or from a cluster that this state does not descend from.
    Foreign,
}

/// An index without the claim that a change lies there.
fn bound(index: LogIndex) -> LogId {
    LogId::new(Term(0), index)
}

/// Whether `id` is that of a change, and no mere upper bound.
pub fn is_exact(id: LogId) -> bool {
    id.term != Term(0)
}

impl Lineage {
    /// For a state at the index `applied` that was stored without its lineage, as version 0.4.0 does.
    pub fn unknown(applied: LogIndex) -> Self {
        Lineage { last: bound(applied), is_partial: applied >= LEAST_RAISED, ..Lineage::default() }
    }

    /// The lineage after a restore or a recovery, which has moved the state from its `former` history to the index `start`.
    #[must_use]
    pub fn restored(mut self, former: Option<History>, start: LogIndex) -> Self {
        if self.last.index > self.start {
            let Some(former) = former else { return Lineage { is_partial: true, ..Lineage::unknown(start) } };
            self.ancestors.push((former.id, self.last));
        }
        if self.ancestors.len() > MOST_ANCESTORS {
            self.ancestors.remove(0);
            self.is_partial = true;
        }
        Lineage { last: bound(start), start, origin: self.origin.or(former.map(|former| former.cluster)), ..self }
    }

    /// The index after which the present history begins, or 0 if that is not known.
    pub fn start(&self) -> LogIndex {
        self.start
    }

    /// The cluster in which the state was created, if it is in the `present` history now.
    pub fn origin(&self, present: History) -> u64 {
        self.origin.unwrap_or(present.cluster)
    }

    /// Whether a bare `index` cannot be from an earlier history.
    pub fn is_present(&self, index: LogIndex) -> bool {
        index >= self.start && (!self.is_partial || self.start > LogIndex::ZERO)
    }

    /// The cursor of a reader that has all changes up to `last`, in the `present` history.
    ///
    /// Before the first change of a history it names the last change of an earlier one. So it still holds if the same backup
    /// is restored again.
    pub fn cursor(&self, present: Option<History>, last: LogId) -> Cursor {
        let Some(present) = present else { return Cursor::unnamed(last.index) };
        let (history, change) = match self.ancestors.last() {
            _ if last.index > self.start => (present.id, last),
            None => (present.id, LogId::ZERO),
            Some(&(id, change)) if is_exact(change) => (id, change),
            Some(_) => (present.id, bound(self.start)),
        };
        Cursor { shard: present.shard, cluster: present.cluster, origin: self.origin(present), history, change }
    }

    /// What a reader with this `cursor` has, compared to the `present` history.
    pub fn judge(&self, present: History, cursor: Cursor) -> Verdict {
        if !cursor.is_named() {
            return Verdict::Unnamed;
        }
        if cursor.shard != present.shard {
            return Verdict::Foreign;
        }
        let is_related = cursor.history == present.id
            || [present.cluster, self.origin(present)].iter().any(|id| [cursor.cluster, cursor.origin].contains(id));
        if is_related && cursor.change.index == LogIndex::ZERO {
            return self.after_ancestors(0);
        }
        if cursor.history == present.id {
            return Verdict::After(cursor.change);
        }
        let Some(place) = self.ancestors.iter().position(|(id, _)| *id == cursor.history) else {
            return match (self.is_partial, is_related) {
                (false, false) => Verdict::Foreign,
                (false, true) if is_exact(cursor.change) => Verdict::Gap(GapCause::Undone),
                _ => Verdict::Gap(GapCause::Unknown),
            };
        };
        let (own, read) = (self.ancestors[place].1, cursor.change);
        if !is_exact(own) || !is_exact(read) {
            Verdict::Gap(GapCause::Unknown)
        } else if read == own {
            self.after_ancestors(place + 1)
        } else if read.index >= own.index || read.term > own.term {
            // The terms count, since a recovery also applies entries that a later leader had replaced.
            Verdict::Gap(GapCause::Undone)
        } else {
            Verdict::Gap(GapCause::NotKept)
        }
    }

    /// For a reader that has the changes of the first `count` ancestors. No node keeps those of an earlier history.
    fn after_ancestors(&self, count: usize) -> Verdict {
        if count == self.ancestors.len() { Verdict::After(bound(self.start)) } else { Verdict::Gap(GapCause::NotKept) }
    }
}

#[cfg(test)]
mod tests {
    use super::GapCause::{NotKept, Undone, Unknown};
    use super::Verdict::{After, Foreign, Gap, Unnamed};
    use super::*;

    /// All restores go on at this index, as with a clock that stands still.
    const START: LogIndex = LEAST_RAISED;

    fn cluster(id: u64) -> History {
        History { cluster: id, shard: None, id }
    }

    fn at(term: u64, index: u64) -> LogId {
        LogId::new(Term(term), LogIndex(index))
    }

    fn with(lineage: &Lineage, last: LogId) -> Lineage {
        Lineage { last, ..lineage.clone() }
    }

    fn cursor(lineage: &Lineage, history: History) -> Cursor {
        lineage.cursor(Some(history), lineage.last)
    }

    #[test]
    fn a_cursor_is_judged_by_the_changes_that_the_state_descends_from() {
        let [a, b, c, other] = [1, 2, 3, 4].map(cluster);
        let new = Lineage::default();
        let in_a = |term, index| cursor(&with(&new, at(term, index)), a);
        let restored = with(&new, at(2, 10)).restored(Some(a), START);
        let written = with(&restored, at(9, START.0 + 5));
        let twice = written.clone().restored(Some(b), START);
        let idle_twice = restored.clone().restored(Some(b), START);
        let exact = After(bound(START));
        for (case, state, present, reader, expected) in [
            ("the same history", &new, a, in_a(2, 10), After(at(2, 10))),
            ("another cluster", &new, other, in_a(2, 10), Foreign),
            ("another cluster, before its first change", &new, other, cursor(&new, a), Foreign),
            ("another shard", &new, History { shard: Some(ShardId(0)), ..a }, in_a(2, 10), Foreign),
            ("no name", &new, a, Cursor::unnamed(LogIndex(10)), Unnamed),
            ("at the backup", &written, b, in_a(2, 10), exact),
            ("before the backup", &written, b, in_a(2, 9), Gap(NotKept)),
            ("before the first change", &written, b, cursor(&new, a), Gap(NotKept)),
            ("after the backup", &written, b, in_a(2, 11), Gap(Undone)),
            ("the survivor had another entry there", &written, b, in_a(3, 10), Gap(Undone)),
            ("the survivor had other entries since", &written, b, in_a(3, 9), Gap(Undone)),
            ("another cluster, after a restore", &written, b, cursor(&with(&new, at(2, 10)), other), Foreign),
            ("the same backup again, unchanged", &written, c, cursor(&restored, b), exact),
            ("the same backup again, changed alike", &written, c, cursor(&written, b), Gap(Undone)),
            ("back from a drill", &new, a, cursor(&written, b), Gap(Undone)),
            ("a restore of a restore", &twice, c, cursor(&written, b), exact),
            ("the history between was missed", &twice, c, in_a(2, 10), Gap(NotKept)),
            ("the history between was idle", &idle_twice, c, in_a(2, 10), exact),
        ] {
            assert_eq!(state.judge(present, reader), expected, "{case}");
        }
    }

    #[test]
    fn a_generation_that_begins_empty_undoes_all_changes() {
        let [first, second] = [1, 2].map(|id| History { cluster: 9, shard: Some(ShardId(7)), id });
        let new = Lineage::default();
        let emptied = new.clone().restored(None, START);
        assert_eq!(emptied.judge(second, cursor(&with(&new, at(1, 5)), first)), Gap(Undone));
        assert_eq!(emptied.judge(second, cursor(&new, first)), After(bound(START)));
    }

    #[test]
    fn what_a_state_does_not_know_is_not_guessed_and_its_own_cursor_holds() {
        let [a, b] = [1, 2].map(cluster);
        let backup = with(&Lineage::default(), at(2, 10));
        let mut often = backup.clone().restored(Some(a), START);
        for id in 0..MOST_ANCESTORS as u64 {
            often = with(&often, at(9, START.0 + 1)).restored(Some(cluster(100 + id)), START);
        }
        for (case, state) in [
            ("a backup of 0.4.0", Lineage::unknown(START)),
            ("a backup of data of 0.4.0", Lineage::unknown(LogIndex(10)).restored(Some(a), START)),
            ("an interrupted recovery, whose history has no name", backup.clone().restored(None, START)),
            ("too many restores", often),
        ] {
            assert_eq!(state.judge(b, cursor(&backup, a)), Gap(Unknown), "{case}");
            assert_eq!(state.judge(b, cursor(&state, b)), After(bound(START)), "{case}");
        }
        assert_eq!(Lineage::unknown(LogIndex(10)).judge(b, cursor(&backup, a)), Foreign, "it was never restored");
    }
}
