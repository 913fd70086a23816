//! Brings the files that RocksDB makes of a snapshot or a buffer to the disk in small pieces, evenly.
//!
//! RocksDB's writer of such files hands the disk a MiB at a time, and its bindings have no way to change that. Each sync
//! of a log on that disk then waits for more than a millisecond. So RocksDB writes a *draft* in memory, and for each
//! [`PIECE`] by which that grows, one piece is copied to the real file.
//!
//! Only on Linux, with `/proc`. Elsewhere RocksDB writes the real file.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::background::{self, PIECE};

/// Bytes that RocksDB may have counted, and not yet written to the draft. Copying stays behind by as many.
const BUFFERED: u64 = 1 << 20;
/// Pieces that are left for [`Trickle::finish`], roughly.
pub(super) const HELD_BACK: usize = BUFFERED as usize / PIECE;
/// Most bytes of a file that are not synced. A sync of the log may have to wait for them.
const MOST_UNSYNCED: u64 = 2 << 20;
/// Bytes after which a file that stays in the cache is synced, unless that takes more than half of the time. The other way
/// to have the disk begin is to drop it from the cache.
const SYNCED_AT_ONCE: u64 = 256 << 10;

/// What becomes of a file in the kernel's page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caching {
    Kept,
    /// It [leaves](background::leave_cache) the cache while it is written.
    Dropped,
}

impl Caching {
    /// Whether a file is synced when so many bytes of it have been `copied`.
    fn syncs_at(self, copied: u64, has_time: bool) -> bool {
        copied.is_multiple_of(if self == Caching::Kept && has_time { SYNCED_AT_ONCE } else { MOST_UNSYNCED })
    }
}

/// Whether there are drafts on this system. Otherwise RocksDB drops each file from the cache.
pub(super) fn is_possible() -> bool {
    kernel::file_in_memory().is_ok()
}

/// Files that are written one after the other.
///
/// Invariant: only the last draft can be incomplete.
#[derive(Debug, Default)]
pub(super) struct Trickle {
    drafts: VecDeque<Draft>,
    piece: Vec<u8>,
    /// When as much time will have passed since the last sync as that took.
    has_time_from: Option<Instant>,
    /// Its own speed counts more than that of others: it neither offers the processor, nor syncs more than it must.
    pub(super) is_late: bool,
}

#[derive(Debug)]
struct Draft {
    memory: File,
    disk: File,
    size: u64,
    copied: u64,
    is_complete: bool,
    caching: Caching,
}

impl Trickle {
    /// Begins the file at `path`, after the one before is [complete](Self::complete). Returns the path to write to.
    pub(super) fn begin(&mut self, path: &Path, caching: Caching) -> io::Result<PathBuf> {
        let (memory, name) = match kernel::file_in_memory() {
            Ok(made) => made,
            Err(error) => {
                tracing::debug!(%error, "a file goes to the disk in large pieces");
                return Ok(path.to_owned());
            }
        };
        let disk = File::create(path)?;
        self.drafts.push_back(Draft { memory, disk, size: 0, copied: 0, is_complete: false, caching });
        Ok(name)
    }

    /// Notes that the present file has `size` bytes by its writer's count, and copies as many as it has grown.
    pub(super) fn grew_to(&mut self, size: u64) -> io::Result<()> {
        if let Some(draft) = self.present() {
            // Otherwise RocksDB's next write has to get the memory for a whole MiB, and keeps the processor meanwhile.
            let [from, to] = [draft.size, size].map(|bytes| bytes.next_multiple_of(PIECE as u64));
            kernel::reserve(&draft.memory, from..to);
            draft.size = size;
        }
        while self.waiting() >= BUFFERED + PIECE as u64 && self.copy_piece()? {}
        Ok(())
    }

    /// Notes that the present file has been written and closed. Its rest is copied while the next one grows.
    pub(super) fn complete(&mut self) -> io::Result<()> {
        if let Some(draft) = self.present() {
            (draft.size, draft.is_complete) = (draft.memory.metadata()?.len(), true);
        }
        Ok(())
    }

    /// Completes the present file, and copies all that is left, with a call of `rest` between two pieces. The content of
    /// all files is durable then.
    pub(super) fn finish(mut self, mut rest: impl FnMut()) -> io::Result<()> {
        self.complete()?;
        while self.copy_piece()? && !self.drafts.is_empty() {
            rest();
        }
        Ok(())
    }

    fn present(&mut self) -> Option<&mut Draft> {
        self.drafts.back_mut().filter(|draft| !draft.is_complete)
    }

    fn waiting(&self) -> u64 {
        self.drafts.iter().map(|draft| draft.size.saturating_sub(draft.copied)).sum()
    }

    /// Copies the next piece, and syncs a file that it ends. Returns `false` if there is none yet.
    fn copy_piece(&mut self) -> io::Result<bool> {
        let Some(Draft { memory, disk, size, copied, is_complete, caching }) = self.drafts.front_mut() else {
            return Ok(false);
        };
        let length = if *is_complete { size.saturating_sub(*copied).min(PIECE as u64) } else { PIECE as u64 };
        self.piece.resize(length as usize, 0);
        if !self.is_late {
            background::offer();
        }
        match memory.read_exact_at(&mut self.piece, *copied) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && !*is_complete => return Ok(false),
            read => read?,
        }
        disk.write_all_at(&self.piece, *copied)?;
        *copied += length;
        if *is_complete && *copied >= *size {
            disk.sync_all()?;
            self.drafts.pop_front();
        } else {
            kernel::free(memory, *copied);
            if *caching == Caching::Dropped {
                background::leave_cache(disk, 0..*copied);
            }
            let now = Instant::now();
            if caching.syncs_at(*copied, !self.is_late && Some(now) >= self.has_time_from) {
                disk.sync_data()?;
                self.has_time_from = Some(now + 2 * now.elapsed());
            }
        }
        Ok(true)
    }
}

#[cfg(target_os = "linux")]
mod kernel {
    use std::os::fd::AsRawFd as _;

    use rustix::fs::{FallocateFlags, MemfdFlags, fallocate, memfd_create};

    use super::{File, PathBuf, Range, io};

    /// A file that vanishes when it is closed, and a path by which it can be opened until then.
    pub(super) fn file_in_memory() -> io::Result<(File, PathBuf)> {
        let file = File::from(memfd_create("raft-draft", MemfdFlags::CLOEXEC)?);
        let name = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        File::options().write(true).open(&name)?;
        Ok((file, name))
    }

    /// Gets the memory for these `bytes`. The size of the file stays as it is.
    pub(super) fn reserve(memory: &File, bytes: Range<u64>) {
        if !bytes.is_empty() {
            // If this fails, the write will try again.
            let _ = fallocate(memory, FallocateFlags::KEEP_SIZE, bytes.start, bytes.end - bytes.start);
        }
    }

    /// Frees the memory of the first `copied` bytes.
    pub(super) fn free(memory: &File, copied: u64) {
        // If this fails, the same happens later, in one go.
        let _ = fallocate(memory, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, copied);
    }
}

#[cfg(not(target_os = "linux"))]
mod kernel {
    use super::{File, PathBuf, Range, io};

    pub(super) fn file_in_memory() -> io::Result<(File, PathBuf)> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn reserve(_memory: &File, _bytes: Range<u64>) {}

    pub(super) fn free(_memory: &File, _copied: u64) {}
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs;
    use std::io::{BufWriter, Write as _};
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    const ITEM: usize = 1000;

    /// Writes files of so many items each through a buffer, as RocksDB does, and checks what arrives. Returns the most
    /// bytes that the real files got for one item, and the most memory that the drafts took.
    fn write(items: &[usize], buffer: usize) -> (u64, u64) {
        let dir = tempfile::tempdir().unwrap();
        let paths: Vec<_> = (0..items.len()).map(|number| dir.path().join(number.to_string())).collect();
        let content = |items: usize| (0..items * ITEM).map(|at| (at % 251) as u8).collect::<Vec<u8>>();
        let on_disk = || paths.iter().filter_map(|path| fs::metadata(path).ok()).map(|file| file.len()).sum::<u64>();
        let (mut trickle, mut step, mut memory) = (Trickle::default(), 0, 0);
        for (path, &items) in paths.iter().zip(items) {
            let mut writer =
                BufWriter::with_capacity(buffer, File::create(trickle.begin(path, Caching::Dropped).unwrap()).unwrap());
            for (number, item) in content(items).chunks(ITEM).enumerate() {
                let before = on_disk();
                writer.write_all(item).unwrap();
                trickle.grew_to(((number + 1) * ITEM) as u64).unwrap();
                step = step.max(on_disk() - before);
                let blocks = trickle.drafts.iter().map(|draft| draft.memory.metadata().unwrap().blocks());
                memory = memory.max(blocks.sum::<u64>() * 512);
            }
            writer.flush().unwrap();
            trickle.complete().unwrap();
        }
        trickle.finish(|| ()).unwrap();
        for (path, &items) in paths.iter().zip(items) {
            assert!(fs::read(path).unwrap() == content(items), "the file of {items} items");
        }
        (step, memory)
    }

    #[test]
    fn only_a_file_that_stays_in_the_cache_of_a_quick_disk_is_synced_often() {
        let syncs = |(caching, has_time): (Caching, _)| {
            (1..=64).filter(|piece| caching.syncs_at(piece * PIECE as u64, has_time)).count()
        };
        assert_eq!([(Caching::Kept, true), (Caching::Kept, false), (Caching::Dropped, true)].map(syncs), [16, 2, 2]);
    }

    #[test]
    fn the_disk_gets_a_piece_at_a_time_also_where_a_file_ends() {
        let (step, memory) = write(&[12_000, 3000, 1500], BUFFERED as usize);
        assert!(step <= 2 * PIECE as u64, "{step} bytes at once");
        // The kernel may count in huge pages.
        assert!(memory <= 6 << 20, "{memory} bytes of memory");
    }

    #[test]
    fn a_draft_has_the_memory_for_what_its_writer_holds_back() {
        let (dir, mut trickle) = (tempfile::tempdir().unwrap(), Trickle::default());
        let draft = trickle.begin(&dir.path().join("file"), Caching::Kept).unwrap();
        (0..=500).for_each(|items| trickle.grew_to(items * 1000).unwrap());
        let draft = fs::metadata(draft).unwrap();
        assert!(draft.blocks() * 512 >= 500_000);
        assert_eq!(draft.len(), 0, "or zeros could be copied");
    }

    #[test]
    fn files_of_any_size_arrive_whole_whatever_the_writer_holds_back() {
        for buffer in [0, 3 * BUFFERED as usize] {
            write(&[0, 1, 8192, 66, 0, 4000], buffer);
        }
    }
}
