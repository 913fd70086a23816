//! Whether RocksDB can write its sorted files past the kernel's page cache (`O_DIRECT`).
//!
//! These files are hardly ever read, so the cache only costs time: for each page the kernel allocates memory, copies
//! into it, writes it back and reclaims it. Readers still go through the cache.

use std::io;
use std::path::Path;

/// Whether the file system of `dir` takes every direct write that RocksDB may make.
///
/// RocksDB only checks that a file can be opened for that. Some file systems allow it and then refuse the writes, and a
/// flush that fails stops the log.
pub(super) fn is_possible(dir: &Path) -> bool {
    let written = write_sector(dir);
    if let Err(error) = &written {
        tracing::debug!(dir = %dir.display(), %error, "no direct I/O: the log is flushed through the page cache");
    }
    written.is_ok()
}

/// Writes to a file without a name, with the least alignment that RocksDB chooses for memory, offset and length.
#[cfg(target_os = "linux")]
fn write_sector(dir: &Path) -> io::Result<()> {
    use std::fs::File;
    use std::os::unix::fs::FileExt as _;

    use rustix::fs::{Mode, OFlags};

    const SECTOR: usize = 512;

    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR)?);
    let memory = [0u8; 4 * SECTOR];
    let address = memory.as_ptr().addr();
    let start = address.next_multiple_of(2 * SECTOR) - address + SECTOR;
    file.write_all_at(&memory[start..][..SECTOR], SECTOR as u64)
}

#[cfg(not(target_os = "linux"))]
fn write_sector(_dir: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use raft_core::{GroupId, LogIndex, NodeId};

    use super::*;
    use crate::{Identity, Options, RocksStorage, Storage as _};

    fn is_flushed_directly(dir: &Path) -> bool {
        let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
        let saved = files.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("OPTIONS-"));
        fs::read_to_string(saved.max().unwrap()).unwrap().contains("use_direct_io_for_flush_and_compaction=true")
    }

    #[test]
    fn a_probe_that_fails_is_no_error() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!is_possible(&dir.path().join("absent")));
    }

    #[test]
    fn a_log_is_flushed_directly_only_where_that_is_wanted_and_possible_and_opens_either_way() {
        let dir = tempfile::tempdir().unwrap();
        let identity = Identity::new("test", NodeId(1));
        let is_possible = is_possible(dir.path());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "the probe leaves no file");
        // Each open flushes what the one before has written.
        for (last, direct_io) in (0..).zip([true, false, true, false]) {
            let options = Options { direct_io, ..Options::default() };
            let mut storage = RocksStorage::open(dir.path(), &identity, &options).unwrap();
            assert_eq!(is_flushed_directly(dir.path()), is_possible && direct_io);
            assert_eq!(storage.recover(GroupId::FIRST).unwrap().last_index, LogIndex(last));
            storage.write(&[(GroupId::FIRST, crate::testing::append(last + 1, 100))]).unwrap();
        }
    }
}
