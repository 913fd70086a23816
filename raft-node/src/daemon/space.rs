//! Keeps clients from filling the disk. A node without space stops, and then nothing can be deleted any more.
//!
//! So puts are refused while enough is left to write out what is in memory, and to compact log and store.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use raft_node::client::protocol::Response;
use raft_node::kv::Command;
use raft_node_cluster::monitoring::UsedUp;
use raft_node_kv::{auth, commands};
use tokio::sync::watch;

/// Room that a byte of a put takes at most: twice in the log, in the store, and in a compaction of that.
const COPIES: u64 = 4;
/// When a put that has come too fast is to be repeated.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Bytes that must stay free if the store needs `for_store`, and values have up to `max_value` bytes.
pub(super) fn needed_bytes(for_store: u64, max_value: usize) -> u64 {
    // The last put that a quota admits may exceed it.
    for_store.saturating_add(COPIES * max_value as u64)
}

/// What may be written until the disks are looked at again.
#[derive(Debug, Default)]
pub(super) struct Quota {
    bytes: AtomicI64,
    when_used_up: watch::Sender<UsedUp>,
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
    let command = auth::unwrap(command).1;
    if commands::is_marked(command) {
        return commands::decode(command).is_ok_and(|command: commands::Command| command.longest_value().is_some());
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
}
