//! Frees the space of the files that RocksDB removes piece by piece.
//!
//! A compaction ends by removing hundreds of megabytes, and as much of a write-ahead log may go at a time. With the mount
//! option `discard`, the disk takes them back at once, and all syncs wait meanwhile. RocksDB's own remedy, its
//! `SstFileManager`, is not in its bindings. But a removed file keeps its space as long as it is open. So a thread holds
//! the database's files open, and shrinks those that have lost their name.
//!
//! RocksDB removes a file only when it does not read it any more. Another program that copies the directory of an open
//! store may get a short file; such a copy is of no use anyway. After a crash the file system frees what is left.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, LazyLock};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use rustix::fs::{Dev, major, minor};
use rustix::process::{Resource, getrlimit};

use super::{FREES_AFTER, free_piece, numbered_files, plenty, yield_to_others};

/// Most bytes that wait to be freed. More go at once, at the next look.
const MOST_BYTES: u64 = 1 << 30;
/// Nor does more wait than one part in so many of the free space.
const PART_OF_FREE: u64 = 16;
/// A process must be allowed so many open files, or none is held: a store that cannot open one stops.
const LEAST_LIMIT: u64 = 1 << 14;
/// Most files that all stores with the same [`Purpose`] hold together.
const MOST_FILES: usize = 1024;

/// What a database is for. Logs have limits of their own: one of them takes the writes of a thousand states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Its oldest files go first, and those of the write-ahead log, which are among the newest.
    Log,
    /// Its newest files are compacted soonest.
    State,
}

/// Each store that holds files has a reference to the one for its [`Purpose`].
static STORES: LazyLock<[Arc<()>; 2]> = LazyLock::new(Default::default);

/// What a store may hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Limits {
    /// Files, with a name or without.
    files: usize,
    /// Bytes of removed files.
    bytes: u64,
}

impl Limits {
    /// For one of so many `stores`. Nothing unless [`plenty`] of bytes are `free`: a compaction may need the room of the
    /// one before at once.
    fn of(free: Option<u64>, stores: usize) -> Self {
        let Some(free) = free else { return Limits::default() };
        let stores = stores.max(1);
        Limits { files: MOST_FILES / stores, bytes: MOST_BYTES.min(free / PART_OF_FREE) / stores as u64 }
    }
}

/// The thread that frees the space. When this is dropped, the rest is freed at once.
#[derive(Debug)]
pub struct Disposal {
    /// `None` once it is being stopped.
    running: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Disposal {
    /// Time between two looks at the directory. A file that does not live as long may be freed at once.
    pub const INTERVAL: Duration = Duration::from_secs(1);

    /// For the database in `dir`. `None` where that is of no use, or not possible.
    pub fn where_needed(dir: &Path, purpose: Purpose) -> Option<Self> {
        let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
        let has_plenty = getrlimit(Resource::Nofile).current.is_none_or(|limit| limit >= LEAST_LIMIT);
        (has_plenty && discards(&mounts, rustix::fs::stat(dir).ok()?.st_dev))
            .then(|| Disposal::start(dir, purpose).ok())?
    }

    /// For the database in `dir`, on any file system.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(dir: &Path, purpose: Purpose) -> io::Result<Self> {
        let (running, stopped) = channel();
        let (mut files, share) = (Files::new(dir, purpose), STORES[purpose as usize].clone());
        let look = move |files: &mut Files| files.look(Limits::of(plenty(&files.dir), Arc::strong_count(&share) - 1));
        look(&mut files);
        let thread = Builder::new().name("raft-disposal".into()).spawn(move || {
            yield_to_others();
            let (mut looked, mut pause) = (Instant::now(), Self::INTERVAL);
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                if looked.elapsed() >= Self::INTERVAL {
                    look(&mut files);
                    looked = Instant::now();
                }
                pause = if files.free_piece() { FREES_AFTER } else { Self::INTERVAL.saturating_sub(looked.elapsed()) };
            }
        })?;
        Ok(Disposal { running: Some(running), thread: Some(thread) })
    }
}

impl Drop for Disposal {
    fn drop(&mut self) {
        self.running = None;
        // If it has panicked, that has been printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Whether the file system of this `device` has the option `discard`, by the text of `/proc/self/mountinfo`.
fn discards(mounts: &str, device: Dev) -> bool {
    let device = format!("{}:{}", major(device), minor(device));
    let options = mounts.lines().find(|line| line.split(' ').nth(2) == Some(&device));
    options.and_then(|line| line.rsplit(' ').next()).is_some_and(|all| all.split(',').any(|one| one == "discard"))
}

/// The open files. Errors are ignored: then a file is freed at once, as it would be otherwise.
struct Files {
    dir: PathBuf,
    purpose: Purpose,
    /// Those that had a name at the last look, by their numbers. RocksDB uses no number twice.
    held: BTreeMap<u64, File>,
    /// Those that have no name any more, oldest first.
    removed: VecDeque<File>,
}

impl Files {
    fn new(dir: &Path, purpose: Purpose) -> Self {
        Files { dir: dir.to_owned(), purpose, held: BTreeMap::new(), removed: VecDeque::new() }
    }

    /// Opens new files, and notes which are gone.
    fn look(&mut self, most: Limits) {
        let named: BTreeMap<_, _> = numbered_files(&self.dir, &["sst", "blob", "log"]).collect();
        let gone = self.held.extract_if(.., |number, _| !named.contains_key(number));
        // One that has a name anywhere must stay as it is: somebody has linked it, or the listing has failed.
        let gone: Vec<_> =
            gone.map(|(_, file)| file).filter(|file| file.metadata().is_ok_and(|it| it.nlink() == 0)).collect();
        // No power failure may bring the name back to a file that was shrunk.
        if !gone.is_empty() && File::open(&self.dir).and_then(|dir| dir.sync_all()).is_ok() {
            self.removed.extend(gone);
        }
        self.keep_at_most(most.bytes);
        let room = most.files.saturating_sub(self.removed.len());
        let oldest = if self.purpose == Purpose::Log { room / 2 } else { 0 };
        let left_out = oldest..oldest + named.len().saturating_sub(room);
        let mut named: BTreeMap<_, _> =
            named.into_iter().enumerate().filter(|(at, _)| !left_out.contains(at)).map(|(_, file)| file).collect();
        self.held.retain(|number, _| named.contains_key(number));
        named.retain(|number, _| !self.held.contains_key(number));
        let open = |(number, path)| Some((number, File::options().write(true).open(path).ok()?));
        self.held.extend(named.into_iter().filter_map(open));
    }

    /// Frees removed files at once, until they have no more than these `bytes`.
    fn keep_at_most(&mut self, mut bytes: u64) {
        self.removed.retain(|file| {
            let left = file.metadata().ok().and_then(|file| bytes.checked_sub(file.len()));
            left.inspect(|left| bytes = *left).is_some()
        });
    }

    /// Frees the next piece. Returns whether there was one.
    fn free_piece(&mut self) -> bool {
        let Some(file) = self.removed.front() else { return false };
        if !free_piece(file).unwrap_or(false) {
            self.removed.pop_front();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::FREED;
    use super::*;

    const SIZE: u64 = 3 * FREED + 1;
    const MANY: Limits = Limits { files: 10, bytes: u64::MAX };

    /// Makes files of [`SIZE`] bytes. They stay open, to show their sizes.
    fn make<const N: usize>(dir: &Path, names: [&str; N]) -> [File; N] {
        let files = names.map(|name| File::create(dir.join(name)).unwrap());
        files.iter().for_each(|file| file.set_len(SIZE).unwrap());
        files
    }

    fn size(file: &File) -> u64 {
        file.metadata().unwrap().len()
    }

    #[test]
    fn only_files_without_any_name_are_shrunk_and_a_piece_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let names = ["000001.sst", "000002.blob", "000003.dbtmp", "000004.sst", "000005.sst"];
        let (made, mut files) = (make(dir.path(), names), Files::new(dir.path(), Purpose::State));
        files.look(MANY);
        fs::hard_link(dir.path().join(names[3]), dir.path().join("linked")).unwrap();
        names[..4].iter().for_each(|name| fs::remove_file(dir.path().join(name)).unwrap());
        files.look(MANY);
        assert!(files.free_piece());
        assert_eq!(made.each_ref().map(size), [SIZE - FREED, SIZE, SIZE, SIZE, SIZE]);
        assert_eq!((0..100).take_while(|_| files.free_piece()).count(), 7);
        assert_eq!(made.each_ref().map(size), [1, 1, SIZE, SIZE, SIZE]);
        assert!(files.held.keys().eq(&[5]) && files.removed.is_empty(), "the others are closed");
    }

    #[test]
    fn neither_too_many_files_are_held_nor_too_many_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let (mut files, three) = (Files::new(dir.path(), Purpose::State), Limits { files: 3, ..MANY });
        let [oldest] = make(dir.path(), ["000001.sst"]);
        files.look(three);
        let names = ["000002.sst", "000003.sst", "000004.sst"];
        make(dir.path(), names);
        files.look(three);
        assert!(files.held.keys().eq(&[2, 3, 4]) && !files.free_piece() && size(&oldest) == SIZE);
        names.iter().for_each(|name| fs::remove_file(dir.path().join(name)).unwrap());
        make(dir.path(), ["000005.sst", "000006.sst", "000007.sst"]);
        for (bytes, left) in [(3 * SIZE, 3), (3 * SIZE - 1, 2), (0, 0)] {
            files.look(Limits { bytes, ..three });
            assert_eq!((files.removed.len(), files.held.len()), (left, 3 - left));
        }
    }

    #[test]
    fn of_a_long_log_both_ends_are_held() {
        let dir = tempfile::tempdir().unwrap();
        make(dir.path(), ["1.sst", "2.sst", "3.sst", "4.sst", "5.log", "6.sst"]);
        let mut files = Files::new(dir.path(), Purpose::Log);
        files.look(Limits { files: 4, ..MANY });
        assert!(files.held.keys().eq(&[1, 2, 5, 6]));
    }

    #[test]
    fn stores_share_the_limits_and_hold_nothing_on_a_disk_with_little_room() {
        assert_eq!(Limits::of(Some(1 << 40), 1), Limits { files: 1024, bytes: 1 << 30 });
        assert_eq!(Limits::of(Some(8 << 30), 4), Limits { files: 256, bytes: 128 << 20 });
        assert_eq!(Limits::of(None, 1), Limits { files: 0, bytes: 0 });
    }

    #[test]
    fn the_write_ahead_log_of_a_store_is_shrunk_when_it_is_obsolete() {
        use raft_core::{GroupId, LogIndex, NodeId};

        use crate::{Identity, Options, RocksStorage, Storage as _};

        let (dir, begun) = (tempfile::tempdir().unwrap(), Instant::now());
        if plenty(dir.path()).is_none() {
            return eprintln!("skipped: there is too little room for temporary files");
        }
        let options = Options { write_buffer_bytes: 1 << 20, max_wal_bytes: 1 << 20, ..Options::default() };
        let open = || RocksStorage::open(dir.path(), &Identity::new("test", NodeId(1)), &options).unwrap();
        let mut storage = open();
        // Where one is needed the store has its own, and nothing else must do the work.
        let _disposal = Disposal::where_needed(dir.path(), Purpose::Log)
            .is_none()
            .then(|| Disposal::start(dir.path(), Purpose::Log).unwrap());
        let old = File::open(numbered_files(dir.path(), &["log"]).max().unwrap().1).unwrap();
        for index in 1..=4 {
            storage.write(&[(GroupId(1), crate::testing::append(index, SIZE as usize))]).unwrap();
        }
        while size(&old) > FREED {
            assert!(begun.elapsed() < Duration::from_secs(30), "it is not shrunk");
            std::thread::sleep(FREES_AFTER);
        }
        drop(storage);
        assert_eq!(open().recover(GroupId(1)).unwrap().last_index, LogIndex(4));
    }

    #[test]
    fn only_a_file_system_that_discards_at_once_needs_it() {
        let mounts = "32 2 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw,discard,errors=remount-ro\n\
                      33 32 254:16 / /discard rw,relatime - ext4 /dev/vdb rw,nodiscard\n\
                      34 32 0:41 / /data rw - btrfs /dev/vdc rw,discard=async\n";
        let devices = [(254, 0), (254, 16), (0, 41), (8, 0)].map(|(major, minor)| rustix::fs::makedev(major, minor));
        assert_eq!(devices.map(|device| discards(mounts, device)), [true, false, false, false]);
    }
}
