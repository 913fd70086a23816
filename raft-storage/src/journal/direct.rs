//! Writes to a segment that bypass the kernel's page cache (`O_DIRECT`).
//!
//! Each frame is synced at once and hardly ever read, so the cache only costs time: for each page the kernel allocates
//! memory, notes it as dirty, looks for it at the sync, and reclaims it later. Readers still go through the cache, and
//! so get the kernel's read-ahead. They see every write that has returned, since the kernel drops the pages that it
//! covers both before and after it. Should a kernel fail to, the entries fail their checksums, and the next open
//! empties the cache before it reads.
//!
//! A direct write is not durable by itself: the disk has a cache, too. The caller syncs the file.

use std::fs::File;
use std::io::{self, IoSlice};

use rustix::fs::{Mode, OFlags};

use super::file::{self, PAGE, SegmentFile};
use super::pages::Pages;

/// The flag for direct I/O, if the system has one.
#[cfg(target_os = "linux")]
const DIRECT: Option<OFlags> = Some(OFlags::DIRECT);
#[cfg(not(target_os = "linux"))]
const DIRECT: Option<OFlags> = None;

/// A segment that is open for direct writes. Nothing else may write to its file meanwhile.
#[derive(Debug)]
pub(super) struct Direct {
    file: File,
    /// A write that does not fit in here goes through the cache.
    pub(super) pages: Pages,
    /// Offset in the file of the page that was written last, if `pages` begins with a copy of it.
    last_page: Option<u64>,
}

impl Direct {
    /// # Errors
    /// The file system has no direct I/O, or the process may open no more files.
    pub(super) fn open(segment: &SegmentFile, mut pages: Pages) -> io::Result<Direct> {
        let direct = DIRECT.ok_or(io::ErrorKind::Unsupported)?;
        let file = rustix::fs::open(segment.path(), OFlags::WRONLY | direct | OFlags::CLOEXEC, Mode::empty())?;
        // The kernel looks for a huge page now, and not during the first write, which may be a vote.
        pages.bytes()[0] = 0;
        Ok(Direct { file: file.into(), pages, last_page: None })
    }

    /// Writes `parts` to `segment` at `offset`; they end with a page. What lies before `offset` in its page is written
    /// again, as the kernel would do it.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if the disk does not take direct writes of single pages. After any error, a part
    /// may have been written.
    pub(super) fn write(&mut self, segment: &SegmentFile, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let pages = self.pages.bytes();
        let before = (offset % PAGE as u64) as usize;
        let start = offset - before as u64;
        if self.last_page.take() != Some(start) && before > 0 {
            pages[..before].copy_from_slice(&segment.read(start, before)?);
        }
        let length = before + parts.iter().map(|part| part.len()).sum::<usize>();
        debug_assert!(length > 0 && length.is_multiple_of(PAGE), "{length} bytes are no whole pages");
        if length > pages.len() {
            // Whole pages here, too: the cache does not have the first one, and would read it from the disk.
            return segment.write(&mut [&[IoSlice::new(&pages[..before])], parts].concat(), start);
        }
        let mut filled = before;
        for part in parts {
            pages[filled..][..part.len()].copy_from_slice(part);
            filled += part.len();
        }
        file::write_all(&self.file, &mut [IoSlice::new(&pages[..length])], start)?;
        pages.copy_within(length - PAGE..length, 0);
        self.last_page = Some(start + (length - PAGE) as u64);
        Ok(())
    }
}

/// Fails the test unless temporary files can be written directly, page by page. Does without [`Direct`], so that a fault
/// of that is not blamed on the machine.
#[cfg(test)]
pub(super) fn require_direct_io() {
    #[repr(align(4096))]
    struct Page([u8; PAGE]);
    let (dir, page) = (tempfile::tempdir().unwrap(), Page([1; PAGE]));
    let file = rustix::fs::open(dir.path().join("probe"), OFlags::WRONLY | OFlags::CREATE | OFlags::DIRECT, Mode::RWXU);
    let written = file.and_then(|file| rustix::io::pwrite(file, &page.0, PAGE as u64));
    written.expect("this test needs direct I/O: set `TMPDIR` to a directory on a disk");
}

/// These tests need `TMPDIR` on a disk, and so belong to the full tier.
#[cfg(test)]
mod full {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::super::file::Fill;
    use super::*;

    /// Most bytes of a direct write in these tests: with the smaller memory, they reach its end more often.
    const LARGEST: usize = super::super::pages::ORDINARY;

    /// A segment that is only allocated.
    fn segment(capacity: usize) -> (tempfile::TempDir, SegmentFile, Direct) {
        require_direct_io();
        let dir = tempfile::tempdir().unwrap();
        let file = SegmentFile::create(dir.path(), 1, capacity as u64, |_| Fill::Allocate).unwrap();
        let direct = Direct::open(&file, Pages::with("[never]").unwrap()).unwrap();
        assert!(rustix::fs::fcntl_getfl(&direct.file).unwrap().contains(OFlags::DIRECT));
        (dir, file, direct)
    }

    /// What belongs at these offsets. No two pages are alike.
    fn pattern(range: std::ops::Range<usize>) -> Vec<u8> {
        range.map(|at| (at % 251 + at / PAGE % 5) as u8).collect()
    }

    /// Writes the pattern in several parts, and zeros up to the end of the page.
    fn write(direct: &mut Direct, file: &SegmentFile, range: std::ops::Range<usize>) {
        let (bytes, zeros) = (pattern(range.clone()), vec![0; range.end.next_multiple_of(PAGE) - range.end]);
        let (one, two) = bytes.split_at(bytes.len() / 3);
        direct.write(file, &[one, &[], two, &zeros].map(IoSlice::new), range.start as u64).unwrap();
    }

    #[test]
    fn each_write_keeps_what_came_before_it() {
        let (_dir, file, mut direct) = segment(4 * LARGEST + 10 * PAGE);
        let mut expected = vec![1; file.capacity as usize];
        file.write(&mut [IoSlice::new(&expected)], 0).unwrap();
        // It begins within a page that this writer has not written, as after a restart.
        let ends = [100, 108, 200, PAGE, PAGE + 8, 5 * PAGE - 1, 5 * PAGE, 5 * PAGE + LARGEST, 5 * PAGE + LARGEST + 24];
        // The largest direct write, two that go through the cache, and a small one behind them.
        let large = [5 * PAGE + 2 * LARGEST - 8, 5 * PAGE + 3 * LARGEST - 8, 6 * PAGE + 4 * LARGEST + 40];
        let ends = [&ends[..], &large, &[6 * PAGE + 4 * LARGEST + 48]].concat();
        for range in ends.windows(2).map(|ends| ends[0]..ends[1]) {
            write(&mut direct, &file, range.clone());
            expected[range.clone()].copy_from_slice(&pattern(range.clone()));
            expected[range.end..range.end.next_multiple_of(PAGE)].fill(0);
            assert!(std::fs::read(file.path()).unwrap() == expected, "{range:?}");
        }
    }

    #[test]
    fn a_whole_huge_page_is_written_at_once() {
        let mut pages = Pages::with("[always]").unwrap();
        let size = pages.bytes().len();
        let (_dir, file, mut direct) = segment(2 * size + 2 * PAGE);
        direct.pages = pages;
        for (range, is_direct) in [(0..size - 8, true), (size - 8..2 * size, false), (2 * size..2 * size + 8, true)] {
            write(&mut direct, &file, range.clone());
            assert_eq!(direct.last_page.is_some(), is_direct, "{range:?}");
            assert!(file.read(0, range.end).unwrap() == pattern(0..range.end), "{range:?}");
        }
    }

    /// To read it from the disk again would make a small write take a sixth longer.
    #[test]
    fn the_last_page_is_not_read_again() {
        let (_dir, file, mut direct) = segment(4 * PAGE);
        write(&mut direct, &file, 0..PAGE + 100);
        file.write(&mut [IoSlice::new(b"not seen")], PAGE as u64).unwrap();
        write(&mut direct, &file, PAGE + 104..PAGE + 200);
        let expected = [pattern(0..PAGE + 100), vec![0; 4], pattern(PAGE + 104..PAGE + 200)].concat();
        assert_eq!(file.read(0, PAGE + 200).unwrap(), expected);
    }

    /// The reader keeps bringing the page that is being written into the cache, and those behind it. Some writes
    /// go through the cache themselves.
    #[test]
    fn a_reader_never_gets_an_old_page_from_the_cache() {
        const FRAME: usize = 1000;
        const END: usize = 8000 * FRAME;
        let (_dir, file, mut direct) = segment(END);
        let written = AtomicUsize::new(FRAME);
        write(&mut direct, &file, 0..FRAME);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut lengths = [FRAME; 100].into_iter().chain([LARGEST + 8]).cycle();
                let mut at = FRAME;
                while at < END {
                    let end = END.min(at + lengths.next().unwrap());
                    write(&mut direct, &file, at..end);
                    written.store(end, Ordering::Release);
                    at = end;
                }
            });
            while !writer.is_finished() {
                let end = written.load(Ordering::Acquire);
                assert!(file.read((end - FRAME) as u64, FRAME).unwrap() == pattern(end - FRAME..end), "up to {end}");
            }
        });
        assert!(file.read(0, END).unwrap() == pattern(0..END));
    }
}
