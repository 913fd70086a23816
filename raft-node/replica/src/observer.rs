//! What a replica adds to the monitoring of its node.

use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use raft_core::Status;
use raft_node_cluster::monitoring::Application;
use raft_node_runtime::{Checks, Raft};

use crate::state::long_work::Work;
use crate::state::shared::Shared;

pub(super) struct Observer {
    shared: Arc<Shared>,
    /// Which snapshot is damaged, once the scrub or a transfer has found one.
    damage: OnceLock<String>,
}

impl Observer {
    pub(super) fn new(shared: Arc<Shared>) -> Arc<Self> {
        Arc::new(Observer { shared, damage: OnceLock::new() })
    }
}

impl Application for Observer {
    fn observe(&self, raft: &Raft, _: &Status, _: &Checks) {
        if let Some(cause) = raft.metrics().snapshots.damage() {
            self.damage.get_or_init(|| cause.to_owned());
        }
    }

    fn local_problem(&self, _: SystemTime) -> Option<String> {
        let cause = self.damage.get()?;
        Some(format!("{cause}. If you trust the disk, make a new snapshot, and then restart the node"))
    }

    fn program_error(&self) -> Option<&'static str> {
        self.shared.ignored_deadline.problem()
    }

    fn computes_checksum(&self) -> bool {
        self.shared.work.is_at(Work::Checksum)
    }

    fn is_at_work(&self) -> bool {
        self.shared.work.is_in_call()
    }

    fn lacks(&self) -> Option<String> {
        self.shared.not_ready()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.shared.counters()
    }
}
