//! A store in memory for tests and simulators, which distinguishes written data from durable data.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use parking_lot::Mutex;
use raft_core::{
    Entries, EntryKind, GroupId, HardState, LogId, LogIndex, Membership, NodeId, Segment, SnapshotMeta, Write,
};

use crate::error::StorageError;
use crate::metrics::StorageMetrics;
use crate::outline::{self, Outline};
use crate::storage::{CollectedEntries, RecoveredLog, Remains, Storage, StorageReader};

/// Logs and hard states in memory, twice: *live*, as the program sees them, and *durable*, as a crash would leave them.
///
/// [`Storage::write`] updates both. A simulator that wants to crash in between calls [`submit`](Self::submit),
/// [`sync`](Self::sync) and [`crash`](Self::crash) itself.
///
/// ```
/// use raft_core::{Entries, EntryKind, GroupId, HardState, LogIndex, Segment, Term, Write, WriteSeq};
/// use raft_storage::{MemoryStorage, Storage};
///
/// let write = |seq: u64| Write {
///     seq: WriteSeq(seq),
///     hard_state: Some(HardState { current_term: Term(1), voted_for: None }),
///     log_start: None,
///     truncate_from: None,
///     entries: Segment::pack(LogIndex(seq), Term(1), EntryKind::Command, &["x"]).map(Entries::from).unwrap(),
/// };
/// let mut storage = MemoryStorage::new();
/// storage.write(&[(GroupId::FIRST, write(1))])?;
/// storage.submit(&[(GroupId::FIRST, write(2)), (GroupId::FIRST, write(3))])?;
/// assert_eq!(storage.recover(GroupId::FIRST)?.last_index, LogIndex(3));
/// storage.crash(1); // One of the two unsynced writes happens to have reached the disk.
/// assert_eq!(storage.recover(GroupId::FIRST)?.last_index, LogIndex(2));
/// # Ok::<(), raft_storage::StorageError>(())
/// ```
#[derive(Debug, Default)]
pub struct MemoryStorage {
    live: Arc<Mutex<Image>>,
    /// Outline of each live log, so that a write is checked without a walk through the entries.
    outlines: BTreeMap<GroupId, Outline>,
    /// `None` stands for the live image, until something is submitted or a crash is simulated: a node needs no copy.
    durable: Option<Image>,
    unsynced: Vec<(GroupId, Write)>,
    /// Pinned founders of each group; durable at once.
    founders: BTreeMap<GroupId, Vec<NodeId>>,
    /// What is kept of vacated groups, also once they are readmitted; durable at once.
    remains: BTreeMap<GroupId, Remains>,
    incarnation: Incarnation,
    failing: bool,
    poisoned: Option<Arc<str>>,
    metrics: Arc<StorageMetrics>,
}

/// Drawn for each new store. A simulated crash keeps it.
#[derive(Debug)]
struct Incarnation(u128);

impl Default for Incarnation {
    fn default() -> Self {
        // Each `RandomState` has other keys. Unlike a call to the operating system, this cannot fail.
        let half = || u128::from(RandomState::new().hash_one(0_u8));
        Incarnation(half() << 64 | half())
    }
}

type Image = BTreeMap<GroupId, GroupImage>;

/// A group's log in the simplest possible form, as a reference for other stores.
#[derive(Clone, Debug, Default)]
struct GroupImage {
    hard_state: HardState,
    start: LogId,
    membership: Option<Membership>,
    segments: Vec<Segment>,
}

impl GroupImage {
    fn apply(&mut self, write: &Write) {
        if let Some(SnapshotMeta { last, membership }) = &write.log_start {
            self.segments.drain(..self.segments.partition_point(|segment| segment.last_index() < last.index));
            let holds = self.segments.first().is_some_and(|segment| segment.term_at(last.index) == Some(last.term));
            if !holds && self.start != *last {
                self.segments.clear();
            }
            let rest = self.segments.first().and_then(|first| first.slice(last.index.next(), LogIndex::MAX));
            self.segments.splice(..self.segments.len().min(1), rest);
            self.segments.shrink_to(4 * self.segments.len());
            (self.start, self.membership) = (*last, Some(membership.clone()));
        }
        if let Some(from) = write.truncate_from {
            self.segments.truncate(self.segments.partition_point(|segment| segment.first_index() < from));
            let last = self.segments.pop().and_then(|last| last.slice(LogIndex::ZERO, from.prev()));
            self.segments.extend(last);
        }
        self.segments.extend_from_slice(write.entries.segments());
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
    }

    fn outline(&self) -> RecoveredLog {
        let (mut runs, mut changes): (Vec<LogId>, Vec<_>) = (Vec::new(), Vec::new());
        for entry in self.segments.iter().flat_map(Segment::iter) {
            if runs.last().is_none_or(|run| run.term < entry.term) {
                runs.push(entry.id());
            }
            if entry.kind == EntryKind::Membership {
                // The payload was validated when it was written.
                changes.extend(Membership::decode(entry.payload).ok().map(|membership| (entry.index, membership)));
            }
        }
        RecoveredLog {
            hard_state: self.hard_state,
            log_start: self.start,
            membership: self.membership.clone(),
            changes,
            runs,
            last_index: self.segments.last().map_or(self.start.index, Segment::last_index),
            bytes: self.segments.iter().map(|segment| segment.byte_len() as u64).sum(),
        }
    }
}

impl MemoryStorage {
    /// An empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Changes the live image only: readers and [`recover`](Storage::recover) see the batch, a crash loses it.
    ///
    /// # Errors
    /// As [`Storage::write`].
    pub fn submit(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        self.durable();
        self.change_live(batch)?;
        self.unsynced.extend_from_slice(batch);
        Ok(())
    }

    /// The durable image, which is kept apart from the live one from now on.
    fn durable(&mut self) -> &mut Image {
        self.durable.get_or_insert_with(|| self.live.lock().clone())
    }

    fn change_live(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        self.check_alive()?;
        for (group, write) in batch {
            outline::advance(self.outlines.entry(*group).or_default(), *group, write).map_err(|e| self.poison(e))?;
        }
        let mut live = self.live.lock();
        for (group, write) in batch {
            live.entry(*group).or_default().apply(write);
        }
        Ok(())
    }

    /// Makes all submitted writes durable.
    ///
    /// # Errors
    /// As [`Storage::write`], and after [`fail_next_sync`](Self::fail_next_sync). How much of the batch is durable then
    /// is open until [`crash`](Self::crash) decides it.
    pub fn sync(&mut self) -> Result<(), StorageError> {
        self.check_alive()?;
        if self.failing {
            return Err(self.poison(StorageError::engine("sync", "a failure was asked for")));
        }
        let writes = std::mem::take(&mut self.unsynced);
        for (group, write) in &writes {
            self.durable().entry(*group).or_default().apply(write);
        }
        self.count_sync(&writes);
        Ok(())
    }

    fn count_sync(&self, writes: &[(GroupId, Write)]) {
        if !writes.is_empty() {
            let entries = writes.iter().map(|(_, write)| write.entries.len() as u64).sum();
            let bytes = writes.iter().map(|(_, write)| write.entries.byte_len() as u64).sum();
            self.metrics.count_sync(writes.len() as u64, entries, bytes);
        }
    }

    /// Number of writes that were submitted and not synced.
    pub fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// Simulates a power failure: the first `survivors` of the unsynced writes become durable, the others are lost.
    ///
    /// Also ends the failure that [`fail_next_sync`](Self::fail_next_sync) began. Existing readers go on, with the new
    /// live image.
    pub fn crash(&mut self, survivors: usize) {
        for (group, write) in std::mem::take(&mut self.unsynced).iter().take(survivors) {
            self.durable().entry(*group).or_default().apply(write);
        }
        let durable = self.durable().clone();
        self.outlines = durable.iter().map(|(group, image)| (*group, image.outline())).collect();
        *self.live.lock() = durable;
        self.poisoned = None;
        self.failing = false;
    }

    /// The next sync, and with it the next write, fails and poisons the store.
    pub fn fail_next_sync(&mut self) {
        self.failing = true;
    }

    /// Counters since it was made.
    pub fn metrics(&self) -> Arc<StorageMetrics> {
        self.metrics.clone()
    }

    /// Leaves a group with an empty log and this hard state, durably.
    fn clear(&mut self, group: GroupId, hard_state: HardState) {
        self.outlines.insert(group, Outline { hard_state, ..Outline::default() });
        let image = GroupImage { hard_state, ..GroupImage::default() };
        self.live.lock().insert(group, image.clone());
        if let Some(durable) = &mut self.durable {
            durable.insert(group, image);
        }
    }

    fn check_alive(&self) -> Result<(), StorageError> {
        match &self.poisoned {
            Some(cause) => Err(StorageError::Poisoned { cause: cause.clone() }),
            None => Ok(()),
        }
    }

    fn poison(&mut self, error: StorageError) -> StorageError {
        self.poisoned = Some(error.to_string().into());
        error
    }
}

impl Storage for MemoryStorage {
    type Reader = MemoryReader;

    fn recover(&mut self, group: GroupId) -> Result<RecoveredLog, StorageError> {
        self.check_alive()?;
        match self.live.lock().get(&group).map(GroupImage::outline) {
            Some(outline) if outline::is_deleted(&outline) => Err(StorageError::Deleted { group }),
            found => Ok(found.unwrap_or_default()),
        }
    }

    fn write(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        if self.durable.is_some() || self.failing {
            self.submit(batch)?;
            return self.sync();
        }
        self.change_live(batch)?;
        self.count_sync(batch);
        Ok(())
    }

    fn is_prompt(&self) -> bool {
        true
    }

    fn reader(&self) -> MemoryReader {
        MemoryReader { live: self.live.clone() }
    }

    fn groups(&self) -> Vec<GroupId> {
        let is_there = |group: &&GroupId| !self.outlines.get(group).is_some_and(outline::is_deleted);
        let all: BTreeSet<&GroupId> = self.outlines.keys().chain(self.founders.keys()).collect();
        all.into_iter().filter(is_there).copied().collect()
    }

    fn incarnation(&self) -> Option<u128> {
        Some(self.incarnation.0)
    }

    fn founders(&self, group: GroupId) -> Result<Option<Vec<NodeId>>, StorageError> {
        self.check_alive()?;
        Ok(self.founders.get(&group).cloned())
    }

    fn pin_founders(&mut self, group: GroupId, voters: &[NodeId]) -> Result<(), StorageError> {
        self.check_alive()?;
        if self.outlines.get(&group).is_some_and(outline::is_deleted) {
            return Err(StorageError::Deleted { group });
        }
        let found = self.founders.entry(group).or_insert_with(|| voters.to_vec()).clone();
        if found == voters {
            return Ok(());
        }
        Err(StorageError::WrongFounders { dir: "memory".into(), expected: voters.to_vec(), found })
    }

    fn delete(&mut self, group: GroupId) -> Result<bool, StorageError> {
        self.sync()?;
        if self.founders.remove(&group).is_none() && !self.outlines.contains_key(&group) {
            return Ok(false);
        }
        self.remains.remove(&group);
        self.clear(group, outline::DELETED);
        Ok(true)
    }

    fn vacate(&mut self, group: GroupId) -> Result<bool, StorageError> {
        let Some(remains) = Remains::of(self, group)? else { return Ok(true) };
        let was_there = self.delete(group)?;
        if was_there {
            self.remains.insert(group, remains);
        }
        Ok(was_there)
    }

    fn readmit(&mut self, group: GroupId) -> Result<bool, StorageError> {
        self.sync()?;
        let is_deleted = self.outlines.get(&group).is_some_and(outline::is_deleted);
        let Some(remains) = self.remains.get(&group).filter(|_| is_deleted) else { return Ok(false) };
        self.clear(group, remains.hard_state);
        self.founders.insert(group, Vec::new());
        Ok(true)
    }

    fn former_last(&self, group: GroupId) -> Result<LogId, StorageError> {
        self.check_alive()?;
        let is_back = self.founders.contains_key(&group);
        Ok(self.remains.get(&group).filter(|_| is_back).map_or(LogId::ZERO, |remains| remains.last))
    }
}

/// Reader of a [`MemoryStorage`]: reads the live image.
#[derive(Clone, Debug)]
pub struct MemoryReader {
    live: Arc<Mutex<Image>>,
}

// Callers may use both in `catch_unwind`. The lock does not say so itself, but nothing that holds it panics half-way
// through a change.
impl UnwindSafe for MemoryStorage {}
impl RefUnwindSafe for MemoryStorage {}
impl UnwindSafe for MemoryReader {}
impl RefUnwindSafe for MemoryReader {}

impl StorageReader for MemoryReader {
    fn entries(
        &self,
        group: GroupId,
        first: LogIndex,
        last: LogIndex,
        max_bytes: usize,
    ) -> Result<Entries, StorageError> {
        let mut found = CollectedEntries::new(group, first, last, max_bytes);
        let live = self.live.lock();
        let start = live.get(&group).map_or_default(|image| image.start.index);
        if first <= start {
            return Ok(found.entries);
        }
        let segments = live.get(&group).map_or_default(|image| image.segments.as_slice());
        let from = segments.partition_point(|segment| segment.last_index() < first);
        for segment in &segments[from..] {
            if !found.take(segment)? {
                break;
            }
        }
        Ok(found.entries)
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{EntryKind, Term, WriteSeq};

    use super::*;

    fn write(index: u64) -> (GroupId, Write) {
        let entries = Segment::pack(LogIndex(index), Term(1), EntryKind::Command, &[b"x"]).unwrap().into();
        let hard_state = Some(HardState { current_term: Term(1), voted_for: None });
        (GroupId(1), Write { seq: WriteSeq(index), hard_state, log_start: None, truncate_from: None, entries })
    }

    #[test]
    fn a_crash_keeps_what_was_synced_and_a_prefix_of_the_rest() {
        let mut storage = MemoryStorage::new();
        storage.write(&[write(1)]).unwrap();
        storage.submit(&[write(2), write(3)]).unwrap();
        storage.submit(&[write(4)]).unwrap();
        assert_eq!((storage.unsynced(), storage.recover(GroupId(1)).unwrap().last_index), (3, LogIndex(4)));
        storage.crash(2);
        assert_eq!((storage.unsynced(), storage.recover(GroupId(1)).unwrap().last_index), (0, LogIndex(3)));
        storage.crash(9);
        assert_eq!(storage.recover(GroupId(1)).unwrap().last_index, LogIndex(3));
        assert_eq!((storage.metrics().syncs(), storage.metrics().entries()), (1, 1));
    }

    #[test]
    fn a_failed_sync_poisons_until_the_restart() {
        let mut storage = MemoryStorage::new();
        storage.write(&[write(1)]).unwrap();
        storage.fail_next_sync();
        assert!(matches!(storage.write(&[write(2)]), Err(StorageError::Engine { .. })));
        assert!(matches!(storage.write(&[write(3)]), Err(StorageError::Poisoned { .. })));
        assert!(matches!(storage.recover(GroupId(1)), Err(StorageError::Poisoned { .. })));
        storage.crash(0);
        assert_eq!(storage.recover(GroupId(1)).unwrap().last_index, LogIndex(1));
        storage.write(&[write(2)]).unwrap();
    }
}
