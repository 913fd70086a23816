//! One limit for the logs of all groups of a node. No I/O.
//!
//! Each group's log may be as large as its state: to compact a shorter one would write more than it frees, here or at
//! a follower that then needs a snapshot. What a log has beyond that is its *excess*, and the budget limits the sum of
//! the excesses. Above the limit, the logs with the largest excess are compacted, whether their groups sleep or not.

use std::cmp::Reverse;

use raft_core::GroupId;

/// Default of the budget on a node with many groups. The log's files take a multiple of it.
const FOR_MANY_GROUPS: u64 = 128 << 20;
/// By default, the budget is at most this part of the disk.
const PART_OF_DISK: u64 = 16;
/// Compactions free this part of the budget at a time, so that the groups are seldom searched.
const PART_FREED: u64 = 8;

/// The budget of a node that was given none. A single group is otherwise limited by its snapshot policy.
pub(crate) fn default_limit(has_many_groups: bool, disk_bytes: u64) -> u64 {
    let for_disk = disk_bytes / PART_OF_DISK;
    if has_many_groups { for_disk.min(FOR_MANY_GROUPS) } else { for_disk }
}

/// The limit, and how much of it is used.
///
/// Invariant: `used` is the sum of the [`Charge`]s of all open groups.
#[derive(Debug)]
pub(crate) struct LogBudget {
    limit: u64,
    used: u64,
}

/// The excess with which a group counts in the budget.
#[derive(Debug, Default)]
pub(crate) struct Charge(u64);

impl LogBudget {
    pub(crate) fn new(limit: u64) -> Self {
        LogBudget { limit, used: 0 }
    }

    /// Replaces a group's `charge` by its present `excess`.
    pub(crate) fn charge(&mut self, charge: &mut Charge, excess: u64) {
        self.used = self.used - charge.0 + excess;
        charge.0 = excess;
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.used > self.limit
    }

    /// The groups whose logs are to be compacted, given the excess of each group.
    pub(crate) fn choose(&self, mut excesses: Vec<(GroupId, u64)>) -> Vec<GroupId> {
        let goal = self.limit - self.limit / PART_FREED;
        let mut left: u64 = excesses.iter().map(|(_, excess)| excess).sum();
        excesses.sort_unstable_by_key(|&(group, excess)| (Reverse(excess), group));
        let mut chosen = Vec::new();
        for (group, excess) in excesses {
            if left <= goal {
                break;
            }
            chosen.push(group);
            left -= excess;
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_depends_on_the_disk_and_the_groups() {
        let cases = [(true, 64, 4), (true, 1024, 64), (true, 1 << 20, 128), (false, 64, 4), (false, 1 << 20, 1 << 16)];
        for (has_many_groups, disk_mib, limit_mib) in cases {
            assert_eq!(default_limit(has_many_groups, disk_mib << 20), limit_mib << 20);
        }
    }

    #[test]
    fn the_largest_logs_are_compacted_until_an_eighth_is_free() {
        let cases: [(u64, &[u64], &[u64]); 5] = [
            (80, &[30, 40], &[]),
            (80, &[1, 90, 2], &[1]),
            (80, &[9; 9], &[0, 1]),
            (80, &[60, 5, 70, 65], &[2, 3]),
            (0, &[0, 3, 0, 4], &[3, 1]),
        ];
        for (limit, excesses, expected) in cases {
            let chosen = LogBudget::new(limit).choose((0..).map(GroupId).zip(excesses.iter().copied()).collect());
            assert!(chosen.iter().map(|group| &group.0).eq(expected), "{excesses:?}: {chosen:?}");
        }
    }

    #[test]
    fn a_group_counts_once_with_its_last_excess() {
        let mut budget = LogBudget::new(100);
        let [mut first, mut second] = <[Charge; 2]>::default();
        budget.charge(&mut first, 70);
        budget.charge(&mut first, 60);
        budget.charge(&mut second, 40);
        assert!(!budget.is_exceeded());
        budget.charge(&mut second, 41);
        assert!(budget.is_exceeded());
        budget.charge(&mut first, 0);
        assert!(!budget.is_exceeded());
    }
}
