//! Keeps clients from filling the disk. A node without space stops, and then nothing can be deleted any more.
//!
//! So puts are refused while enough is left to write out what is in memory, and to compact log and store.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use raft_node::client::protocol::Response;
use raft_node::kv::{Command, history};
use raft_storage::StoreOptions;
use tokio::sync::watch;

/// Bytes that always stay free for the log, which allocates its files in advance and keeps two copies of new entries
/// for a while. On a disk of less than 2 GiB, an eighth of its size.
const FOR_THE_LOG: u64 = 256 << 20;
/// Room that a byte of a put takes at most: twice in the log, in the store, and in a compaction of that.
const COPIES: u64 = 4;
/// When a put that has come too fast is to be repeated.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// A file system at one moment, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Disk {
    pub(super) size: u64,
    pub(super) free: u64,
}

impl Disk {
    /// The file system of the data directory. If log and store have their own, the one with the least free space.
    pub(super) fn of(data_dir: &Path) -> io::Result<Disk> {
        let disk = |path: &Path| -> io::Result<Disk> {
            let found = rustix::fs::statvfs(path)?;
            let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
            Ok(match found.f_blocks {
                // It does not tell, like a tmpfs without a limit.
                0 => Disk { size: u64::MAX, free: u64::MAX },
                _ => Disk { size: bytes(found.f_blocks), free: bytes(found.f_bavail) },
            })
        };
        let parts = ["log", "kv"].into_iter().filter_map(|part| disk(&data_dir.join(part)).ok());
        parts.min_by_key(|disk| disk.free).map_or_else(|| disk(data_dir), Ok)
    }

    /// Bytes that must stay free if the store needs `for_store`, and values have up to `max_value` bytes.
    pub(super) fn reserve(self, for_store: u64, max_value: usize) -> u64 {
        // The last put that a quota admits may exceed it.
        FOR_THE_LOG.min(self.size / 8).saturating_add(for_store).saturating_add(COPIES * max_value as u64)
    }

    /// Makes the segments of a journal small enough for what this disk keeps free for the log.
    pub(super) fn fit(self, log: &mut StoreOptions) {
        log.journal.segment_bytes = log.journal.segment_bytes.min(self.size / 32);
    }
}

/// What may be written until the disks are looked at again.
#[derive(Debug, Default)]
pub(super) struct Quota {
    bytes: AtomicI64,
    when_used_up: watch::Sender<UsedUp>,
}

/// What becomes of puts beyond the quota.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum UsedUp {
    /// There will be another quota, or another leader, in a moment.
    #[default]
    Wait,
    /// There is no room, for this reason.
    Refuse(String),
}

impl Quota {
    /// Begins a new quota, with which no more than `room` bytes of the disks are taken.
    pub(super) fn renew(&self, room: u64, when_used_up: UsedUp) {
        self.when_used_up.send_replace(when_used_up);
        self.bytes.store(i64::try_from(room.div_ceil(COPIES)).unwrap_or(i64::MAX), Ordering::Relaxed);
    }

    /// Whether puts are refused.
    pub(super) fn is_full(&self) -> bool {
        *self.when_used_up.borrow() != UsedUp::Wait
    }

    /// Counts a command. Only those that store a value are ever refused, and only where `leads` says so: other nodes
    /// refer them to the leader.
    pub(super) fn admit(&self, command: &[u8], leads: impl FnOnce() -> bool) -> Result<(), Response> {
        let size = i64::try_from(command.len()).unwrap_or(i64::MAX);
        if self.bytes.fetch_sub(size, Ordering::Relaxed) > 0 || !stores_a_value(command) || !leads() {
            return Ok(());
        }
        Err(match &*self.when_used_up.borrow() {
            UsedUp::Wait => Response::Busy { retry_after: RETRY_AFTER },
            UsedUp::Refuse(why) => Response::Refused { later: true, why: why.clone() },
        })
    }
}

pub(super) fn stores_a_value(command: &[u8]) -> bool {
    if history::is_marked(command) {
        return history::decode(command).is_ok_and(|command: history::Command| command.longest_value().is_some());
    }
    let command = match Command::decode(command) {
        Ok(Command::InSession { command, .. }) => Command::decode(command),
        other => other,
    };
    matches!(command, Ok(Command::Put { .. } | Command::Cas { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_room_only_the_leader_refuses_and_only_what_stores_a_value() {
        let quota = Quota::default();
        quota.renew(0, UsedUp::Refuse("full".into()));
        let refused = Err(Response::Refused { later: true, why: "full".into() });
        for (command, expected) in [
            (Command::Put { key: b"k", value: b"v" }, &refused),
            (Command::Cas { key: b"k", expected: 0, value: b"v" }, &refused),
            (Command::Delete { key: b"k" }, &Ok(())),
        ] {
            let plain = command.encode();
            let in_session =
                Command::InSession { session: 1, serial: 1, first_unanswered: 1, command: &plain }.encode();
            for command in [plain.clone(), in_session] {
                assert_eq!(&quota.admit(&command, || true), expected);
                assert_eq!(quota.admit(&command, || false), Ok(()));
            }
        }
        assert_eq!(quota.admit(&Command::Register.encode(), || true), Ok(()));
    }

    #[test]
    fn a_burst_cannot_outrun_the_looks_at_the_disk() {
        let (quota, put) = (Quota::default(), Command::Put { key: b"k", value: &[0; 995] }.encode());
        assert_eq!(put.len(), 1000);
        quota.renew(40_000, UsedUp::Wait);
        assert_eq!((0..100).filter(|_| quota.admit(&put, || true).is_ok()).count(), 10);
        assert_eq!(quota.admit(&put, || true), Err(Response::Busy { retry_after: RETRY_AFTER }));
    }

    #[test]
    fn the_reserve_and_the_files_of_the_log_are_small_on_a_small_disk() {
        let [small, large] = [64 << 20, 1 << 40].map(|size| Disk { size, free: size });
        assert_eq!([small, large].map(|disk| disk.reserve(3 << 20, 1 << 20) >> 20), [15, 263]);
        let [mut on_small, mut on_large] = [(); 2].map(|()| StoreOptions::default());
        small.fit(&mut on_small);
        large.fit(&mut on_large);
        assert_eq!(on_large, StoreOptions::default());
        assert_eq!(on_small.journal.segment_bytes, 2 << 20);
    }
}
