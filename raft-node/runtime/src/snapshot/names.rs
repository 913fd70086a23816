//! The names of snapshot files and part files, and how they are made durable. Those of one kind sort by their last index.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use raft_core::{GroupId, LogId, LogIndex, Term};

use super::file::FileHeader;
use super::removal::remove;

/// Ends the name of a file that is being removed.
pub(super) const ASIDE: &str = ".old";

/// What one of the node's files in a folder of snapshots is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Snapshot,
    /// The part of a snapshot that has arrived.
    Part,
    /// It is being written or removed, and is of no use after a restart.
    Temporary,
    Damaged,
}

pub(super) fn name(kind: &str, header: &FileHeader) -> String {
    format_name(kind, header.meta.last, header.id)
}

fn format_name(kind: &str, last: LogId, id: u64) -> String {
    format!("{kind}-{:020}-{:020}-{id:016x}", last.index.0, last.term.0)
}

/// The last entry in a `name` that is exactly that of a file of this `kind`.
fn parse(kind: &str, name: &str) -> Option<LogId> {
    let mut numbers = name.strip_prefix(kind)?.strip_prefix('-')?.split('-');
    let index = LogIndex(numbers.next()?.parse().ok()?);
    let last = LogId::new(Term(numbers.next()?.parse().ok()?), index);
    let id = u64::from_str_radix(numbers.next()?, 16).ok()?;
    (format_name(kind, last, id) == name).then_some(last)
}

/// `None` for somebody else's file: a node could not have written its whole name.
pub(crate) fn kind_of(file: &Path) -> Option<Kind> {
    let name = file.file_name()?.to_str()?;
    if let Some(rest) = name.strip_prefix("new-") {
        let rest = rest.strip_suffix(ASIDE).unwrap_or(rest);
        let is_id = u64::from_str_radix(rest, 16).is_ok_and(|id| format!("{id:016x}") == rest);
        let is_part = name.ends_with(ASIDE) && parse("part", rest).is_some();
        return (is_id || is_part).then_some(Kind::Temporary);
    }
    let kinds = [("snapshot", Kind::Snapshot), ("part", Kind::Part), ("damaged-snapshot", Kind::Damaged)];
    kinds.into_iter().find(|(prefix, _)| parse(prefix, name).is_some()).map(|(_, kind)| kind)
}

/// The group whose snapshots are in this `folder`, which is inside that of the first group.
pub(crate) fn group_of(folder: &Path) -> Option<GroupId> {
    folder.file_name()?.to_str()?.strip_prefix("group-")?.parse().ok().map(GroupId)
}

/// The last index of a snapshot, from the name of its file or part file.
pub(super) fn index_of(file: &Path) -> Option<LogIndex> {
    last_of(file).map(|last| last.index)
}

/// The same, with its term.
pub(super) fn last_of(file: &Path) -> Option<LogId> {
    let name = file.file_name()?.to_str()?;
    parse("snapshot", name).or_else(|| parse("part", name))
}

/// The part files in a directory, as far as it can be read.
pub(super) fn parts_in(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    files.filter(|path| kind_of(path) == Some(Kind::Part))
}

/// Makes the names in a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Renames a file, and makes that durable with `sync`. If that fails, the file is removed: otherwise it would take disk space until the next start,
/// and nobody would know of it.
pub(super) fn rename(from: &Path, to: &Path, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    fs::rename(from, to)?;
    sync().inspect_err(|_| remove(to))
}
