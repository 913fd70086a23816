//! The file of a new backup, whatever its state comes from.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::ValueEnum;
use raft_core::{LogId, NodeId, SnapshotMeta};
use raft_node_runtime::{NewBackup, open_newest_snapshot, read_state, write_state};

use super::inspect::{self, Contents};
use crate::cli::progress::{Amount, Progress};
use crate::daemon::told;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Format {
    /// The whole state
    Native,
    /// A snapshot that etcd restores: keys, leases and users, without old revisions. Its disk needs room for twice the keys
    Etcd,
}

/// What has been written into a [`Target`].
pub(super) struct Saved {
    /// The last entry that the state contains.
    pub(super) last: LogId,
    /// Why it may lack acknowledged writes. Only with `--stale`.
    pub(super) caveat: Option<String>,
    /// Otherwise the state is that of a `Replica`.
    pub(super) is_store: bool,
}

/// The refusal of a node that may lack acknowledged writes.
pub(super) fn may_be_old(node: NodeId, why: &str) -> String {
    format!("no backup at node {node}, whose data may be old ({why}; --stale takes them all the same)")
}

/// A backup that gets its name once it is whole and verified.
pub(super) struct Target {
    backup: NewBackup,
    pub(super) path: PathBuf,
    format: Format,
    /// The data directory of the node that sends the backup, if that runs on this machine.
    node_dir: Option<PathBuf>,
    pub(super) json: bool,
}

impl Target {
    pub(super) fn create(path: &Path, format: Format, node_dir: Option<PathBuf>, json: bool) -> Result<Self> {
        Ok(Target { backup: NewBackup::create(path)?, path: path.to_owned(), format, node_dir, json })
    }

    pub(super) fn check_format(&self, is_store: bool) -> Result<()> {
        ensure!(is_store || matches!(self.format, Format::Native), "a `Replica` has no keys for --format etcd");
        Ok(())
    }

    /// Writes a `state`, in place of whatever was written before.
    pub(super) fn save(&self, meta: SnapshotMeta, state: &mut dyn Read) -> Result<LogId> {
        let last = meta.last;
        let mut state = Shown { state, bytes: 0, progress: Progress::new(self.json) };
        let written = self.backup.fill(self.node_dir.as_deref(), |out| match self.format {
            Format::Native => write_state(meta, None, &mut state, out),
            Format::Etcd => {
                raft_node_etcd::files::export(&mut state, self.backup.folder(), |_| Ok(out))?;
                // Only its end shows that the state was whole.
                io::copy(&mut state, &mut io::sink()).map(drop)
            }
        });
        written.with_context(|| format!("cannot make {}", self.path.display()))?;
        Ok(last)
    }

    /// Writes the newest snapshot file in a data directory. `None` if there is none.
    fn save_snapshot(&self, data_dir: &Path) -> Result<Option<LogId>> {
        let Some(snapshot) = open_newest_snapshot(data_dir)? else { return Ok(None) };
        let (meta, mut state) = read_state(snapshot, data_dir)?;
        self.save(meta, &mut state).map(Some)
    }

    /// The last resort of `--stale`, after a `failure` to get the present state of the node with this data directory.
    pub(super) fn save_snapshot_after(&self, failure: anyhow::Error, data_dir: &Path) -> Result<Saved> {
        let why = told(&failure);
        match self.save_snapshot(data_dir) {
            Ok(Some(last)) => {
                let caveat =
                    format!("the backup is the node's newest snapshot, which may be much older than its data: {why}");
                Ok(Saved { last, caveat: Some(caveat), is_store: true })
            }
            Ok(None) => Err(failure),
            Err(error) => Err(anyhow!("{why}. Its newest snapshot cannot be used either: {}", told(&error))),
        }
    }

    pub(super) fn finish(self, is_store: bool) -> Result<Contents> {
        let contents =
            inspect::file(self.backup.part(), is_store, self.json).context("the backup cannot be verified")?;
        self.backup.finish_with(|_| Ok(())).with_context(|| format!("cannot write {}", self.path.display()))?;
        Ok(contents)
    }
}

/// Shows how much of a state has been read.
struct Shown<'a> {
    state: &'a mut dyn Read,
    bytes: u64,
    progress: Progress,
}

impl Read for Shown<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        /// Bytes between two updates.
        const STEP: u64 = 256 << 10;
        let before = self.bytes;
        let length = self.state.read(buffer)?;
        self.bytes += length as u64;
        if before == 0 || before / STEP != self.bytes / STEP {
            self.progress.show("writing the backup", Amount::BytesSoFar(self.bytes));
        }
        Ok(length)
    }
}
