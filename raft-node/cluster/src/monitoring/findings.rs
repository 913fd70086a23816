//! The node that is monitored, and what the monitor has found.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use raft_core::NodeId;
use raft_net::TlsIdentity;
use raft_node_runtime::disk::{Disk, Quota};
use raft_node_runtime::repair::Repair;
use raft_node_runtime::{Checks, Raft};
use tokio::sync::watch;

use super::application::{Application, Plain};
use super::shards::{Overview, Shards};

/// What is known of a node before it starts.
pub(super) struct MonitoredNode {
    pub(super) id: NodeId,
    pub(super) cluster: String,
    pub(super) data_dir: PathBuf,
    /// Its certificate, as that is renewed.
    pub(super) tls: watch::Receiver<TlsIdentity>,
    pub(super) repair: Repair,
}

/// Why clients cannot use a node, apart from what [`Raft::not_ready`] knows.
#[derive(Clone, Debug, Default)]
pub(super) struct Problems {
    /// The first of all reasons.
    pub(super) first: Option<String>,
    /// The first that would remain if all disks had free space.
    pub(super) besides_space: Option<String>,
}

/// What the monitor has found at its last look.
#[derive(Debug, Default)]
pub(super) struct Look {
    pub(super) problems: Problems,
    pub(super) checks: Checks,
    /// The disk, and the bytes that must stay free on it; `None` before the first look.
    pub(super) disk: Option<(Disk, u64)>,
    /// The bytes that are left until the reserve or the quota is reached; `None` before the first look.
    pub(super) space_left: Option<u64>,
    /// Whether this node's disk is full while the others go on writing.
    pub(super) is_full_alone: bool,
    /// The quota of the state.
    pub(super) quota: Option<Quota>,
    /// Whether the disk counts as many times slower than those of the other voters.
    pub(super) is_disk_slow: bool,
    /// In seconds since 1970; `None` before the first look.
    pub(super) certificate_expires: Option<u64>,
}

impl Look {
    /// Whether the only problem is a lack of space that the cluster shares, or a leader that cannot serve.
    pub(super) fn has_only_shared_problem(&self) -> bool {
        self.problems.first.is_some() && self.problems.besides_space.is_none() && !self.is_full_alone
    }
}

/// The monitor writes these, and the client service, the exporter and the probes read them.
pub struct Findings {
    pub(super) node: MonitoredNode,
    /// There once the node has been launched.
    pub(super) application: OnceLock<Arc<dyn Application>>,
    /// There once the node has started.
    pub(super) raft: OnceLock<Raft>,
    /// There once a node with shards has opened its map.
    pub(super) shards: OnceLock<Arc<dyn Shards>>,
    pub(super) last: Mutex<Look>,
}

impl Findings {
    pub(super) fn new(node: MonitoredNode) -> Arc<Self> {
        Arc::new(Findings {
            node,
            application: OnceLock::new(),
            raft: OnceLock::new(),
            shards: OnceLock::new(),
            last: Mutex::default(),
        })
    }

    /// Has the node's `shards` monitored, too.
    pub fn add_shards(&self, shards: Arc<dyn Shards>) {
        self.shards.get_or_init(|| shards);
    }

    /// Until the node has been launched, an application that adds nothing.
    pub(super) fn application(&self) -> &dyn Application {
        self.application.get().map_or(&Plain, |application| &**application)
    }

    pub(super) fn overview(&self) -> Option<Overview> {
        self.shards.get().map(|shards| shards.overview())
    }

    pub(super) fn problems(&self) -> Problems {
        self.last.lock().problems.clone()
    }
}
