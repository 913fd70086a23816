//! Keeps puts from filling the disk, with or without history. A node without space stops, and then nothing can be
//! deleted any more.
//!
//! So puts are refused while enough is left to write out what is in memory, and to compact log and store.

use std::sync::atomic::{AtomicI64, Ordering};

use raft_node_api::protocol::Response;
use raft_node_runtime::disk::UsedUp;
use tokio::sync::watch;

use super::leader::BUSY;

/// Space that a byte of a put takes at most: twice in the log, in the store, and in a compaction of the store.
pub(super) const COPIES: u64 = 4;

/// What may be written until the disks are measured again.
#[derive(Debug, Default)]
pub(super) struct Budget {
    bytes: AtomicI64,
    when_used_up: watch::Sender<UsedUp>,
}

impl Budget {
    /// Begins a new budget, with which no more than `space` bytes of the disks are taken.
    pub(super) fn renew(&self, space: u64, when_used_up: UsedUp) {
        self.when_used_up.send_if_modified(|old| std::mem::replace(old, when_used_up) != *old);
        self.bytes.store(i64::try_from(space.div_ceil(COPIES)).unwrap_or(i64::MAX), Ordering::Relaxed);
    }

    /// Whether puts are refused.
    pub(super) fn is_full(&self) -> bool {
        *self.when_used_up.borrow() != UsedUp::Wait
    }

    pub(super) fn when_used_up(&self) -> UsedUp {
        self.when_used_up.borrow().clone()
    }

    /// Changes when [`when_used_up`](Self::when_used_up) does.
    pub(super) fn watch(&self) -> watch::Receiver<UsedUp> {
        self.when_used_up.subscribe()
    }

    /// Counts a command of this `size`. Beyond the budget, one that `may_be_refused` gets the error as its response.
    pub(super) fn spend(&self, size: usize, may_be_refused: impl FnOnce() -> bool) -> Result<(), Response> {
        let size = i64::try_from(size).unwrap_or(i64::MAX);
        if self.bytes.fetch_sub(size, Ordering::Relaxed) > 0 || !may_be_refused() {
            return Ok(());
        }
        Err(match &*self.when_used_up.borrow() {
            UsedUp::Wait => BUSY,
            UsedUp::Refuse(why) | UsedUp::AtQuota(why) => Response::Refused { later: true, why: why.clone() },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_space_only_what_may_be_refused_is_refused() {
        let budget = Budget::default();
        budget.renew(0, UsedUp::Refuse("full".into()));
        assert_eq!(budget.spend(1, || true), Err(Response::Refused { later: true, why: "full".into() }));
        assert_eq!(budget.spend(1, || false), Ok(()));
    }

    #[test]
    fn a_burst_cannot_outrun_the_measurements_of_the_disk() {
        let budget = Budget::default();
        budget.renew(40_000, UsedUp::Wait);
        assert_eq!((0..100).filter(|_| budget.spend(1000, || true).is_ok()).count(), 10);
        assert_eq!(budget.spend(1000, || true), Err(BUSY));
    }
}
