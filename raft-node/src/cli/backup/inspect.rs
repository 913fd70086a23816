//! Reads a whole backup, in either format, to verify it and to tell what it holds.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use raft_core::LogId;
use raft_node_etcd::files::Database;
use raft_node_kv::export::export;
use raft_node_runtime::{Provenance, read_backup};

use crate::cli::backup_file::{self, STDIN};
use crate::cli::progress::{Counted, Progress};

const STEP: &str = "verifying the backup";

pub(super) struct Contents {
    pub(super) is_native: bool,
    /// `None` for the state of another state machine, such as a `Replica`. Only its checksums are verified.
    pub(super) store: Option<Store>,
    pub(super) bytes: u64,
    /// The last entry of the log that the state contains. etcd's format does not tell.
    pub(super) last: Option<LogId>,
    pub(super) provenance: Option<Provenance>,
}

#[derive(Clone, Copy)]
pub(super) struct Store {
    /// Without history, the highest of any key.
    pub(super) revision: i64,
    pub(super) keys: usize,
}

pub(super) fn file(path: &Path, json: bool) -> Result<Contents> {
    let name = path.display();
    let unreadable = || format!("cannot read {name}");
    // Before it is opened, which waits for the writer of a named pipe.
    let is_file = path.metadata().with_context(unreadable)?.is_file();
    ensure!(is_file, "{name} is not a regular file\nTo read a backup from standard input, give `-`.");
    if Database::is_snapshot(path) {
        return etcd(path, path, json);
    }
    native(File::open(path).with_context(unreadable)?, path, json)
}

pub(super) fn stdin(json: bool) -> Result<Contents> {
    let mut input = backup_file::stdin()?;
    let start = Database::read_start(&mut input).context("cannot read standard input")?;
    let whole = start.as_slice().chain(input);
    if !Database::begins_snapshot(&start) {
        return native(whole, STDIN.as_ref(), json);
    }
    // The pages of etcd's format cannot be read in the order in which they arrive.
    let dir = tempfile::tempdir().context("cannot create a temporary directory")?;
    let copy = backup_file::spool(whole, dir.path(), json)?;
    etcd(copy.part(), STDIN.as_ref(), json)
}

/// Errors call the file by this `name`.
fn etcd(path: &Path, name: &Path, json: bool) -> Result<Contents> {
    let steps = [(path.file_name().unwrap_or_default().as_bytes(), STEP)];
    let database = Progress::new(json)
        .of_reading(&steps, || Database::of_snapshot(path))
        .with_context(|| format!("{}, a snapshot of etcd, cannot be used", name.display()))?;
    let store = Some(Store { revision: database.revision(), keys: database.keys() });
    Ok(Contents { is_native: false, store, bytes: path.metadata()?.len(), last: None, provenance: None })
}

fn native(backup: impl Read, name: &Path, json: bool) -> Result<Contents> {
    let mut backup = Counted::new(backup, STEP, json);
    let (meta, provenance, mut state) = read_backup(&mut backup, name)?;
    let store = read_store(&mut state);
    // The checksums come first: corruption would pass for another kind of state.
    io::copy(&mut state, &mut io::sink())?;
    drop(state);
    let store = match store {
        Err(error) if provenance.as_ref().is_some_and(Provenance::is_store) => {
            let name = name.display();
            return Err(error).context(format!("{name} has valid checksums, but this version cannot read its store"));
        }
        store => store.ok(),
    };
    Ok(Contents { is_native: true, store, bytes: backup.count(), last: Some(meta.last), provenance })
}

fn read_store(state: &mut dyn Read) -> io::Result<Store> {
    let mut keys = 0;
    let (exported, values) = export(state, |_, _| {
        keys += 1;
        Ok(())
    })?;
    values.finish()?;
    Ok(Store { revision: exported.revision, keys })
}

#[cfg(test)]
mod tests {
    use raft_core::{LogIndex, Membership, NodeId, SnapshotMeta, Term};
    use raft_node_runtime::write_state;

    use super::*;

    #[test]
    fn a_state_that_is_no_store_is_refused_only_if_the_backup_says_that_it_is_one() {
        let inspect = |provenance: Option<Provenance>| {
            let membership = Membership::of_voters([NodeId(1)]);
            let meta = SnapshotMeta { last: LogId::new(Term(1), LogIndex(1)), membership };
            let mut backup = Vec::new();
            write_state(meta, provenance.as_ref(), &mut &b"some state"[..], &mut backup).unwrap();
            let contents = native(&backup[..], "backup".as_ref(), true).ok()?;
            assert_eq!((contents.bytes, contents.provenance), (backup.len() as u64, provenance));
            Some(contents.store.is_some())
        };
        assert_eq!(inspect(None), Some(false));
        assert_eq!(inspect(Some(Provenance::now("prod", false))), Some(false));
        assert_eq!(inspect(Some(Provenance::now("prod", true))), None);
    }
}
