//! Measures this node's disk for the monitor, and takes the monitor's verdict on the disks of the cluster.
//!
//! The one measurement serves the [budget](super::budget) of puts and, with history, the [space](super::space) for what
//! is replaced or deleted. For the latter the members exchange [reports](Report).

use std::io;
use std::path::Path;

use bytes::Bytes;
use raft_core::{NodeId, Status};
use raft_node_cluster::disk::{Disk, UsedUp};

use super::KvService;
use super::budget::COPIES;
use super::space::{FreeSpace, Report};
use crate::commands::{Phase, Progress};

const TOPIC: u8 = b'h';
/// Buffered bytes that hold no old values worth mentioning.
const LITTLE: u64 = 256 << 10;

fn decode(report: Option<&Bytes>) -> Option<Report> {
    postcard::take_from_bytes(report?).ok().map(|(report, _)| report)
}

impl KvService {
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
        Ok((disk, needed + before.lease_reserve + last_put))
    }

    /// Lets puts take so many `bytes` of the cluster's disks until the next call.
    pub fn limit_writes(&self, bytes: u64, when_used_up: UsedUp) {
        self.budget.renew(bytes, when_used_up);
    }

    /// How an operator regains space.
    pub fn advice_when_full(&self) -> &'static str {
        if self.progress().phase == Phase::On {
            "to regain space, run `raft-node history compact` (or `etcdctl compaction`); if that is not enough, delete \
             keys and compact again, or add space"
        } else {
            "to regain space, delete keys, or add space"
        }
    }

    fn update_space(&self, before: Progress, disk: FreeSpace, status: &Status) {
        // Numbers can always be encoded.
        let own = postcard::to_stdvec(&Report { applied: before.index, disk }).unwrap_or_default().into();
        let connected = self.raft().reports().map(|reports| reports.on_topic(TOPIC).exchange(&own)).unwrap_or_default();
        let report_of = |id: &NodeId| decode(connected.get(id)?.as_ref());
        let voters = status.membership.voters();
        let others: Vec<_> = voters.iter().filter_map(report_of).collect();
        let present = voters.iter().filter(|id| **id == status.id || connected.contains_key(id)).count();
        let expendable = present.saturating_sub(voters.len() / 2 + 1);
        let is_short = self.budget.is_full() || self.store().is_short_of_space();
        self.leader.space.update(before, disk, &others, expendable, is_short);
    }
}
