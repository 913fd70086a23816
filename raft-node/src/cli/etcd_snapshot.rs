//! `raft-node backup --format etcd`, and `raft-node restore` of a snapshot of etcd.

use std::io::BufWriter;
use std::path::Path;

use anyhow::{Context as _, Result};
use raft_node::Backup;
use raft_node::config::NodeConfig;
use raft_node_etcd::files::{Database, export};
use raft_node_kv::commands;
use raft_node_runtime::{NewBackup, Raise, Reserve, open_newest_snapshot, read_state};

use super::progress::{Progress, SNAPSHOT};
use crate::daemon::stopped;

/// Writes the newest snapshot of a node in etcd's format. `None` if there is none.
pub(super) fn write(data_dir: &Path, to: &Path, progress: Progress) -> Result<Option<Backup>> {
    let Some(snapshot) = open_newest_snapshot(data_dir)? else { return Ok(None) };
    let (last, mut state) = read_state(snapshot, data_dir)?;
    let backup = NewBackup::create(to)?;
    let folder = to.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let written = progress.of_reading(&[(SNAPSHOT, "reading the snapshot")], || {
        backup.finish_with(|file| {
            export(&mut state, folder, |size| {
                Reserve::least(folder)?.check(folder, size)?;
                Ok(BufWriter::with_capacity(256 << 10, file))
            })
        })
    });
    Ok(Some(Backup { last, bytes: written.with_context(|| format!("cannot write {}", to.display()))? }))
}

/// Also returns what the store has then.
pub(super) fn restore(config: &NodeConfig, file: &Path, raise: Raise) -> Result<(Backup, commands::Progress)> {
    let unusable = || format!("{}, a snapshot of etcd, cannot be restored, and nothing was changed", file.display());
    let mut database = Database::of_snapshot(file).with_context(unusable)?;
    database.raise(raise).with_context(unusable)?;
    let store = stopped::store(config)?;
    let stored = store.monitor().progress();
    let restored =
        stopped::node(config, store)?.restore_state(raise, |out| database.write_state(commands::new_cluster_id(), out));
    let last = restored.map_err(|error| stopped::explain(config, error))?;
    Ok((Backup { last, bytes: file.metadata()?.len() }, *stored.borrow()))
}
