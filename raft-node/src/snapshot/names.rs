//! The names of snapshot files and part files. Those of one kind sort by their last index.

use std::path::Path;

use raft_core::{LogId, LogIndex, Term};

use super::file::FileHeader;

pub(super) fn name(kind: &str, header: &FileHeader) -> String {
    let last = header.meta.last;
    format!("{kind}-{:020}-{:020}-{:016x}", last.index.0, last.term.0, header.id)
}

/// The last index of a snapshot, from the name of its file or part file.
pub(super) fn index_of(file: &Path) -> Option<LogIndex> {
    number(file, 0).map(LogIndex)
}

/// The same, with its term.
pub(super) fn last_of(file: &Path) -> Option<LogId> {
    Some(LogId::new(Term(number(file, 1)?), index_of(file)?))
}

fn number(file: &Path, nth: usize) -> Option<u64> {
    let name = file.file_name()?.to_str()?;
    let rest = name.strip_prefix("snapshot-").or_else(|| name.strip_prefix("part-"))?;
    rest.split('-').nth(nth)?.parse().ok()
}
