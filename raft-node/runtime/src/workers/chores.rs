//! What the writer does for groups that are not open.

use std::sync::mpsc::Sender;

use raft_core::{Entries, GroupId, HardState, LogId, LogIndex, NodeId, SnapshotMeta, Write, WriteSeq};
use raft_storage::{RecoveredLog, Storage, StorageError, StorageReader};

/// Bytes of a log that are read at a time. Writes of other groups wait meanwhile.
const PIECE: usize = 1 << 20;

/// Takes the outcome of a [`Chore`].
pub(crate) type Answer<T> = Sender<Result<T, StorageError>>;

/// A request about one group.
pub(crate) enum Chore {
    /// Delete the log. The answer says whether anything was stored.
    Delete(Deletion, Answer<bool>),
    /// Tell what is stored, and change nothing.
    Inspect(Answer<Found>),
    /// Read some entries, from this index on.
    Read(LogIndex, Answer<Entries>),
    /// Make an empty log begin after this snapshot, without founders.
    BeginAfter(SnapshotMeta, Answer<()>),
}

/// Whether a deleted group may return to the node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Deletion {
    Final,
    Vacate,
    /// Final, unless other voters may still need this node.
    UnlessNeeded(NodeId),
}

/// What a group's log holds, and how the group began on this node.
pub(crate) struct Found {
    pub(crate) log: RecoveredLog,
    /// None if the node has joined.
    pub(crate) founders: Vec<NodeId>,
    /// See [`Storage::former_last`].
    pub(crate) former_last: LogId,
}

impl Found {
    /// Whether this node has neither founded the group, nor heard from it.
    pub(crate) fn is_blank(&self) -> bool {
        self.log == RecoveredLog::default() && self.founders.is_empty()
    }

    /// Whether the node `own` may be a member beside other voters, for all that its log tells.
    fn may_be_needed(&self, own: NodeId) -> bool {
        let Found { log, founders, former_last } = self;
        let newest = log.changes.last().map(|(_, membership)| membership).or(log.membership.as_ref());
        let is_among_others = match newest {
            Some(members) => members.contains(own) && (members.voters() != [own] || members.is_joint()),
            None => founders.contains(&own) && founders.len() > 1,
        };
        // The log of a copy that has returned may not show yet that it was added again.
        is_among_others || log.last() < *former_last
    }
}

impl Chore {
    /// Carries the chore out. Returns whether it has succeeded. Whoever asked may be gone.
    pub(crate) fn run(self, storage: &mut impl Storage, group: GroupId) -> bool {
        match self {
            Chore::Delete(deletion, answer) => tell(&answer, delete(storage, group, deletion)),
            Chore::Inspect(answer) => tell(&answer, inspect(storage, group)),
            Chore::Read(first, answer) => tell(&answer, storage.reader().entries(group, first, LogIndex::MAX, PIECE)),
            Chore::BeginAfter(start, answer) => tell(&answer, begin_after(storage, group, start)),
        }
    }
}

fn tell<T>(answer: &Answer<T>, outcome: Result<T, StorageError>) -> bool {
    let is_done = outcome.is_ok();
    drop(answer.send(outcome));
    is_done
}

fn inspect(storage: &mut impl Storage, group: GroupId) -> Result<Found, StorageError> {
    let log = storage.recover(group)?;
    Ok(Found { log, founders: storage.founders(group)?.unwrap_or_default(), former_last: storage.former_last(group)? })
}

fn delete(storage: &mut impl Storage, group: GroupId, deletion: Deletion) -> Result<bool, StorageError> {
    let may_return = match deletion {
        Deletion::Final => false,
        Deletion::Vacate => true,
        Deletion::UnlessNeeded(own) => match inspect(storage, group) {
            // A call that is repeated leaves the group as the first one did.
            Err(StorageError::Deleted { .. }) => true,
            found => found?.may_be_needed(own),
        },
    };
    if may_return { storage.vacate(group) } else { storage.delete(group) }
}

fn begin_after(storage: &mut impl Storage, group: GroupId, start: SnapshotMeta) -> Result<(), StorageError> {
    let hard_state = Some(HardState { current_term: start.last.term, voted_for: None });
    let write =
        Write { seq: WriteSeq(1), hard_state, log_start: Some(start), truncate_from: None, entries: Entries::new() };
    // In this order: founders alone would make the group count as stored, with nothing in it.
    storage.write(&[(group, write)])?;
    storage.pin_founders(group, &[])
}
