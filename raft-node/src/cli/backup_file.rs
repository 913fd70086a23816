//! The argument that names a backup: a file, or `-` for standard input or output.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::builder::{PathBufValueParser, TypedValueParser};
use raft_node::config::flags::check_path;
use raft_node_runtime::NewBackup;

use super::progress::Counted;

/// What messages call standard input.
pub(super) const STDIN: &str = "standard input";

#[derive(Clone, Debug)]
pub(super) enum BackupFile {
    /// Standard input or standard output.
    Stream,
    Path(PathBuf),
}

impl BackupFile {
    pub(super) fn parser() -> impl TypedValueParser<Value = Self> {
        PathBufValueParser::new().try_map(|path| {
            if path.as_os_str() == "-" {
                return Ok(BackupFile::Stream);
            }
            check_path(&path).map(|()| BackupFile::Path(path))
        })
    }

    /// What messages call a backup that is read.
    pub(super) fn input_name(&self) -> &Path {
        match self {
            BackupFile::Stream => Path::new(STDIN),
            BackupFile::Path(path) => path,
        }
    }
}

/// Standard input, unless that is a terminal.
pub(super) fn stdin() -> Result<impl Read> {
    ensure!(!io::stdin().is_terminal(), "standard input is a terminal\nPipe the backup in, or name its file.");
    Ok(io::stdin().lock())
}

/// Standard output without its line buffer, unless that is a terminal.
pub(super) fn stdout() -> Result<File> {
    ensure!(!io::stdout().is_terminal(), "standard output is a terminal\nRedirect the backup, or name a file.");
    Ok(io::stdout().as_fd().try_clone_to_owned().context("cannot use standard output")?.into())
}

/// Copies `input` into a private file in `dir`, for code that reads a backup more than once. The file is the result's
/// `part`, and is removed when the result is dropped. A file that a killed command has left is replaced.
pub(super) fn spool(input: impl Read, dir: &Path, json: bool) -> Result<NewBackup> {
    let file = NewBackup::create(&dir.join("standard-input"))?;
    let mut input = Counted::new(input, "receiving the backup", json);
    file.fill(None, |out| io::copy(&mut input, out).map(drop))
        .with_context(|| format!("cannot copy {STDIN} into {}", dir.display()))?;
    Ok(file)
}
