//! Measures this node's disk for the monitor, and takes the monitor's verdict on the disks of the cluster.
//!
//! The one measurement serves the [budget](super::budget) of puts and, with history, the [space](super::space) for what
//! is replaced or deleted. For the latter the members exchange [reports](Report). Each ends with the newest
//! format that its node knows.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{NodeId, Status};
use raft_node_api::StateMachine as _;
use raft_node_runtime::disk::{Disk, Quota, UsedUp};

use super::KvService;
use super::budget::COPIES;
use super::space::{FreeSpace, Report};
use crate::KvStore;
use crate::base::identity::{FORMAT, SEPARATE_VALUES};
use crate::commands::{Phase, Progress};

const TOPIC: u8 = b'h';
/// Buffered bytes that hold no old values worth mentioning.
const LITTLE: u64 = 256 << 10;
/// Least time between two flushes of a store beyond its quota.
const FLUSH_EVERY: Duration = Duration::from_secs(1);

fn decode(report: Option<&Bytes>) -> Option<Report> {
    postcard::take_from_bytes(report?).ok().map(|(report, _)| report)
}

fn encode(report: Report) -> Bytes {
    // Numbers can always be encoded.
    postcard::to_vec(&(report, FORMAT)).unwrap_or_default().into()
}

/// The newest format that the sender of a report knows. Version 0.4.0 does not say.
fn newest_format(report: &[u8]) -> u32 {
    postcard::take_from_bytes::<(Report, u32)>(report).map_or(SEPARATE_VALUES, |((_, format), _)| format)
}

impl KvService {
    /// The newest format of each peer that has reported on its present connection.
    pub(super) fn reported_formats(&self) -> BTreeMap<NodeId, u32> {
        let reports = self.raft().reports().map_or_default(|reports| reports.on_topic(TOPIC).received());
        reports.into_iter().filter_map(|(id, report)| Some((id, newest_format(&report?)))).collect()
    }

    /// Returns the disk, and the free bytes that the store needs there.
    pub fn measure_disk(&self, data_dir: &Path, status: &Status) -> io::Result<(Disk, u64)> {
        // Before the disk: a buffer that is written out meanwhile counts twice, and not never.
        let before = self.progress();
        let needed = self.store().needed_without_leases();
        let is_flushed = self.store().buffered_bytes() <= LITTLE;
        let disk = Disk::of(data_dir)?;
        *self.disk.lock() = disk;
        if before.phase != Phase::Off || *self.is_switching.borrow() {
            // With history a delete takes space, until the old value's place is freed. So deletes get half of what is
            // kept free for the log.
            let spare = disk.free.saturating_sub(needed + disk.reserve(0) / 2);
            self.update_space(before, FreeSpace { free: disk.free, spare, is_flushed }, status);
        }
        // The last put that the budget admits may exceed it.
        let last_put = COPIES * self.rules.max_value_bytes as u64;
        let needed = needed + before.lease_reserve + last_put;
        self.reserve.store(disk.reserve(needed), Relaxed);
        Ok((disk, needed))
    }

    /// Lets puts take so many `bytes` of the cluster's disks until the next call, as far as the quota allows.
    pub fn limit_writes(&self, bytes: u64, when_used_up: UsedUp) {
        // The quota counts only one of the copies.
        let within_quota = self.quota().map_or(u64::MAX, |quota| quota.left().saturating_mul(COPIES));
        self.budget.renew(bytes.min(within_quota), when_used_up);
    }

    /// Values that are known to be obsolete do not count, although they are still in the files.
    pub fn quota(&self) -> Option<Quota> {
        let limit = self.rules.quota_bytes?;
        let advice = if self.progress().phase == Phase::On {
            "run `raft-node history compact`, also after deletes, or raise `storage.quota_bytes` (`--quota-backend-bytes`)"
        } else {
            "delete keys, or raise `storage.quota_bytes` (`--quota-backend-bytes`) on all nodes"
        };
        Some(Quota { advice, limit, used: self.store().size_in_use() })
    }

    /// What etcd's clients are told of the quota. Without one, that is the size that the disk allows the store.
    pub fn largest_size(&self) -> u64 {
        self.rules.quota_bytes.unwrap_or_else(|| {
            let (disk, store) = (*self.disk.lock(), self.store());
            store.size().saturating_add(disk.free.saturating_sub(self.reserve.load(Relaxed)))
        })
    }

    /// Has the store free all the space that it can if the disk `is_short`, or its files exceed the quota.
    pub fn set_short_of_space(&self, is_short: bool) {
        self.store().set_short_of_space(is_short || self.exceeds_quota());
    }

    /// Without inodes, nothing can be done about it.
    fn exceeds_quota(&self) -> bool {
        self.rules.quota_bytes.is_some_and(|limit| self.store().size() >= limit) && !self.disk.lock().is_out_of_inodes()
    }

    /// Has a store beyond its quota write out its buffer. Until then, its deletes free nothing.
    pub(super) async fn flush_beyond_quota(&self) {
        if self.rules.quota_bytes.is_none() {
            return;
        }
        loop {
            tokio::time::sleep(FLUSH_EVERY).await;
            if self.exceeds_quota()
                && self.store().buffered_bytes() > 0
                && self.raft().upkeep(KvStore::persist).await.is_err()
            {
                return;
            }
        }
    }

    /// How an operator regains space.
    pub fn advice_when_full(&self) -> &'static str {
        if self.progress().phase == Phase::On {
            "run `raft-node history compact`; if needed, delete keys and compact again, or add space"
        } else {
            "delete keys, or add space"
        }
    }

    fn update_space(&self, before: Progress, disk: FreeSpace, status: &Status) {
        let own = encode(Report { applied: before.index, disk });
        let connected = self.raft().reports().map_or_default(|reports| reports.on_topic(TOPIC).exchange(&own));
        let report_of = |id: &NodeId| decode(connected.get(id)?.as_ref());
        let voters = status.membership.voters();
        let others: Vec<_> = voters.iter().filter_map(report_of).collect();
        let present = voters.iter().filter(|id| **id == status.id || connected.contains_key(id)).count();
        let expendable = present.saturating_sub(voters.len() / 2 + 1);
        let is_short = self.budget.is_full() || self.store().is_short_of_space();
        self.leader.space.update(before, disk, &others, expendable, is_short);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_that_of_version_0_4_0_and_then_the_format() {
        let report = Report { applied: 1, disk: FreeSpace { free: 3, spare: 2, is_flushed: true } };
        let older = Bytes::from_static(&[1, 3, 2, 1]);
        assert!(encode(report).starts_with(&older));
        for (bytes, format) in [(older, SEPARATE_VALUES), (encode(report), FORMAT)] {
            assert_eq!((decode(Some(&bytes)), newest_format(&bytes)), (Some(report), format));
        }
    }
}
