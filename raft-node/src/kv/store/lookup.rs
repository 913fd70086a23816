//! Finding a key: in the buffers, among what was read lately, in what RocksDB has in memory, or on the disk.

use raft_node_api::kv::{check_key, key_of_usual_put};
use rocksdb::{ErrorKind, ReadOptions, ReadTier};

use super::KvStore;
use crate::kv::base::error::KvError;
use crate::kv::buffer::records::Change;
use crate::kv::db::layout::{data_key, group_key};
use crate::kv::db::record::Record;
use crate::kv::history::is_marked;
use crate::kv::{Command, Query};

/// Where a key is looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// The buffers, the values read lately, and what RocksDB has in memory: the thread of the node's loop need not wait
    /// for these.
    Memory,
    Disk,
}

/// In bytes.
const SHORT_RECORD: usize = 16 << 10;

pub(super) fn at_hand() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::BlockCache);
    options
}

fn is_out_of_reach(error: &rocksdb::Error) -> bool {
    error.kind() == ErrorKind::Incomplete
}

/// The key that an encoded command concerns, in a session or not. A malformed one may have a key, too.
pub(super) fn key_of_command(command: &[u8]) -> Option<&[u8]> {
    key_of_usual_put(command).or_else(|| Some(without_session(command)?.key_and_value()?.0))
}

/// What an encoded command does, be it in a session or not. `None` if it is malformed.
fn without_session(command: &[u8]) -> Option<Command<'_>> {
    match Command::decode(command).ok()? {
        Command::InSession { command, .. } => Command::decode_inner(command).ok(),
        command => Some(command),
    }
}

/// The key of an encoded get, unless that will be refused.
#[inline]
pub(super) fn key_of_query(query: &[u8]) -> Option<&[u8]> {
    /// Number of the variant.
    const GET: u8 = 0;
    match query {
        // The usual get, whose key has a length of one byte. It is looked at twice, so it is worth a shortcut.
        [GET, length @ 1..0x80, key @ ..] if key.len() == usize::from(*length) => Some(key),
        _ => match Query::decode(query) {
            Ok(Query::Get { key }) => check_key(key).is_ok().then_some(key),
            _ => None,
        },
    }
}

impl KvStore {
    /// [`look_up`](Self::look_up), with the record decoded.
    pub(super) fn look_up_record<T>(
        &mut self,
        key: &[u8],
        reach: Reach,
        is_read: bool,
        found: impl FnOnce(Option<Record<'_>>) -> T,
    ) -> Result<Option<T>, KvError> {
        let decoded = self.look_up(key, reach, is_read, |parts| match parts {
            None => Some(found(None)),
            Some((first, rest)) => Record::of_parts(first, rest).map(|record| found(Some(record))),
        })?;
        decoded.map(|decoded| decoded.ok_or_else(|| self.damaged("a value without a revision"))).transpose()
    }

    /// Finds the newest record of a key, as its first number and the rest, and returns what `found` makes of them. `None`: they are beyond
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

    /// Whether an encoded command can be carried out without a look at the disk, or at all sessions. Not for certain: a
    /// block may leave the cache before the command is applied.
    pub(super) fn is_at_hand(&self, command: &[u8]) -> bool {
        if key_of_usual_put(command).is_some() && !self.history.is_on() {
            return true;
        }
        match without_session(command) {
            None if is_marked(command) => self.is_history_at_hand(command),
            Some(Command::Put { key, .. } | Command::Delete { key } | Command::Cas { key, .. })
                if self.history.is_on() =>
            {
                self.is_short_and_cached(key)
            }
            Some(Command::Delete { key } | Command::Cas { key, .. }) => self.is_key_at_hand(key),
            // When the table is full, all sessions are sorted now and then, to find the least recently used ones.
            Some(Command::Register) => false,
            Some(end @ Command::EndSession { .. }) => super::checksum::requested(end).is_none(),
            Some(Command::Put { .. } | Command::InSession { .. }) | None => true,
        }
    }

    fn is_key_at_hand(&self, key: &[u8]) -> bool {
        self.cached_length(key).is_some()
    }

    /// Whether history can copy a key's record in microseconds.
    pub(super) fn is_short_and_cached(&self, key: &[u8]) -> bool {
        self.cached_length(key).is_some_and(|length| length <= SHORT_RECORD)
    }

    /// The value of a key under one of history's tags.
    pub(super) fn tagged(&self, tag: u8, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        match self.active.tagged.get(tag, key).or_else(|| self.flushing.as_ref()?.tagged.get(tag, key)) {
            Some(change) => Ok(change.map(<[u8]>::to_vec)),
            None => self.tagged_in_database(tag, key),
        }
    }

    /// The value of a key under any tag, whatever the buffers have.
    pub(super) fn tagged_in_database(&self, tag: u8, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.db.get([&group_key(self.space, tag), key].concat()).map_err(|e| self.database("reading a key", e))
    }

    /// The length of a key's record, or 0 if there is none. `None`: only the disk can tell.
    fn cached_length(&self, key: &[u8]) -> Option<usize> {
        if let Some(change) = self.changed(key) {
            return Some(change.map_or(0, <[u8]>::len));
        }
        if let Some(known) = self.recent.get(key) {
            return Some(known.value().map_or(0, |(_, rest)| rest.len()));
        }
        let mut name = Vec::new();
        data_key(self.space, key, &mut name);
        match self.db.get_pinned_opt(&name, &self.at_hand) {
            Err(error) if is_out_of_reach(&error) => None,
            found => Some(found.ok().flatten().map_or(0, |stored| stored.len())),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raft_core::{EntryKind, Segment, Term};

    use super::*;
    use crate::kv::buffer::{AT_ONCE, PREFETCHED};
    use crate::kv::store::testing::open;
    use crate::{Replies, StateMachine};

    fn put(key: usize) -> Bytes {
        Command::Put { key: &key.to_be_bytes(), value: b"value" }.encode()
    }

    /// Returns the number of records in each prefetch.
    fn apply(store: &mut KvStore, commands: &[Bytes]) -> Vec<usize> {
        let entries = Segment::pack(store.applied().next(), Term(1), EntryKind::Command, commands).unwrap().into();
        store.apply(&entries, &mut Replies::new(false)).unwrap();
        PREFETCHED.take()
    }

    #[test]
    fn the_records_of_a_batch_are_prefetched_a_few_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let store = &mut open(dir.path());
        let mut commands: Vec<_> = (0..2 * AT_ONCE + 5).map(put).collect();
        assert_eq!(apply(store, &commands), [0; 3], "the keys are new");
        commands[0] = Command::InSession { session: 1, serial: 1, first_unanswered: 1, command: &put(0) }.encode();
        commands[AT_ONCE] = "no command".into();
        assert_eq!(apply(store, &commands), [AT_ONCE, AT_ONCE - 1, 5]);
        assert!(apply(store, &[put(1)]).is_empty(), "a lone command has no other to wait with");
    }

    #[test]
    fn the_shortcut_finds_the_key_that_decoding_does() {
        for length in [0, 1, 127, 128, 129, 256, 300] {
            let get = Query::Get { key: &vec![1; length] }.encode();
            let others = [1, 2].map(|variant| [&[variant], &get[1..]].concat());
            let queries = [get.to_vec(), get[..get.len() - 1].to_vec(), [&get[..], &[0]].concat()];
            for query in queries.iter().chain(&others) {
                let decoded = if let Ok(Query::Get { key }) = Query::decode(query) { Some(key) } else { None };
                assert_eq!(key_of_query(query), decoded.filter(|key| !key.is_empty()), "{query:?}");
            }
        }
    }

    #[test]
    fn the_records_of_gets_are_prefetched() {
        let dir = tempfile::tempdir().unwrap();
        let store = &mut open(dir.path());
        apply(store, &[put(1), put(2), put(3)]);
        let get = |key: usize| Query::Get { key: &key.to_be_bytes() }.encode();
        let scan = Query::Scan { start: &3usize.to_be_bytes(), end: None, limit: 1 }.encode();
        store.prefetch(&[&get(1), b"no query", b"", &scan, &get(2), &get(4)]);
        assert_eq!(PREFETCHED.take(), [2]);
        let too_long = Query::Get { key: &[0; crate::kv::MAX_KEY_BYTES + 1] }.encode();
        assert!(key_of_query(&too_long).is_none(), "it is not even hashed");
    }
}
