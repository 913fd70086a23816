//! What a data directory tells `backup` of whether its state may be old.

use std::path::Path;

use raft_node::{Damage, Divergence};
use raft_node_cluster::monitoring::stale::{CUT_OFF_AFTER, read};
use raft_node_runtime::layout;

/// Why the state in this data directory may be old, if it may. Gives a node that has just found a leader the time to
/// say so.
pub(super) fn lasting(data_dir: &Path) -> Option<String> {
    if let Err(divergence) = Divergence::check(data_dir) {
        return Some(format!("it has stopped, since {}", divergence.cause));
    }
    let damage = [data_dir.to_owned(), data_dir.join(layout::KV)].into_iter().find_map(|dir| Damage::check(&dir).err());
    if let Some(damage) = damage {
        return Some(format!("it has stopped, since {damage}"));
    }
    read(data_dir)?;
    std::thread::sleep(CUT_OFF_AFTER);
    read(data_dir)
}
