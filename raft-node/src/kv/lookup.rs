//! Finding a key: in the buffers, among what was read lately, in what RocksDB has in memory, or on the disk.

use rocksdb::{ErrorKind, ReadOptions, ReadTier};

use super::Command;
use super::layout::data_key;
use super::open::KvError;
use super::records::Change;
use super::store::KvStore;

/// Where a key is looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// The buffers, the values read lately, and what RocksDB has in memory: the thread of the node's loop need not wait
    /// for these.
    Memory,
    Disk,
}

pub(super) fn at_hand() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::BlockCache);
    options
}

fn is_out_of_reach(error: &rocksdb::Error) -> bool {
    error.kind() == ErrorKind::Incomplete
}

impl KvStore {
    /// Finds the newest revision and value of a key, and returns what `found` makes of them. `None`: they are beyond
    /// `reach`, which never happens with [`Reach::Disk`].
    ///
    /// `is_read`: a client reads the key, and may do so again, so the value is remembered.
    pub(super) fn look_up<T>(
        &mut self,
        key: &[u8],
        reach: Reach,
        is_read: bool,
        found: impl FnOnce(Option<(u64, &[u8])>) -> T,
    ) -> Result<Option<T>, KvError> {
        if let Some(change) = self.changed(key) {
            return Ok(Some(found(change.map(|stored| self.split(stored)).transpose()?)));
        }
        if let Some(known) = self.recent.get(key) {
            return Ok(Some(found(known.value())));
        }
        self.is_cold = false;
        data_key(self.space, key, &mut self.key);
        let stored = match reach {
            Reach::Disk => self.db.get_pinned(&self.key),
            Reach::Memory => self.db.get_pinned_opt(&self.key, &self.at_hand),
        };
        match stored {
            Err(error) if reach == Reach::Memory && is_out_of_reach(&error) => Ok(None),
            Err(error) => Err(self.database("reading a key", error)),
            Ok(stored) => {
                let value = stored.as_deref().map(|stored| self.split(stored)).transpose()?;
                if is_read {
                    self.recent.remember(key, value);
                }
                Ok(Some(found(value)))
            }
        }
    }

    /// The newest change of a key, if it is in one of the buffers.
    fn changed(&self, key: &[u8]) -> Option<Change<'_>> {
        self.active.get(key).or_else(|| self.flushing.as_ref()?.get(key))
    }

    /// Whether a command can be carried out without a look at the disk, or at all sessions. Not for certain: a block may
    /// leave the cache before the command is applied.
    pub(super) fn is_at_hand(&self, command: &Command<'_>) -> bool {
        match command {
            Command::Delete { key } | Command::Cas { key, .. } => {
                self.changed(key).is_some() || self.recent.get(key).is_some() || self.is_cached(key)
            }
            Command::InSession { command, .. } => {
                Command::decode_inner(command).map_or(true, |command| self.is_at_hand(&command))
            }
            Command::Put { .. } | Command::EndSession { .. } => true,
            // When the table is full, all sessions are sorted now and then, to find the least recently used ones.
            Command::Register => false,
        }
    }

    /// Whether RocksDB can tell about a key, also that there is none, from what it has in memory.
    fn is_cached(&self, key: &[u8]) -> bool {
        let mut name = Vec::new();
        data_key(self.space, key, &mut name);
        !self.db.get_pinned_opt(&name, &self.at_hand).is_err_and(|error| is_out_of_reach(&error))
    }
}
