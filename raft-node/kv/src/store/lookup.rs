//! The keys that encoded commands and queries concern, and whether a command finds them in memory.

use raft_node_api::kv::{check_key, key_of_usual_put};
use smallvec::SmallVec;

use super::KvStore;
use crate::buffer::AT_ONCE;
use crate::commands::{is_marked, key_of_put};
use crate::mvcc::Probe;
use crate::{Command, Query, auth};

/// The key that an encoded command concerns, in a session or not. A malformed one may have a key, too.
fn key_of_command(command: &[u8]) -> Option<&[u8]> {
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
    /// Looks for the keys of up to [`AT_ONCE`] encoded commands together, before these are applied.
    pub(super) fn prepare_for<'c>(&mut self, commands: impl Iterator<Item = &'c [u8]>) {
        if !self.mvcc.is_on() {
            return self.backend.prefetch_for_writes(commands.filter_map(key_of_command));
        }
        let key_of = |command| key_of_put(command).or_else(|| key_of_command(command));
        let keys: SmallVec<_, AT_ONCE> = commands.filter_map(|command| key_of(self.unwrap(command).1)).collect();
        self.backend.prefetch_for_writes(keys.iter().copied());
        self.mvcc.preload(&mut self.backend, keys.into_iter());
    }

    /// Whether an encoded command can be carried out without a look at the disk, or at all sessions. Not for certain: a
    /// block may leave the cache before the command is applied.
    pub(super) fn is_at_hand(&self, command: &[u8], probe: &mut Probe<'_>) -> bool {
        if key_of_usual_put(command).is_some() && !self.mvcc.is_on() {
            return true;
        }
        let command = self.unwrap(command).1;
        match without_session(command) {
            None if is_marked(command) => probe.command(command),
            None if auth::is_marked(command) => false,
            Some(Command::Put { key, .. } | Command::Delete { key } | Command::Cas { key, .. })
                if self.mvcc.is_on() =>
            {
                self.backend.is_short_and_cached(key, self.mvcc.feeds_previous())
            }
            Some(Command::Delete { key } | Command::Cas { key, .. }) => self.backend.is_key_at_hand(key),
            // When the table is full, all sessions are sorted now and then, to find the least recently used ones.
            Some(Command::Register) => false,
            Some(end @ Command::EndSession { .. }) => super::checksum::requested(end).is_none(),
            Some(Command::Put { .. } | Command::InSession { .. }) | None => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raft_core::{EntryKind, Segment, Term};
    use raft_node_api::{Replies, StateMachine};

    use super::*;
    use crate::buffer::{AT_ONCE, PREFETCHED};
    use crate::store::testing::open;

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
        let too_long = Query::Get { key: &[0; crate::MAX_KEY_BYTES + 1] }.encode();
        assert!(key_of_query(&too_long).is_none(), "it is not even hashed");
    }
}
