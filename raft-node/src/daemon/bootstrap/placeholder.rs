//! The file `snap/db` and the empty folder `wal`, which supervisors of etcd take for the sign that a member has joined.
//!
//! The file is a short text. So etcd does not start on it, and no tool restores it.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use anyhow::{Context as _, Result};
use raft_net::durable;
use raft_node_etcd::files::{DATABASE, SNAP, WAL};

/// By this line the file is recognised. It must never change.
const FIRST_LINE: &str = "This is a placeholder of raft-node, and no database of etcd.\n";
const ADVICE: &str = "It has no data, so a copy of it is no backup. Use `etcdctl snapshot save`.\n";

/// Whether `snap/db` in the folder `member` is the placeholder.
pub(super) fn is_in(folder: &Path) -> Result<bool> {
    let path = folder.join(DATABASE);
    if !path.is_file() {
        return Ok(false);
    }
    let mut start = Vec::new();
    let read = File::open(&path).and_then(|file| file.take(FIRST_LINE.len() as u64).read_to_end(&mut start));
    read.with_context(|| format!("cannot read {}", path.display()))?;
    Ok(start == FIRST_LINE.as_bytes())
}

/// Durably makes the file and the folder where they are missing.
pub(super) fn write(folder: &Path) -> Result<()> {
    let write = || -> io::Result<()> {
        if !folder.join(DATABASE).try_exists()? {
            durable::create_dir_all(&folder.join(SNAP), 0o700)?;
            durable::write(&folder.join(DATABASE), [FIRST_LINE, ADVICE].concat(), durable::ORDINARY)?;
        }
        if !folder.join(WAL).try_exists()? {
            durable::create_dir_all(&folder.join(WAL), 0o700)?;
        }
        Ok(())
    };
    write().with_context(|| format!("cannot make `{DATABASE}` and `{WAL}` in {}", folder.display()))
}
