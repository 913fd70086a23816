//! The identity, the writes and the file operations that the tests share.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::Path;

use raft_core::{Entries, EntryKind, GroupId, HardState, LogIndex, NodeId, Segment, Term, Write, WriteSeq};
use raft_storage::{Identity, Options, RocksStorage, Storage, StorageError, StorageReader};

pub(crate) const GROUP: GroupId = GroupId::FIRST;

pub(crate) fn me() -> Identity {
    Identity::new("test", NodeId(1))
}

pub(crate) fn open(dir: &Path) -> Result<RocksStorage, StorageError> {
    RocksStorage::open(dir, &me(), &Options::default())
}

/// A write of one entry for each payload, in `term`.
pub(crate) fn append(first: u64, term: u64, payloads: &[&[u8]]) -> (GroupId, Write) {
    let entries = Segment::pack(LogIndex(first), Term(term), EntryKind::Command, payloads);
    let hard_state = Some(HardState { current_term: Term(term), voted_for: None });
    let entries = entries.map_or_default(Entries::from);
    (GROUP, Write { seq: WriteSeq(first), hard_state, log_start: None, truncate_from: None, entries })
}

pub(crate) fn payloads(storage: &RocksStorage) -> Vec<Vec<u8>> {
    let entries = storage.reader().entries(GROUP, LogIndex(1), LogIndex::MAX, usize::MAX).unwrap();
    entries.iter().map(|entry| entry.payload.to_vec()).collect()
}

/// Copies a directory in the state in which a killed process would leave it: with all that was handed to the operating
/// system.
///
/// A kill takes all files at one moment, a copy does not. So it is repeated until no file came or went meanwhile.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    while try_copy(from, to).is_none_or(|names| names != list(from)) {
        std::fs::remove_dir_all(to).unwrap();
    }
}

/// For a test that makes the last writes of a closed store look interrupted, or that is about another check: the
/// high-water mark would give it away.
pub(crate) fn forget_mark(dir: &Path) {
    std::fs::remove_file(dir.join("MARK")).or_else(|_| std::fs::remove_file(dir.join("meta/MARK"))).unwrap();
}

pub(crate) fn list(dir: &Path) -> BTreeSet<OsString> {
    std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().file_name()).collect()
}

/// The newest file of the write-ahead log: there is another one for each write buffer.
pub(crate) fn newest_wal(dir: &Path) -> OsString {
    list(dir).into_iter().filter(|name| Path::new(name).extension().is_some_and(|end| end == "log")).max().unwrap()
}

fn try_copy(from: &Path, to: &Path) -> Option<BTreeSet<OsString>> {
    std::fs::create_dir_all(to).unwrap();
    let names = list(from);
    // In reverse order, so that RocksDB's MANIFEST comes first: files that it names by then are complete, and later
    // ones are not needed.
    for name in names.iter().rev() {
        if from.join(name).is_dir() {
            std::fs::create_dir_all(to.join(name)).unwrap();
            copy_dir(&from.join(name), &to.join(name));
            continue;
        }
        match std::fs::copy(from.join(name), to.join(name)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
            copied => assert!(copied.is_ok(), "{copied:?}"),
        }
    }
    Some(names)
}
