//! The counters of a node and of its groups.

pub(crate) mod checks;
pub(crate) mod durations;
pub(crate) mod latency;
pub(crate) mod timings;

use std::collections::BTreeMap;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use raft_core::NodeId;
use raft_net::NetMetrics;
use raft_net::snapshot::SnapshotProgress;
use raft_storage::StorageMetrics;

use crate::base::metrics::durations::Durations;
use crate::base::metrics::timings::Timings;

/// Counters of a node's parts. `None` for a storage or transport that the user has provided.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// Counters of the log's storage.
    pub storage: Option<Arc<StorageMetrics>>,
    /// Counters of the network.
    pub net: Option<Arc<NetMetrics>>,
    /// Counters of a group's snapshots; only in the metrics of a group ([`Raft::metrics`](crate::Raft::metrics)).
    pub snapshots: Arc<SnapshotMetrics>,
    /// Messages that were dropped because they were for a group that is not open here.
    pub strays: Arc<AtomicU64>,
    /// Where the time of writes goes, if that is measured.
    pub timings: Option<Arc<Timings>>,
    /// How long the log's syncs take.
    pub syncs: Arc<Durations>,
    /// How long this node takes for an entry as the leader, until it is committed, applied and answered. A sample: one
    /// entry at a time in each group.
    pub commits: Arc<Durations>,
}

/// Snapshot counters of one group on this node since the group was opened, and the transfers under way.
#[derive(Debug, Default)]
pub struct SnapshotMetrics {
    pub(crate) made: AtomicU64,
    pub(crate) sent: AtomicU64,
    pub(crate) failed: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) restored: AtomicU64,
    pub(crate) compactions: AtomicU64,
    pub(crate) newest: AtomicU64,
    pub(crate) outgoing: Mutex<BTreeMap<NodeId, Arc<SnapshotProgress>>>,
    pub(crate) incoming: Mutex<BTreeMap<NodeId, Arc<SnapshotProgress>>>,
    pub(crate) unsent: Mutex<BTreeMap<NodeId, String>>,
    pub(crate) damage: Arc<tokio::sync::SetOnce<String>>,
}

/// The values of [`SnapshotMetrics`] at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotStats {
    /// Snapshot files that this node has made.
    pub made: u64,
    /// Snapshots that were sent completely.
    pub sent: u64,
    /// Snapshots for followers that could not be made, or whose transfer broke off. Each is tried again.
    pub failed: u64,
    /// Snapshots that were received completely.
    pub received: u64,
    /// Received snapshots from which the state machine was restored.
    pub restored: u64,
    /// How often the log was compacted.
    pub compactions: u64,
    /// Last log index in the newest snapshot file that was made here, restored, or found at the start; zero if there is
    /// none.
    pub newest: u64,
    /// Outgoing transfers, by receiver: bytes sent, and bytes in total (0 while the file is still being made).
    pub outgoing: BTreeMap<NodeId, (u64, u64)>,
    /// Incoming transfers, by sender: bytes received, and bytes in total (0 while the file is still being made).
    pub incoming: BTreeMap<NodeId, (u64, u64)>,
    /// Followers that did not get the last snapshot that they needed, with the reason.
    pub unsent: BTreeMap<NodeId, String>,
}

// No panic leaves what is behind its locks half changed.
impl UnwindSafe for SnapshotMetrics {}
impl RefUnwindSafe for SnapshotMetrics {}

impl SnapshotMetrics {
    /// What was wrong with the first snapshot file of this group that was found to be damaged, if one was.
    ///
    /// The group does without that file if it can. But a disk that has damaged one file may have damaged others, so
    /// consider replacing the node.
    pub fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    /// Waits until there is [damage](Self::damage).
    pub async fn damaged(&self) {
        self.damage.wait().await;
    }

    /// The values at present.
    pub fn snapshot(&self) -> SnapshotStats {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let under_way = |transfers: &Mutex<BTreeMap<NodeId, Arc<SnapshotProgress>>>| {
            transfers.lock().iter().map(|(&id, progress)| (id, progress.get())).collect()
        };
        SnapshotStats {
            made: get(&self.made),
            sent: get(&self.sent),
            failed: get(&self.failed),
            received: get(&self.received),
            restored: get(&self.restored),
            compactions: get(&self.compactions),
            newest: get(&self.newest),
            outgoing: under_way(&self.outgoing),
            incoming: under_way(&self.incoming),
            unsent: self.unsent.lock().clone(),
        }
    }
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
