//! What commands and queries may cost.

use serde::{Deserialize, Serialize};

use super::{Command, KeyValue, Op, Put, Txn};
use crate::MAX_VALUE_BYTES;

/// Most work of a transaction, in bytes. Each key that it passes counts as [`KEY_WORK`] besides its size, and each
/// search as [`SEARCH_WORK`]. Other requests wait meanwhile, unless the transaction cannot write.
pub const MAX_WORK: u64 = 1 << 30;
/// The work of a few milliseconds. Transactions that write and need more run one at a time.
pub const BRIEF_WORK: u64 = 8 << 20;
/// The work of a read that is not worth another thread: some two dozen values, or five hundred keys without them.
const SHORT_WORK: u64 = 256 << 10;
/// The same for a read that wants so few keys that its work is counting. It passes up to a block of keys at each end
/// of its range, and giving up halfway would double that work.
const SHORT_COUNT: u64 = 5 * SHORT_WORK;
const FEW_KEYS: u64 = 16;
pub const KEY_WORK: u64 = 512;
pub const SEARCH_WORK: u64 = 8 << 10;

/// Most bytes of a reply. It may have to go to another node, and those take 64 MiB.
pub(crate) const MAX_REPLY: usize = 60 << 20;

/// Most [bytes](change_bytes) of the keys of a lease. They are all deleted in one revision.
pub const MAX_LEASE_BYTES: u64 = 256 << 20;

/// Most comparisons and operations of a transaction whose cost is estimated without the store, or that the node's loop
/// carries out.
pub(crate) const FEW_OPERATIONS: usize = 16;

/// What it takes to replace or delete a key and a value of these lengths: history has the key three times.
pub fn change_bytes(key: usize, value: usize) -> u64 {
    (3 * (key + KeyValue::OVERHEAD) + value) as u64
}

/// What a command takes at most, whichever branches it takes. In bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cost {
    /// New values, and the old ones that history copies.
    pub written: u64,
    /// What it adds to leases.
    pub leased: u64,
    /// The size of the largest of these leases afterwards.
    pub largest_lease: u64,
}

impl Cost {
    /// The cost if each key has the longest value, and each lease is as large as the `largest_lease`. `None` if only
    /// the store can tell, because the command has ranges or many keys. The end of a lease counts as nothing.
    pub fn worst(command: &Command, largest_lease: u64) -> Option<Cost> {
        let mut cost = Cost::default();
        match command {
            Command::Put(put) => cost.add_worst_put(put),
            Command::Txn(txn) if txn.is_short() => {
                for op in txn.ops() {
                    match op {
                        Op::Put(put) => cost.add_worst_put(put),
                        Op::Delete { keys, .. } => cost.written += change_bytes(keys.start.len(), MAX_VALUE_BYTES),
                        Op::Range(_) | Op::Txn(_) => {}
                    }
                }
            }
            Command::Txn(_) => return None,
            _ => {}
        }
        if cost.leased > 0 {
            cost.largest_lease = largest_lease + cost.leased;
        }
        Some(cost)
    }

    fn add_worst_put(&mut self, put: &Put) {
        let value = if put.keeps_value { MAX_VALUE_BYTES } else { put.value.len() };
        self.written += change_bytes(put.key.len(), MAX_VALUE_BYTES + value);
        if put.lease != 0 || put.keeps_lease {
            self.leased += change_bytes(put.key.len(), value);
        }
    }
}

impl Command {
    /// Whether a put in it copies the value that its key has.
    pub fn keeps_a_value(&self) -> bool {
        match self {
            Command::Put(put) => put.keeps_value,
            Command::Txn(txn) => txn.keeps_a_value(),
            _ => false,
        }
    }

    /// Its comparisons and reads, without those of nested transactions.
    pub fn reads(&self) -> usize {
        let Command::Txn(txn) = self else { return 0 };
        txn.compare.len() + txn.ops().filter(|op| matches!(op, Op::Range(_))).count()
    }
}

impl Txn {
    /// Those of nested transactions do not count.
    pub(crate) fn has_many_operations(&self) -> bool {
        self.compare.len() + self.success.len() + self.failure.len() > FEW_OPERATIONS
    }

    /// Whether it names only a few single keys.
    fn is_short(&self) -> bool {
        !self.has_many_operations()
            && self.compare.iter().all(|compare| compare.keys.is_one())
            && self.ops().all(|op| match op {
                Op::Range(range) => range.keys.is_one(),
                Op::Delete { keys, .. } => keys.is_one(),
                Op::Put(_) => true,
                Op::Txn(_) => false,
            })
    }

    /// The work after which the store's own thread gives up a transaction that cannot write.
    pub(crate) fn short_work(&self) -> u64 {
        let only_counts = |op: &Op| {
            let Op::Range(range) = op else { return false };
            range.count_only || range.is_page() && range.limit <= FEW_KEYS && !range.has_filter()
        };
        if self.compare.is_empty() && self.ops().all(only_counts) { SHORT_COUNT } else { SHORT_WORK }
    }

    /// Whether such a transaction may be within its [short work](Self::short_work), if the store has this revision.
    pub(crate) fn may_be_short(&self, revision: i64) -> bool {
        !self.has_many_operations()
            && self.ops().all(|op| match op {
                Op::Range(range) => range.keys.is_one() || !(1..revision).contains(&range.revision),
                Op::Txn(nested) => nested.may_be_short(revision),
                Op::Put(_) | Op::Delete { .. } => true,
            })
    }

    fn keeps_a_value(&self) -> bool {
        self.ops().any(|op| match op {
            Op::Put(put) => put.keeps_value,
            Op::Txn(txn) => txn.keeps_a_value(),
            Op::Range(_) | Op::Delete { .. } => false,
        })
    }
}
