//! A log whose writes a test can observe, block or fail.

use raft_core::{GroupId, NodeId, Write};
use raft_storage::{MemoryReader, MemoryStorage, RecoveredLog, Storage, StorageError};

use crate::machines::Gate;

/// A log in memory that passes a [`Gate`] before each write.
pub struct GatedLog {
    storage: MemoryStorage,
    gate: Gate,
    is_prompt: bool,
}

impl GatedLog {
    /// An empty log. If it [`is_prompt`](Storage::is_prompt), the node's loop writes it, and otherwise a thread.
    pub fn new(gate: &Gate, is_prompt: bool) -> GatedLog {
        GatedLog { storage: MemoryStorage::new(), gate: gate.clone(), is_prompt }
    }
}

impl Storage for GatedLog {
    type Reader = MemoryReader;

    fn recover(&mut self, group: GroupId) -> Result<RecoveredLog, StorageError> {
        self.storage.recover(group)
    }

    fn write(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        self.gate.pass().map_err(|error| StorageError::engine("sync", error))?;
        self.storage.write(batch)
    }

    fn is_prompt(&self) -> bool {
        self.is_prompt
    }

    fn reader(&self) -> MemoryReader {
        self.storage.reader()
    }

    fn groups(&self) -> Vec<GroupId> {
        self.storage.groups()
    }

    fn founders(&self, group: GroupId) -> Result<Option<Vec<NodeId>>, StorageError> {
        self.storage.founders(group)
    }

    fn pin_founders(&mut self, group: GroupId, voters: &[NodeId]) -> Result<(), StorageError> {
        self.storage.pin_founders(group, voters)
    }
}
