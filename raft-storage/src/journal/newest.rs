//! The newest segment of a journal that is being opened, whose last write may not have reached the disk.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use super::file::{PAGE, SegmentFile};
use super::frame;

/// The segment that is written to.
pub(super) struct Newest {
    pub(super) file: Arc<SegmentFile>,
    /// What the last write has put into it, and at which offset.
    last_write: Vec<u8>,
    offset: usize,
}

impl Newest {
    /// `bytes` are all of the file, and its last frame lies at `last_frame`.
    pub(super) fn new(file: Arc<SegmentFile>, bytes: &[u8], last_frame: Range<usize>) -> Self {
        // The first frame is written together with the title.
        let offset = if last_frame.start == PAGE { 0 } else { last_frame.start };
        Newest { file, last_write: bytes[offset..bytes.len().min(last_frame.end)].to_vec(), offset }
    }

    /// Writes and syncs the last frame again, and erases the header of an incomplete frame behind it.
    ///
    /// The last frame may exist only in the kernel's memory, or in the disk's: the process was killed before the sync.
    /// Or the sync failed, and the kernel marked the pages clean all the same; opening tries to drop these, but cannot
    /// rely on that.
    pub(super) fn settle(&self) -> io::Result<()> {
        let Newest { file, last_write, offset } = self;
        let zeros = frame::HEADER.min(file.capacity as usize - offset - last_write.len());
        let parts = [last_write, &[0; frame::HEADER][..zeros]];
        file.write(&mut parts.map(IoSlice::new), *offset as u64)?;
        file.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::super::file::Fill;
    use super::*;

    /// The file has ones, where the kernel's memory had sevens.
    #[test]
    fn all_of_the_last_write_is_repeated_and_the_file_does_not_grow() {
        const SIZE: usize = 2 * PAGE;
        for (last_frame, written) in [(PAGE..5000, 0..5000), (5000..6000, 5000..6000), (6000..SIZE - 8, 6000..SIZE - 8)]
        {
            let dir = tempfile::tempdir().unwrap();
            let file = Arc::new(SegmentFile::create(dir.path(), 1, SIZE as u64, |_| Fill::On).unwrap());
            let mut expected = vec![1; SIZE];
            file.write(&mut [IoSlice::new(&expected)], 0).unwrap();
            Newest::new(file.clone(), &[7; SIZE], last_frame).settle().unwrap();
            expected[written.end..SIZE.min(written.end + frame::HEADER)].fill(0);
            expected[written.clone()].fill(7);
            assert!(std::fs::read(file.path()).unwrap() == expected, "{written:?}");
        }
    }
}
