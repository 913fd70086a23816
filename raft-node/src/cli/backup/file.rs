//! The target of a new backup, whatever its state comes from.

use std::env::temp_dir;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::ValueEnum;
use raft_core::{LogId, NodeId, SnapshotMeta};
use raft_node_runtime::{NewBackup, Provenance, open_newest_snapshot, read_state, write_state};

use super::inspect::{self, Contents};
use super::stdout::Stdout;
use crate::cli::backup_file::BackupFile;
use crate::cli::progress::Counted;
use crate::cli::scratch::Scratch;
use crate::daemon::told;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Format {
    /// The whole state
    Native,
    /// A snapshot that etcd restores: keys, leases and users, without old revisions. Needs free space of twice their size
    Etcd,
}

/// What has been written into a [`Target`].
pub(super) struct Saved {
    /// The last entry that the state contains.
    pub(super) last: LogId,
    /// Why it may lack acknowledged writes. Only with `--stale`.
    pub(super) caveat: Option<String>,
}

/// The refusal of a node that may lack acknowledged writes.
pub(super) fn may_be_old(node: NodeId, why: &str) -> String {
    format!("no backup at node {node}, whose data may be old (--stale accepts that): {why}")
}

/// Where a backup is written.
enum Sink {
    /// The file gets its name once it is whole and verified.
    File(NewBackup, PathBuf),
    Stdout(Stdout),
}

/// A backup that is finished.
pub(super) enum Finished {
    /// It has been read back and verified.
    File(Contents),
    Stdout {
        bytes: u64,
    },
}

/// A backup while it is made.
pub(super) struct Target {
    sink: Sink,
    format: Format,
    /// The name of the cluster.
    cluster: String,
    /// The data directory of the node that sends the backup, if that runs on this machine.
    node_dir: Option<PathBuf>,
    pub(super) json: bool,
}

impl Target {
    pub(super) fn create(
        to: &BackupFile,
        format: Format,
        cluster: &str,
        node_dir: Option<PathBuf>,
        json: bool,
    ) -> Result<Self> {
        let sink = match to {
            BackupFile::Path(path) => Sink::File(NewBackup::create(path)?, path.clone()),
            BackupFile::Stream => Sink::Stdout(Stdout::open()?),
        };
        Ok(Target { sink, format, cluster: cluster.to_owned(), node_dir, json })
    }

    /// A directory for a copy of a node's files: beside the backup, or else among the temporary files.
    pub(super) fn scratch(&self) -> Result<Scratch> {
        match &self.sink {
            Sink::File(_, path) => Scratch::create(path.with_added_extension("copy")),
            Sink::Stdout(_) => Scratch::create_in(&temp_dir()),
        }
    }

    pub(super) fn check_format(&self, is_store: bool) -> Result<()> {
        ensure!(is_store || matches!(self.format, Format::Native), "a `Replica` has no keys for --format etcd");
        Ok(())
    }

    /// Writes a `state`, which is that of a `Replica` unless it `is_store`. In a file, it replaces what was written before.
    pub(super) fn save(&self, meta: SnapshotMeta, is_store: bool, state: &mut dyn Read) -> Result<LogId> {
        let last = meta.last;
        let mut state = Counted::new(state, "writing the backup", self.json);
        let write = |out: &mut dyn Write, spill_dir: &Path| match self.format {
            Format::Native => write_state(meta, Some(&Provenance::now(&self.cluster, is_store)), &mut state, out),
            Format::Etcd => {
                raft_node_etcd::files::export(&mut state, spill_dir, |_| Ok(out))?;
                // Only its end shows that the state was whole.
                io::copy(&mut state, &mut io::sink()).map(drop)
            }
        };
        match &self.sink {
            Sink::File(backup, path) => backup
                .fill(self.node_dir.as_deref(), |out| write(out, backup.folder()))
                .with_context(|| format!("cannot make {}", path.display()))?,
            Sink::Stdout(stdout) => {
                stdout.fill(|out| write(out, &temp_dir())).context("the backup on standard output is incomplete")?;
            }
        }
        Ok(last)
    }

    /// Writes the newest snapshot file in a data directory. `None` if there is none.
    fn save_snapshot(&self, data_dir: &Path) -> Result<Option<LogId>> {
        let Some(snapshot) = open_newest_snapshot(data_dir)? else { return Ok(None) };
        let (meta, mut state) = read_state(snapshot, data_dir)?;
        self.save(meta, true, &mut state).map(Some)
    }

    /// The last resort of `--stale`, after a `failure` to get the present state of the node with this data directory.
    pub(super) fn save_snapshot_after(&self, failure: anyhow::Error, data_dir: &Path) -> Result<Saved> {
        let why = told(&failure);
        match self.save_snapshot(data_dir) {
            Ok(Some(last)) => {
                let caveat =
                    format!("the backup is the node's newest snapshot, which may be much older than its data: {why}");
                Ok(Saved { last, caveat: Some(caveat) })
            }
            Ok(None) => Err(failure),
            Err(error) => Err(anyhow!("{why}\nThe node's newest snapshot cannot be used either: {}", told(&error))),
        }
    }

    pub(super) fn finish(self) -> Result<Finished> {
        match self.sink {
            Sink::File(backup, path) => {
                let contents = inspect::file(backup.part(), self.json).context("the backup cannot be verified")?;
                backup.finish_with(|_| Ok(())).with_context(|| format!("cannot write {}", path.display()))?;
                Ok(Finished::File(contents))
            }
            Sink::Stdout(stdout) => Ok(Finished::Stdout { bytes: stdout.written() }),
        }
    }
}
