//! The traits of a storage and its readers, and what recovery returns.

pub use raft_core::RecoveredLog;
use raft_core::{Entries, GroupId, HardState, LogId, LogIndex, NodeId, Segment, Write};

use crate::error::{RecordDamage, StorageError};

/// Durable logs and hard states of all groups of a node.
///
/// One thread at a time uses it, nearly always the writer. Other threads read through clones of its [`StorageReader`].
///
/// # Rules
///
/// - Writes of a group become durable in the order in which they were given, and each one entirely or not at all.
/// - A write is refused with [`StorageError::BadWrite`] when it would do any of the following. No correct caller does:
///   a store that accepted such a write would turn a caller's defect into lost data. [`advance`](crate::advance) makes
///   these checks.
///   - Leave a gap in the log, or truncate it at its start or before.
///   - Move the start of the log back, or change the term of the entry there.
///   - Lower a term, of the log or of the hard state.
///   - Append an entry, or begin the log after one, whose term is above the hard state's.
///   - Change or withdraw a vote within a term.
///   - Append an entry of kind `Membership` whose payload is not a membership.
///   - Address a deleted group.
/// - Entries before the start of the log ([`Write::log_start`](raft_core::Write::log_start)) are never returned again,
///   even if their space is freed later. The new start becomes durable together with the rest of its write.
/// - After any error of [`write`](Storage::write) the storage is *poisoned*: every later call of it fails with
///   [`StorageError::Poisoned`]. A failed sync must not be tried again, since the operating system may have marked
///   the pages clean.
pub trait Storage: Send + 'static {
    /// The reader that goes with this storage.
    type Reader: StorageReader;

    /// Returns the group's hard state and the state of its log; the defaults for a group that was never written to.
    ///
    /// All of it must be durable when this returns, including what a killed process had written but not synced: the
    /// core relies on it at once, and does not write it a second time.
    ///
    /// # Errors
    /// [`StorageError::Poisoned`] after a failed write; [`StorageError::Deleted`].
    fn recover(&mut self, group: GroupId) -> Result<RecoveredLog, StorageError>;

    /// Makes all of `batch` durable, in order, with one sync. Returns when it is on the disk.
    ///
    /// # Errors
    /// All are final: acknowledge nothing of this batch and stop the process.
    fn write(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError>;

    /// Whether a write takes only microseconds, because it waits for no disk.
    ///
    /// If so, the node writes on the thread of its event loop, which saves two thread switches for each write. The loop
    /// is blocked meanwhile, and also while the writer opens or deletes a group in this storage. So a wrong `true`
    /// delays heartbeats. `false`, the default, is always safe.
    fn is_prompt(&self) -> bool {
        false
    }

    /// A reader of this storage.
    fn reader(&self) -> Self::Reader;

    /// The groups in this storage, in ascending order: those that were ever written to or whose founders were pinned,
    /// except deleted ones.
    fn groups(&self) -> Vec<GroupId>;

    /// Random id of the data on this disk: the same after every restart, and a new one when everything was lost.
    ///
    /// Draw all 128 bits when the storage is created, and make them durable before this is first called. Other nodes
    /// know this one by the lower 64 bits.
    ///
    /// By default there is none, which fails the [conformance suite](crate::conformance). Then nobody notices when the
    /// node loses its disk. And a node that has joined a running group counts as a new one after each restart, and has
    /// no vote any more.
    fn incarnation(&self) -> Option<u128> {
        None
    }

    /// The voters with which a group began, if they were pinned.
    ///
    /// # Errors
    /// The storage is poisoned, or the stored founders are damaged.
    fn founders(&self, group: GroupId) -> Result<Option<Vec<NodeId>>, StorageError>;

    /// Pins the voters with which a group begins: the first call stores them durably, and every later call must name
    /// the same.
    ///
    /// Until the first change of members, the log does not say who the voters are. A node that is restarted with other
    /// voters before that, or with none, would begin a cluster of its own.
    ///
    /// # Errors
    /// [`StorageError::WrongFounders`] when the group began with other voters; then nothing has changed. Any other
    /// error is final.
    fn pin_founders(&mut self, group: GroupId, voters: &[NodeId]) -> Result<(), StorageError>;

    /// Durably deletes a group, and leaves a tombstone: from then on [`recover`](Storage::recover) fails with
    /// [`StorageError::Deleted`], for ever.
    ///
    /// Without the tombstone, the node could take part in the group again with its term and vote forgotten: vote twice
    /// in a term, or be counted for entries that it has lost. Returns `false` if nothing was ever stored of the group.
    /// By default deleting is not supported, and fails.
    ///
    /// # Errors
    /// All are final.
    fn delete(&mut self, group: GroupId) -> Result<bool, StorageError> {
        let _ = group;
        Err(StorageError::engine("delete a group", "this storage does not support it"))
    }

    /// Like [`delete`](Storage::delete), but keeps the group's term, its vote and the id of its last entry, so that it can
    /// be [readmitted](Storage::readmit). Until then it counts as deleted, and `delete` makes that final.
    ///
    /// A group that is deleted or vacated already stays as it is. By default this is `delete`.
    ///
    /// # Errors
    /// All are final.
    fn vacate(&mut self, group: GroupId) -> Result<bool, StorageError> {
        self.delete(group)
    }

    /// Durably takes back the tombstone of a [vacated](Storage::vacate) group. The group then has its term and its vote,
    /// an empty log, and an empty list of founders. Returns `false`, and changes nothing, if the group is not vacated.
    ///
    /// # Errors
    /// All are final.
    fn readmit(&mut self, group: GroupId) -> Result<bool, StorageError> {
        let _ = group;
        Ok(false)
    }

    /// The greatest last entry of the logs that a [readmitted](Storage::readmit) group has had here; [`LogId::ZERO`] for
    /// any other group. **The core must be told at every start**: see [`raft_core::Raft::having_deleted`].
    ///
    /// # Errors
    /// The storage is poisoned, or the stored value is damaged.
    fn former_last(&self, group: GroupId) -> Result<LogId, StorageError> {
        let _ = group;
        Ok(LogId::ZERO)
    }
}

/// What a store keeps of a [vacated](Storage::vacate) group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Remains {
    pub(crate) hard_state: HardState,
    pub(crate) last: LogId,
}

impl Remains {
    /// Those of a group in `storage`; `None` if it is deleted or vacated already.
    pub(crate) fn of(storage: &mut impl Storage, group: GroupId) -> Result<Option<Remains>, StorageError> {
        let log = match storage.recover(group) {
            Err(StorageError::Deleted { .. }) => return Ok(None),
            log => log?,
        };
        // A group that has returned may not have caught up with its former log.
        Ok(Some(Remains { hard_state: log.hard_state, last: log.last().max(storage.former_last(group)?) }))
    }
}

/// Reads stored entries, from any thread, while the writer goes on.
pub trait StorageReader: Clone + Send + Sync + 'static {
    /// The entries `first ..= last`, as far as they are in the log. Stops before `max_bytes` (headers included) would be exceeded, but
    /// delivers at least one entry. Empty when `first` is not, or not any more, in the log.
    ///
    /// # Errors
    /// The log is damaged, or cannot be read.
    fn entries(
        &self,
        group: GroupId,
        first: LogIndex,
        last: LogIndex,
        max_bytes: usize,
    ) -> Result<Entries, StorageError>;
}

/// The answer to [`StorageReader::entries`], while it is being collected.
pub(crate) struct CollectedEntries {
    pub(crate) entries: Entries,
    group: GroupId,
    first: LogIndex,
    last: LogIndex,
    /// Bytes that still fit. Kept here, since adding up thousands of segments for each new one would take long.
    free: usize,
}

impl CollectedEntries {
    pub(crate) fn new(group: GroupId, first: LogIndex, last: LogIndex, max_bytes: usize) -> Self {
        CollectedEntries { entries: Entries::new(), group, first, last, free: max_bytes }
    }

    /// Takes the wanted entries of the log's next segment while they fit, but at least one in all. Returns whether the
    /// reader is to go on with the segment after it: there is room left, and `last` is not reached.
    pub(crate) fn take(&mut self, segment: &Segment) -> Result<bool, StorageError> {
        let Some(wanted) = segment.slice(self.first, self.last) else { return Ok(false) };
        let head = wanted.prefix(self.free);
        if !self.entries.is_empty() && head.byte_len() > self.free {
            return Ok(false);
        }
        self.free = self.free.saturating_sub(head.byte_len());
        let more = head.len() == wanted.len() && self.free > 0 && head.last_index() < self.last;
        let (group, first) = (self.group, head.first_index());
        self.entries.push(head).map_err(|_| StorageError::Record { group, first, what: RecordDamage::Term })?;
        Ok(more)
    }
}
