//! Lets a task that checks the node again and again rest while nothing happens.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::NodeId;
use raft_node_runtime::RaftState;
use tokio::sync::watch;

use super::KvService;
use crate::commands::Progress;

pub struct ServiceChanges {
    progress: watch::Receiver<Progress>,
    state: watch::Receiver<RaftState>,
    addresses: watch::Receiver<BTreeMap<NodeId, String>>,
}

impl KvService {
    /// Call this before the first check, so that no change is missed.
    pub fn changes(&self) -> ServiceChanges {
        ServiceChanges {
            progress: self.store().progress(),
            state: self.raft().watch(),
            addresses: self.raft().addresses(),
        }
    }
}

impl ServiceChanges {
    /// Waits until the store has applied an entry with history, or the leader or the members have changed, since the
    /// last call returned. It waits for `pause` at least, so that a busy store does not wake the task for each batch.
    pub async fn next(&mut self, pause: Duration) {
        tokio::time::sleep(pause).await;
        tokio::select! {
            Ok(()) = self.progress.changed() => {}
            Ok(()) = self.state.changed() => {}
            Ok(()) = self.addresses.changed() => {}
            else => std::future::pending().await,
        }
    }
}
