//! The cheapest durable write that a log can make, for the [reference](crate::floors) of a lone write.
//!
//! It has every saving that the journal has for a small write, or the journal would look closer to the reference
//! than it is. It shares no code with the journal, or it would have its faults, too.

use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, OFlags, fadvise, fcntl_setfl};
use tempfile::NamedTempFile;

use crate::floors::SIZE;

/// Bytes of the file, which is overwritten again and again.
const LENGTH: usize = 1 << 20;
const PAGE: usize = 4096;

/// Memory as direct I/O demands it.
#[repr(align(4096))]
struct Page([u8; PAGE]);

/// A file whose blocks were written before, so that a sync writes the data but no metadata of the file system. Writes
/// bypass the page cache (`O_DIRECT`) where the file system allows that.
pub(crate) struct Prepared {
    file: NamedTempFile,
    page: Box<Page>,
    /// Offset of the next write.
    at: usize,
}

impl Prepared {
    pub(crate) fn new(dir: &Path) -> io::Result<Self> {
        let mut file = NamedTempFile::new_in(dir)?;
        file.write_all(&vec![0x5A; LENGTH])?;
        file.as_file().sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
        let page = Box::new(Page([0x5A; PAGE]));
        // Some file systems take the flag, and refuse the write.
        if fcntl_setfl(&file, OFlags::DIRECT).is_err() || file.as_file().write_all_at(&page.0, 0).is_err() {
            fcntl_setfl(&file, OFlags::empty())?;
        }
        Ok(Prepared { file, page, at: 0 })
    }

    /// Overwrites and syncs the page with the next [`SIZE`] bytes. Returns how long that took.
    pub(crate) fn overwrite(&mut self) -> io::Result<Duration> {
        let (within, file) = (self.at % PAGE, self.file.as_file());
        self.page.0[within..].fill(0x5A);
        self.page.0[within..][..SIZE].fill(0xA5);
        let begin = Instant::now();
        file.write_all_at(&self.page.0, (self.at - within) as u64)?;
        file.sync_data()?;
        self.at = (self.at + SIZE) % LENGTH;
        Ok(begin.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{Mode, fcntl_getfl};

    use super::*;

    #[test]
    fn writes_follow_each_other_and_the_file_does_not_grow() {
        let dir = tempfile::tempdir().unwrap();
        let mut prepared = Prepared::new(dir.path()).unwrap();
        // Two writes before the end: the rest goes to the beginning.
        prepared.at = LENGTH - 2 * SIZE;
        for _ in 0..PAGE / SIZE + 3 {
            prepared.overwrite().unwrap();
        }
        let content = std::fs::read(prepared.file.path()).unwrap();
        let written = content.iter().take_while(|byte| **byte == 0xA5).count();
        assert_eq!((content.len(), written, content[LENGTH - 1]), (LENGTH, PAGE + SIZE, 0xA5));
    }

    #[test]
    fn the_cache_is_bypassed_where_that_is_possible() {
        let dir = tempfile::tempdir().unwrap();
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::DIRECT;
        let probe = rustix::fs::open(dir.path().join("probe"), flags, Mode::RWXU);
        let is_possible = probe.and_then(|file| rustix::io::write(file, &Page([1; PAGE]).0)).is_ok();
        let prepared = Prepared::new(dir.path()).unwrap();
        assert_eq!(fcntl_getfl(&prepared.file).unwrap().contains(OFlags::DIRECT), is_possible);
    }
}
