//! The logs of many groups in RocksDB: no file is rewritten while they grow, and what they drop leaves the disk.

mod full;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_core::sim::schedule::Dice;
use raft_core::{GroupId, LogId, LogIndex, Membership, NodeId, SnapshotMeta, Term, Write};
use raft_storage::{MemoryStorage, Options, RocksStorage, Storage, StorageReader};
use tempfile::TempDir;
use testkit::eventually_blocking;

use crate::support::{append, copy_dir, list, me};

const BUFFER: u64 = 128 << 10;
const GROUPS: u64 = 8;

fn open(dir: &Path, background_jobs: u32) -> RocksStorage {
    let mut options = Options::default();
    options.write_buffer_bytes = BUFFER as usize;
    options.background_jobs = background_jobs;
    RocksStorage::open(dir, &me(), &options).unwrap()
}

/// RocksDB, and a store in memory that gets the same writes.
struct Logs {
    rocks: RocksStorage,
    memory: MemoryStorage,
    dir: TempDir,
}

impl Logs {
    fn new() -> Self {
        Logs::with(Options::default().background_jobs)
    }

    fn with(background_jobs: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        Logs { rocks: open(dir.path(), background_jobs), memory: MemoryStorage::new(), dir }
    }

    fn write(&mut self, batch: &[(GroupId, Write)]) {
        self.rocks.write(batch).unwrap();
        self.memory.write(batch).unwrap();
    }

    /// Drops the last `back` entries, as far as there are any, and appends `count` of `size` bytes, in a new term.
    fn replace(&mut self, group: u64, back: u64, count: usize, size: usize) -> (GroupId, Write) {
        let log = self.memory.recover(GroupId(group)).unwrap();
        let first = log.last_index.0.saturating_sub(back).max(log.log_start.index.0) + 1;
        let (_, write) = append(first, log.hard_state.current_term.0 + 1, &vec![&vec![group as u8; size][..]; count]);
        (GroupId(group), Write { truncate_from: (back > 0).then_some(LogIndex(first)), ..write })
    }

    /// Leaves the last `keep` entries. A `foreign` start leaves none, although there are some behind it.
    fn compact(&mut self, group: u64, keep: u64, foreign: bool) {
        let log = self.memory.recover(GroupId(group)).unwrap();
        let index = LogIndex(log.last_index.0.saturating_sub(keep));
        let Some(term) = log.term_at(index).filter(|_| index > log.log_start.index) else { return };
        let last = LogId::new(if foreign { Term(log.hard_state.current_term.0 + 1) } else { term }, index);
        let log_start = Some(SnapshotMeta { last, membership: Membership::of_voters([NodeId(1)]) });
        let (group, write) = self.replace(group, 0, 0, 0);
        self.write(&[(group, Write { log_start, ..write })]);
    }

    /// Appends about a quarter of a buffer to the groups from 1 on, and a few bytes to group 0.
    fn round(&mut self) {
        let batch: Vec<_> =
            (0..=GROUPS).map(|group| self.replace(group, 0, 2, if group == 0 { 1 } else { 2000 })).collect();
        self.write(&batch);
    }

    /// The sorted files, and their sizes.
    fn files(&self) -> BTreeMap<OsString, u64> {
        let names =
            list(self.dir.path()).into_iter().filter(|name| Path::new(name).extension() == Some("sst".as_ref()));
        names.filter_map(|name| Some((name.clone(), self.dir.path().join(name).metadata().ok()?.len()))).collect()
    }

    fn await_files(&self, most: usize, buffers: u64) {
        eventually_blocking("the files are few and small", || {
            let files = self.files();
            (files.len() <= most && files.values().sum::<u64>() <= buffers * BUFFER).ok_or(files)
        });
    }

    fn compare(&mut self) {
        for group in self.memory.groups() {
            let log = self.memory.recover(group).unwrap();
            assert_eq!(self.rocks.recover(group).unwrap(), log);
            let middle = LogIndex(log.log_start.index.0.midpoint(log.last_index.0));
            for first in [log.log_start.index, middle, log.last_index].map(LogIndex::next) {
                let expected = self.memory.reader().entries(group, first, LogIndex::MAX, usize::MAX).unwrap();
                let found = self.rocks.reader().entries(group, first, LogIndex::MAX, usize::MAX).unwrap();
                assert!(found == expected, "group {group} from {first} on");
            }
        }
    }

    /// Goes on with what a killed process would leave. Compares before and after.
    fn kill(&mut self) {
        self.compare();
        let copy = tempfile::tempdir().unwrap();
        copy_dir(self.dir.path(), copy.path());
        self.rocks = open(copy.path(), Options::default().background_jobs);
        self.dir = copy;
        self.compare();
    }
}

/// Also when old entries are truncated, as on a former leader that catches up in one group after the other.
#[test]
fn no_file_is_rewritten_while_the_logs_grow() {
    // A second thread for compactions would merge new files while the first is held up.
    let (mut logs, mut seen) = (Logs::with(2), BTreeMap::new());
    let tails: Vec<_> = (100..120).map(|group| logs.replace(group, 0, 3, 10)).collect();
    logs.write(&tails);
    for group in 100..120 {
        (0..8).for_each(|_| logs.round());
        let truncation = logs.replace(group, 2, 1, 10);
        logs.write(&[truncation]);
        seen.extend(logs.files());
    }
    // Of forty buffers, four may wait for their flush, and three may share a file.
    assert!(seen.len() >= 10, "{seen:?}");
    let files = logs.files();
    assert!(seen.keys().all(|name| files.contains_key(name)), "{seen:?}\n{files:?}");
    logs.kill();
}
