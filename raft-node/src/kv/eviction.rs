//! Drops the large values of a batch from the kernel's page cache, right behind their writer.
//!
//! This is for a node that catches up. It writes gigabytes that nobody reads soon, and that would push everything else
//! out of the cache; see [`leave_cache`]. The batch's file of keys stays: a compaction will read it.
//!
//! RocksDB says neither which files it writes, nor has it an option for this but direct I/O, with which writes to a
//! cluster on the same disk took twice as long (p90). So the files are found by their numbers, which only grow.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use raft_storage::background::numbered_files;

use super::tuning::BLOB_FILE_BYTES;
use crate::background::leave_cache;

/// Bytes of a flush between two looks at its files.
const STEP: usize = 512 << 10;
/// Bytes at the end of a growing file that may not be on the disk yet. To drop them would write them, out of turn.
const UNWRITTEN: u64 = 2 << 20;

/// Follows the blob files of one flush. When it is dropped, what is left of them leaves the cache.
///
/// Errors are ignored: then a file stays in the cache, as it would otherwise.
#[derive(Debug)]
pub(super) struct Eviction {
    dir: PathBuf,
    /// Highest number of the files that are followed, or were there before.
    newest: u64,
    /// In the order of their numbers. The last one may be growing.
    files: Vec<File>,
    /// Bytes of the flush since the last look.
    bytes: usize,
}

impl Eviction {
    /// For the blob files that are made in `dir` from now on.
    pub(super) fn begin(dir: &Path) -> Self {
        let newest = blob_files(dir).map(|(number, _)| number).max().unwrap_or(0);
        Eviction { dir: dir.to_owned(), newest, files: Vec::new(), bytes: 0 }
    }

    /// The flush has written about so many more `bytes`.
    pub(super) fn follow(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes < STEP {
            return;
        }
        self.bytes = 0;
        let size = self.files.last().map(size);
        if let Some((file, size)) = self.files.last().zip(size) {
            leave_cache(file, 0..size.saturating_sub(UNWRITTEN));
        }
        // Only when another file is to be expected: a large store has thousands.
        if size.is_none_or(|size| size >= BLOB_FILE_BYTES) {
            self.find_new_files();
        }
    }

    fn find_new_files(&mut self) {
        let new: BTreeMap<_, _> = blob_files(&self.dir).filter(|(number, _)| *number > self.newest).collect();
        for (number, path) in new {
            self.newest = number;
            self.files.extend(File::open(path));
        }
    }
}

impl Drop for Eviction {
    fn drop(&mut self) {
        self.find_new_files();
        self.files.iter().for_each(|file| leave_cache(file, 0..size(file)));
    }
}

fn size(file: &File) -> u64 {
    file.metadata().map_or(0, |file| file.len())
}

/// Their numbers and paths.
fn blob_files(dir: &Path) -> impl Iterator<Item = (u64, PathBuf)> + use<> {
    numbered_files(dir, &["blob"])
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write as _;

    use bytes::{Bytes, BytesMut};
    use raft_core::{EntryKind, NodeId, Segment, Term};
    use rand::rngs::SmallRng;
    use rand::{RngCore as _, SeedableRng as _};

    use super::super::{Command, KvIdentity, KvOptions, KvStore, Query};
    use super::*;
    use crate::cache_probe::{cache_can_be_watched, uncached};
    use crate::state_machine::{Replies, StateMachine};

    const MIB: u64 = 1 << 20;

    #[test]
    fn new_blob_files_leave_the_cache_while_they_grow() {
        if !cache_can_be_watched() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, after_each: &mut dyn FnMut()| {
            let mut file = File::create(dir.path().join(name)).unwrap();
            for _ in 0..BLOB_FILE_BYTES / STEP as u64 {
                file.write_all(&vec![7; STEP]).and_then(|()| file.sync_data()).unwrap();
                after_each();
            }
        };
        write("000007.blob", &mut || ());
        let mut after_piece = super::super::spread::flush_alone(STEP, Eviction::begin(dir.path()));
        let names = ["000007.blob", "000008.sst", "000009.blob", "000010.blob"];
        for name in &names[1..] {
            write(name, &mut after_piece);
        }
        assert_eq!(
            names.map(|name| uncached(&dir.path().join(name)) > BLOB_FILE_BYTES / 2),
            [false, false, true, true]
        );
    }

    fn apply(store: &mut KvStore, commands: &[Bytes]) {
        let entries = Segment::pack(store.applied().next(), Term(1), EntryKind::Command, commands).unwrap().into();
        store.apply(&entries, &mut Replies::new(false)).unwrap();
    }

    /// Puts 2 MiB of large values, calls `meanwhile`, and flushes. Returns whether the values have left the cache.
    fn is_evicted(store: &mut KvStore, meanwhile: impl FnOnce(&mut KvStore)) -> bool {
        let (first, mut value) = (store.applied().next(), vec![0; 64 << 10]);
        SmallRng::seed_from_u64(1).fill_bytes(&mut value);
        let put = |number: u64| Command::Put { key: &(first.0 + number).to_be_bytes(), value: &value }.encode();
        let commands: Vec<Bytes> = (0..32).map(put).collect();
        apply(store, &commands);
        meanwhile(store);
        store.flush().unwrap();
        uncached(&blob_files(&store.dir).max().unwrap().1) > MIB
    }

    #[test]
    fn only_buffers_that_were_filled_while_the_node_caught_up_and_nothing_was_looked_up_leave_the_cache() {
        if !cache_can_be_watched() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let identity = KvIdentity { cluster: "test".into(), node: NodeId(1) };
        let store = &mut KvStore::open(dir.path(), &identity, &KvOptions::default()).unwrap();
        assert!(!is_evicted(store, |_| {}));
        assert!(!is_evicted(store, |store| store.set_catching_up(true)), "it was behind only for a moment");
        assert!(is_evicted(store, |_| {}));
        for query in [Query::Get { key: b"k" }, Query::Scan { start: b"k", end: None, limit: 1 }] {
            assert!(!is_evicted(store, |store| store.query(&query.encode(), &mut BytesMut::new()).unwrap()));
            assert!(is_evicted(store, |_| {}));
        }
        assert!(!is_evicted(store, |store| apply(store, &[Command::Delete { key: b"other" }.encode()])));
        assert!(!is_evicted(store, |store| store.set_catching_up(false)));
        assert!(!is_evicted(store, |_| {}));
    }
}
