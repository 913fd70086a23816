//! Reads a whole backup, in either format, to verify it and to tell what it holds.

use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use raft_core::LogId;
use raft_node_kv::export::export;
use raft_node_runtime::open_backup;

use crate::cli::progress::Progress;

#[derive(Clone, Copy)]
pub(super) struct Contents {
    pub(super) is_native: bool,
    /// `None` for the state of a `Replica`.
    pub(super) store: Option<Store>,
    pub(super) bytes: u64,
    /// The last entry of the log that the state contains. etcd's format does not tell.
    pub(super) last: Option<LogId>,
}

#[derive(Clone, Copy)]
pub(super) struct Store {
    /// Without history, the highest of any key.
    pub(super) revision: i64,
    pub(super) keys: usize,
}

/// Only the checksums are verified, unless the state `is_store`.
pub(super) fn file(path: &Path, is_store: bool, json: bool) -> Result<Contents> {
    let name = path.file_name().unwrap_or_default().as_bytes();
    Progress::new(json).of_reading(&[(name, "verifying the backup")], || read(path, is_store))
}

fn read(path: &Path, is_store: bool) -> Result<Contents> {
    let bytes = path.metadata().with_context(|| format!("cannot read {}", path.display()))?.len();
    if raft_node_etcd::files::Database::is_snapshot(path) {
        let database = raft_node_etcd::files::Database::of_snapshot(path)
            .with_context(|| format!("{}, a snapshot of etcd, cannot be used", path.display()))?;
        let store = Some(Store { revision: database.revision(), keys: database.keys() });
        return Ok(Contents { is_native: false, store, bytes, last: None });
    }
    let (meta, mut state) = open_backup(path)?;
    let mut keys = 0;
    let revision = is_store.then(|| read_store(&mut state, &mut keys));
    // The checksums come first: damage would pass for another kind of state.
    io::copy(&mut state, &mut io::sink())?;
    let revision = revision.transpose().with_context(|| {
        format!("{} is whole, but holds no key-value store: is it the backup of another program?", path.display())
    })?;
    let store = revision.map(|revision| Store { revision, keys });
    Ok(Contents { is_native: true, store, bytes, last: Some(meta.last) })
}

/// Counts the `keys`, and returns the revision.
fn read_store(state: &mut dyn Read, keys: &mut usize) -> io::Result<i64> {
    let (exported, values) = export(state, |_, _| {
        *keys += 1;
        Ok(())
    })?;
    values.finish()?;
    Ok(exported.revision)
}
