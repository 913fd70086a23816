//! Notices damage that does not stop a node by itself.

use std::path::Path;

use raft_node::kv::KvMonitor;
use raft_node::{Damage, Raft};

use super::remedy::Damaged;

/// Returns only when the node must be stopped, with the reason.
pub(super) async fn watch(raft: &Raft, store: &KvMonitor, data_dir: &Path) -> anyhow::Error {
    loop {
        if let Err(error) = check(raft, store, data_dir) {
            return error;
        }
        tokio::select! {
            () = store.failed() => {}
            () = raft.metrics().snapshots.damaged() => {}
        }
    }
}

/// Checks that neither the store nor a snapshot has turned out to be damaged.
pub(super) fn check(raft: &Raft, store: &KvMonitor, data_dir: &Path) -> anyhow::Result<()> {
    store.check()?;
    let Some(cause) = raft.metrics().snapshots.damage() else { return Ok(()) };
    let cause = format!("{cause}; if you trust the disk, delete DAMAGED");
    Damage::record(data_dir, &cause);
    Err(Damaged(cause).into())
}
