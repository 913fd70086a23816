//! A checksum of the store's replicated content, which all replicas compute at the same entry.
//!
//! That entry ends a session that no client can have. So every version accepts it, also on a full disk, and it changes
//! nothing.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, JoinHandle};

use bytes::Bytes;
use raft_core::LogId;
use raft_storage::background::yield_to_others;

use super::KvStore;
use crate::Command;
use crate::base::error::KvError;
use crate::base::monitor::Checksum;
use crate::commands::FIRST_CHECKSUM_SESSION;

impl Checksum {
    /// The command that has each replica compute a checksum. The `id` tells it from other requests.
    pub fn request(id: u32) -> Bytes {
        Command::EndSession { session: FIRST_CHECKSUM_SESSION + u64::from(id) }.encode()
    }
}

/// The id, if this command is a [request](Checksum::request).
pub(super) fn requested(command: Command<'_>) -> Option<u32> {
    let Command::EndSession { session } = command else { return None };
    session.checked_sub(FIRST_CHECKSUM_SESSION).map(|id| id as u32)
}

/// The thread that computes a checksum. It holds the database, so dropping this ends it, and waits for that.
pub(super) struct Computation {
    is_cancelled: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Computation {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        // If the thread has panicked, that has been printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Hasher {
    crc: u32,
    bytes: u64,
    is_cancelled: Arc<AtomicBool>,
}

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::other("it is not wanted any more"));
        }
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl KvStore {
    /// Begins the checksum of the state after the entry `at`, in the middle of a batch. An earlier one is given up.
    pub(super) fn begin_checksum(&mut self, id: u32, at: LogId) -> Result<(), KvError> {
        self.checksum = None;
        // As if the batch ended here. Sessions may have changed even if no key has.
        (self.applied, self.torn) = (at, false);
        self.backend.add_replay_bytes(1);
        // Before history is on, a node may or may not have stored that it is prepared for it.
        let cut = self.cut_with(self.mvcc.is_on());
        self.torn = true;
        let (cut, monitor, is_cancelled) = (cut?, self.monitor(), Arc::<AtomicBool>::default());
        let mut hasher = Hasher { crc: 0, bytes: 0, is_cancelled: is_cancelled.clone() };
        let begun = Checksum { id, index: at.index.0, value: None };
        monitor.set_checksum(Some(begun));
        let thread = Builder::new().name("kv-checksum".into()).spawn(move || {
            yield_to_others();
            let written = cut.write_to(&mut hasher).inspect_err(|error| tracing::warn!(%error, "no checksum is made"));
            let value = Some(hasher.bytes << 32 | u64::from(hasher.crc));
            monitor.set_checksum(written.ok().map(|()| Checksum { value, ..begun }));
        });
        match thread {
            Ok(thread) => self.checksum = Some(Computation { is_cancelled, thread: Some(thread) }),
            Err(error) => {
                tracing::warn!(%error, "no checksum is made");
                self.backend.monitor().set_checksum(None);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{EntryKind, Segment, Term};
    use raft_node_api::{Replies, StateMachine as _};
    use testkit::eventually_blocking;

    use super::*;
    use crate::commands;
    use crate::commands::Command as History;
    use crate::store::testing::open;

    fn put(key: &str, value: &str) -> Bytes {
        Command::Put { key: key.as_bytes(), value: value.as_bytes() }.encode()
    }

    /// Applies the commands in batches of this size, and calls `between` after each.
    fn checksum(commands: &[Bytes], batch: usize, between: impl Fn(&mut KvStore)) -> Checksum {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path());
        for commands in commands.chunks(batch) {
            let entries = Segment::pack(store.applied().next(), Term(1), EntryKind::Command, commands).unwrap();
            store.apply(&entries.into(), &mut Replies::new(false)).unwrap();
            between(&mut store);
        }
        eventually_blocking("a checksum", || store.monitor().checksum().is_some_and(|it| it.value.is_some()));
        store.monitor().checksum().unwrap()
    }

    #[test]
    fn it_covers_keys_and_sessions_up_to_its_entry_however_they_were_batched() {
        let of = |first: Bytes, batch| {
            checksum(&[first, Checksum::request(7), put("later", "value")], batch, |store| store.flush().unwrap())
        };
        let firsts = [put("key", "one"), put("key", "two"), Command::Register.encode(), Checksum::request(6)];
        let all = firsts.clone().map(|first| of(first, 1));
        assert_eq!(firsts.map(|first| of(first, 3)), all);
        assert!(
            all.iter().all(|it| (it.id, it.index) == (7, 2) && all.iter().filter(|other| *other == it).count() == 1)
        );
    }

    #[test]
    fn what_nodes_do_at_different_times_does_not_count() {
        let with = |first| checksum(&[first, put("key", "value"), Checksum::request(7)], 1, |_| ());
        assert_eq!(with(commands::encode(&History::Prepare)), with("passed over by version 0.1.0".into()));

        let [enable, compact] = [History::Enable { is_new: true }, History::Compact { revision: 4 }];
        let puts = ["a", "b", "c", "d"].map(|value| put("key", value));
        let commands =
            [&[commands::encode(&enable)], &puts[..], &[commands::encode(&compact), Checksum::request(7)]].concat();
        let swept = checksum(&commands, 1, |store| assert!(!store.sweep(4, false).unwrap()));
        assert_eq!(checksum(&commands, 1, |_| ()), swept);
    }
}
