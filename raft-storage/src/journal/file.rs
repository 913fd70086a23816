//! The file of one segment.
//!
//! Its blocks are written before it is used. So a later sync only has to write data: the file system has no new length
//! and no new blocks to record. For the same reason an obsolete file is reused for a later segment. Where that would
//! cost more than it saves, blocks are only [allocated](Fill::Allocate). They read as zeros all the same.
//!
//! ```text
//! magic 8 bytes | format u32 | journal u128 | number u64 | where the segment before ends u64 | checksum of its last frame u32
//!   | node u64 | length u8 | name of the cluster | checksum u32
//!   | length of the file u64 | checksum u32 | zeros up to 4096
//! frames (see `frame`)
//! ```
//!
//! Each checksum covers all before it, but the second one leaves out the first. Version 0.1.0 writes zeros in place of
//! the length and its checksum, and ignores them.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::num::NonZero;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use raft_core::NodeId;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::rocks::Identity;

/// Size of a page, in bytes. Files have whole pages. The first one holds the title, so frames begin at this offset.
pub(super) const PAGE: usize = 4096;
const MAGIC: [u8; 8] = *b"raftjrnl";
pub(super) const FORMAT: u32 = 1;
const SUFFIX: &str = "journal";
/// Name of a new file until it has its size.
const UNFINISHED: &str = "unfinished.tmp";
/// Bytes of zeros that are written and synced at a time when a file is filled.
const FILL: usize = 256 << 10;
/// Bytes that leave the page cache at a time behind a reader. The kernel drops only whole folios, which have at most
/// this size on most machines.
const STRETCH: u64 = 2 << 20;

/// The header of a segment, on its first page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Title {
    pub(super) journal: u128,
    pub(super) number: u64,
    /// Offset at which the last frame of the segment before ends; zero in the very first segment.
    pub(super) previous_end: u64,
    /// Checksum of that frame; zero in the very first segment.
    pub(super) previous: u32,
    pub(super) owner: Identity,
    /// Length of the file when the segment was begun, if that is known.
    pub(super) capacity: Option<u64>,
}

/// What was found on a first page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Titled {
    Yes(Title),
    /// Made by a newer version, with this format.
    Newer(u32),
    No,
}

impl Title {
    /// Most bytes that an encoded title can have up to its first checksum, without which it is not valid.
    pub(super) const MOST: usize = 8 + 4 + 16 + 8 + 8 + 4 + 8 + 1 + 255 + 4;

    /// Encodes the title, and fills the page up with zeros.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut page = MAGIC.to_vec();
        page.extend_from_slice(&FORMAT.to_be_bytes());
        page.extend_from_slice(&self.journal.to_be_bytes());
        page.extend_from_slice(&self.number.to_be_bytes());
        page.extend_from_slice(&self.previous_end.to_be_bytes());
        page.extend_from_slice(&self.previous.to_be_bytes());
        page.extend_from_slice(&self.owner.node.0.to_be_bytes());
        // `RocksStorage::open` has refused a name of more than 255 bytes.
        page.push(self.owner.cluster.len() as u8);
        page.extend_from_slice(self.owner.cluster.as_bytes());
        let checksum = crc32c::crc32c(&page);
        page.extend_from_slice(&checksum.to_be_bytes());
        if let Some(capacity) = self.capacity.map(u64::to_be_bytes) {
            page.extend_from_slice(&capacity);
            page.extend_from_slice(&crc32c::crc32c_append(checksum, &capacity).to_be_bytes());
        }
        page.resize(PAGE, 0);
        page
    }

    pub(super) fn decode(page: &[u8]) -> Titled {
        Title::read(page).unwrap_or(Titled::No)
    }

    fn read(page: &[u8]) -> Option<Titled> {
        let mut rest = page.strip_prefix(&MAGIC)?;
        let format = u32::from_be_bytes(take(&mut rest)?);
        let journal = u128::from_be_bytes(take(&mut rest)?);
        let number = u64::from_be_bytes(take(&mut rest)?);
        let previous_end = u64::from_be_bytes(take(&mut rest)?);
        let previous = u32::from_be_bytes(take(&mut rest)?);
        let node = NodeId(u64::from_be_bytes(take(&mut rest)?));
        let [length] = take(&mut rest)?;
        let cluster = rest.split_off(..usize::from(length))?;
        let covered = page.len() - rest.len();
        let checksum = u32::from_be_bytes(take(&mut rest)?);
        if checksum != crc32c::crc32c(&page[..covered]) {
            return None;
        }
        if format != FORMAT {
            return Some(Titled::Newer(format));
        }
        let cluster = String::from_utf8(cluster.to_vec()).ok()?;
        let capacity: [u8; 8] = take(&mut rest)?;
        let is_known = u32::from_be_bytes(take(&mut rest)?) == crc32c::crc32c_append(checksum, &capacity);
        let (owner, capacity) = (Identity { cluster, node }, is_known.then_some(u64::from_be_bytes(capacity)));
        Some(Titled::Yes(Title { journal, number, previous_end, previous, owner, capacity }))
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, after) = rest.split_first_chunk::<N>()?;
    *rest = after;
    Some(*taken)
}

/// Whether a file is to be filled further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fill {
    On,
    /// Allocate the remaining blocks without writing them. The first sync of each then has to record that it is in use.
    Allocate,
    /// The file is not needed any more: give up.
    Never,
}

/// A file that has its final size from the beginning.
#[derive(Debug)]
pub(super) struct SegmentFile {
    pub(super) number: u64,
    file: File,
    path: PathBuf,
    pub(super) capacity: u64,
}

impl SegmentFile {
    /// Creates the file of segment `number`, full of zeros, and makes it durable together with its name.
    ///
    /// Before each part of the file, `rest` is called with the time that the last part took, at first with zero. It may
    /// pause, and says how to go on.
    pub(super) fn create(
        dir: &Path,
        number: u64,
        capacity: u64,
        rest: impl FnMut(Duration) -> Fill,
    ) -> io::Result<SegmentFile> {
        let (unfinished, path) = (dir.join(UNFINISHED), path_of(dir, number));
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&unfinished)?;
        let mut created = SegmentFile { number, file, path, capacity: 0 };
        // If the disk is full, the unfinished file must not take space from others.
        created.extend(capacity, rest).inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
        fs::rename(unfinished, &created.path)?;
        sync_dir(dir)?;
        Ok(created)
    }

    pub(super) fn open(dir: &Path, number: u64) -> io::Result<SegmentFile> {
        let path = path_of(dir, number);
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        let capacity = file.metadata()?.len();
        Ok(SegmentFile { number, file, path, capacity })
    }

    /// Fills the file with zeros up to `capacity`, part by part: one large sync would delay those of the log. If that
    /// fails, the file is as large as before.
    pub(super) fn extend(&mut self, capacity: u64, rest: impl FnMut(Duration) -> Fill) -> io::Result<()> {
        let before = self.capacity;
        self.fill(capacity.next_multiple_of(PAGE as u64), rest).inspect_err(|_| {
            self.capacity = before;
            // If this fails, too, the excess is merely unused.
            let _ = self.file.set_len(before);
        })
    }

    fn fill(&mut self, capacity: u64, mut rest: impl FnMut(Duration) -> Fill) -> io::Result<()> {
        if self.capacity >= capacity {
            return Ok(());
        }
        let zeros = vec![0; FILL];
        let mut took = Duration::ZERO;
        while self.capacity < capacity {
            match rest(took) {
                Fill::On => {
                    let begin = Instant::now();
                    let step = (capacity - self.capacity).min(FILL as u64);
                    self.file.write_all_at(&zeros[..step as usize], self.capacity)?;
                    self.file.sync_data()?;
                    // At once, so that the next part gets the same memory. A virtual machine may hand a whole segment's
                    // worth of freed memory back to its host, and its disk stands still meanwhile.
                    self.leave_cache();
                    (self.capacity, took) = (self.capacity + step, begin.elapsed());
                }
                Fill::Allocate => self.allocate(capacity)?,
                Fill::Never => return Err(io::Error::other("nobody needs it any more")),
            }
        }
        self.file.sync_all()
    }

    /// Enlarges the file to `capacity` without writing. A file system that cannot reserve blocks leaves a hole.
    fn allocate(&mut self, capacity: u64) -> io::Result<()> {
        let allocate = || fallocate(&self.file, FallocateFlags::empty(), self.capacity, capacity - self.capacity);
        match rustix::io::retry_on_intr(allocate) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => self.file.set_len(capacity)?,
            allocated => allocated?,
        }
        self.capacity = capacity;
        Ok(())
    }

    /// Drops the file from the kernel's page cache.
    ///
    /// The kernel caches what was written or read in large pieces as large pieces, and writes all of one out when any
    /// byte of it has changed: for each small frame a hundred times as much. What is not in the cache enters it in
    /// pieces as large as what is written.
    pub(super) fn leave_cache(&self) {
        self.forget(0, None);
    }

    /// Drops from the page cache each [`STRETCH`] that ends in the bytes that were just `read`.
    ///
    /// Nothing before that: another reader may be there, and would lose what the kernel has read ahead for it.
    pub(super) fn leave_cache_behind(&self, read: Range<u64>) {
        let (start, end) = (read.start / STRETCH * STRETCH, read.end / STRETCH * STRETCH);
        if let Some(length) = NonZero::new(end.saturating_sub(start)) {
            self.forget(start, Some(length));
        }
    }

    /// Without a `length`: up to the end.
    #[cfg(target_os = "linux")]
    fn forget(&self, offset: u64, length: Option<NonZero<u64>>) {
        // This is only advice: the kernel may keep pages even if it succeeds.
        if let Err(error) = rustix::fs::fadvise(&self.file, offset, length, rustix::fs::Advice::DontNeed) {
            tracing::debug!(path = %self.path.display(), %error, "the kernel keeps a segment in memory");
        }
    }

    /// Only Linux takes such advice.
    #[cfg(not(target_os = "linux"))]
    #[expect(clippy::unused_self, reason = "the signature is that of Linux")]
    fn forget(&self, _offset: u64, _length: Option<NonZero<u64>>) {}

    /// Renames the file to that of segment `number`, durably, to reuse it. Frames that it still holds are not valid
    /// there.
    pub(super) fn rename(&self, dir: &Path, number: u64) -> io::Result<SegmentFile> {
        let path = path_of(dir, number);
        fs::rename(&self.path, &path)?;
        sync_dir(dir)?;
        self.leave_cache();
        Ok(SegmentFile { number, file: self.file.try_clone()?, path, capacity: self.capacity })
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.path)
    }

    /// Truncates an obsolete file to `size` bytes, to free the space beyond.
    pub(super) fn cut(&self, size: u64) -> io::Result<()> {
        self.file.set_len(size)?;
        // A file system with a journal discards freed blocks only when it commits, and then all together. So make it
        // commit now.
        self.file.sync_all()
    }

    /// Writes all `parts`, one after the other, through the page cache.
    pub(super) fn write(&self, parts: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        write_all(&self.file, parts, offset)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Reads the whole file, into the memory of `buffer` if that is large enough: new memory costs more than reading.
    pub(super) fn read_whole(&self, mut buffer: Vec<u8>) -> io::Result<Vec<u8>> {
        let length = self.capacity as usize;
        if buffer.capacity() < length {
            drop(buffer);
            return self.read(0, length);
        }
        buffer.resize(length, 0);
        self.file.read_exact_at(&mut buffer, 0)?;
        Ok(buffer)
    }

    pub(super) fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    #[cfg(test)]
    pub(super) fn size(&self) -> u64 {
        self.file.metadata().unwrap().len()
    }
}

/// Writes all `parts` to `file`, one after the other.
pub(super) fn write_all(file: &File, mut parts: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
    while !parts.is_empty() {
        match rustix::io::pwritev(file, parts, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                offset += written as u64;
                IoSlice::advance_slices(&mut parts, written);
            }
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

pub(super) fn path_of(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:020}.{SUFFIX}"))
}

pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Removes an unfinished file, and makes the names of all others durable: a process that created or renamed them may
/// have been killed before it had synced the directory.
pub(super) fn settle_names(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(UNFINISHED)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => sync_dir(dir),
    }
}

/// The numbers of the segments in a directory, in ascending order, and the names of all other files, except for an
/// unfinished one.
pub(super) fn list(dir: &Path) -> io::Result<(Vec<u64>, Vec<String>)> {
    let (mut numbers, mut others) = (Vec::new(), Vec::new());
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name == UNFINISHED {
            continue;
        }
        let number = name.strip_suffix(SUFFIX).and_then(|stem| stem.strip_suffix('.')).map(str::parse);
        match number {
            Some(Ok(number)) if path_of(dir, number).file_name().is_some_and(|whole| *whole == *name) => {
                numbers.push(number);
            }
            _ => others.push(name),
        }
    }
    numbers.sort_unstable();
    others.sort_unstable();
    Ok((numbers, others))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// More parts than the kernel takes in one call.
    const PARTS: usize = 2049;

    fn title() -> Title {
        let owner = Identity::new("blue", NodeId(4));
        Title { journal: 5 << 90, number: 3, previous_end: 8192, previous: 77, owner, capacity: None }
    }

    #[test]
    fn titles_come_back_and_damage_is_noticed() {
        let page = title().encode();
        assert_eq!(page.len(), PAGE);
        assert_eq!(Title::decode(&page), Titled::Yes(title()));
        let length = page.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        for bit in 0..length * 8 {
            let mut bad = page.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Title::decode(&bad), Titled::No, "bit {bit}");
        }
        assert_eq!(Title::decode(&page[..20]), Titled::No);
        assert_eq!(Title::decode(&[0; PAGE]), Titled::No);
        let mut newer = page[..length - 4].to_vec();
        newer[11] = 9;
        newer.extend_from_slice(&crc32c::crc32c(&newer).to_be_bytes());
        assert_eq!(Title::decode(&newer), Titled::Newer(9));
    }

    #[test]
    fn the_length_of_the_file_lies_behind_what_older_versions_read() {
        let (old, with_length) = (title().encode(), Title { capacity: Some(1 << 20), ..title() });
        let (mut page, end) = (with_length.encode(), old.iter().rposition(|byte| *byte != 0).unwrap() + 1);
        assert_eq!((&page[..end], Title::decode(&page)), (&old[..end], Titled::Yes(with_length)));
        page[end + 4] ^= 1;
        assert_eq!(Title::decode(&page), Titled::Yes(title()));
    }

    /// Otherwise the state machine could take the room, and a write of the log would fail.
    #[test]
    fn allocated_blocks_are_reserved() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        let reserved = |file: &File| file.metadata().unwrap().blocks() * 512 >= 1 << 20;
        let probe = File::create(dir.path().join("probe")).unwrap();
        let can_reserve = fallocate(&probe, FallocateFlags::empty(), 0, 1 << 20).is_ok() && reserved(&probe);
        let segment = SegmentFile::create(dir.path(), 1, 1 << 20, |_| Fill::Allocate).unwrap();
        assert_eq!(reserved(&segment.file), can_reserve);
    }

    #[test]
    fn files_are_filled_before_they_have_their_name() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = SegmentFile::create(dir.path(), 1, 10_000, |_| Fill::On).unwrap();
        assert_eq!(file.capacity, 12_288);
        assert_eq!(file.read(0, 12_288).unwrap(), [0; 12_288]);
        file.extend(20_000, |_| Fill::On).unwrap();
        file.write(&mut [&b"he"[..], b"", b"re"].map(IoSlice::new), 20_000).unwrap();
        let later = file.rename(dir.path(), 7).unwrap();
        assert_eq!((later.capacity, later.read(20_000, 4).unwrap()), (20_480, b"here".to_vec()));
        assert!(SegmentFile::create(dir.path(), 8, 1 << 20, |_| Fill::Never).is_err());
        assert!(!dir.path().join(UNFINISHED).exists(), "it takes no room");
        assert!(file.extend(1 << 20, |_| Fill::Never).is_err());
        assert_eq!((file.capacity, file.file.metadata().unwrap().len()), (20_480, 20_480));
        let mut many = vec![IoSlice::new(b"abc"); PARTS];
        file.write(&mut many, 3).unwrap();
        assert_eq!(file.read(0, 3 * PARTS + 6).unwrap(), [&[0; 3][..], &b"abc".repeat(PARTS), &[0; 3]].concat());
        let mut steps = [Fill::On, Fill::Allocate].into_iter();
        let early = SegmentFile::create(dir.path(), 9, 8 << 20, |_| steps.next().unwrap()).unwrap();
        assert_eq!((early.capacity, early.size()), (8 << 20, 8 << 20));
        assert!(early.read(0, 8 << 20).unwrap().iter().all(|byte| *byte == 0));
        early.remove().unwrap();
        fs::write(dir.path().join(UNFINISHED), "x").unwrap();
        fs::write(dir.path().join("7.journal"), "x").unwrap();
        assert_eq!(list(dir.path()).unwrap(), (vec![7], vec!["7.journal".to_owned()]));
        assert!(dir.path().join(UNFINISHED).exists());
        settle_names(dir.path()).unwrap();
        settle_names(dir.path()).unwrap();
        assert!(!dir.path().join(UNFINISHED).exists());
        assert_eq!(SegmentFile::open(dir.path(), 7).unwrap().capacity, 20_480);
        later.remove().unwrap();
        assert!(SegmentFile::open(dir.path(), 7).is_err());
    }
}
