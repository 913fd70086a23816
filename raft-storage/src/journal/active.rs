//! The segment that is written to: makes one frame after the other durable in it.

use std::io::{self, IoSlice};
use std::sync::Arc;

use super::direct::Direct;
use super::file::{PAGE, SegmentFile, Title};
use super::frame::{self, FramePosition};
use super::pages::Pages;
use super::parts::Parts;
use crate::error::StorageError;
use crate::mark::Position;

/// The segment that is written to. After an error it must not be used any more.
#[derive(Debug)]
pub(super) struct Active {
    pub(super) file: Arc<SegmentFile>,
    /// Where the next frame begins.
    pub(super) at: u64,
    /// Checksum of the last frame.
    pub(super) previous: u32,
    /// Frames that were written since the segment was begun or opened, and their bytes.
    pub(super) frames: u64,
    pub(super) bytes: u64,
    /// Absent if frames go through the page cache.
    direct: Option<Direct>,
}

impl Active {
    /// Goes on at offset `at`, behind a frame with the checksum `previous`. Bypasses the page cache if there are
    /// `pages` for that and the file allows it.
    pub(super) fn resume(file: Arc<SegmentFile>, at: u64, previous: u32, pages: Option<Pages>) -> Active {
        let direct =
            pages.and_then(|pages| Direct::open(&file, pages).inspect_err(|error| note_cached(&file, error)).ok());
        Active { file, at, previous, frames: 0, bytes: 0, direct }
    }

    /// Begins a segment: makes its title durable, together with a first frame that has this body.
    pub(super) fn begin(
        file: SegmentFile,
        title: &Title,
        body: &Parts,
        pages: Option<Pages>,
    ) -> Result<Active, StorageError> {
        let mut active = Active::resume(Arc::new(file), PAGE as u64, title.previous, pages);
        active.write_frame(title.journal, &title.encode(), body)?;
        Ok(active)
    }

    /// Makes a further frame of this journal durable. The segment must have room for it.
    pub(super) fn append(&mut self, journal: u128, body: &Parts) -> Result<(), StorageError> {
        self.write_frame(journal, &[], body)
    }

    /// Where the durable frames end.
    pub(super) fn end(&self) -> Position {
        Position { file: self.file.number, offset: self.at }
    }

    /// Whether frames bypass the page cache.
    pub(super) fn is_direct(&self) -> bool {
        self.direct.is_some()
    }

    /// The memory for the direct writes to the next segment. Further frames of this one would go through the cache.
    pub(super) fn pass_on_pages(&mut self) -> Option<Pages> {
        self.direct.take().map(|direct| direct.pages).or_else(Pages::new)
    }

    /// Writes a frame, with `title` right before it and zeros up to the end of the page, and syncs.
    ///
    /// Because of the zeros, a page is either written from its beginning or still in memory (but for the first write
    /// after an open), so it need not be read first.
    fn write_frame(&mut self, journal: u128, title: &[u8], body: &Parts) -> Result<(), StorageError> {
        let place = FramePosition { journal, segment: self.file.number, offset: self.at };
        let (header, checksum) = frame::seal(body, place, self.previous);
        let end = self.at + (header.len() + body.len()) as u64;
        let zeros = &[0; PAGE][..(end.next_multiple_of(PAGE as u64) - end) as usize];
        let before = [title, &header].into_iter().map(IoSlice::new);
        let mut parts: Vec<_> = before.chain(body.slices()).chain([IoSlice::new(zeros)]).collect();
        let written = self.write(&mut parts, self.at - title.len() as u64);
        let failed = |action, error| StorageError::engine(action, format!("{}: {error}", self.file.path().display()));
        written.map_err(|error| failed("write the log", error))?;
        self.file.sync().map_err(|error| failed("sync the log", error))?;
        let size = frame::size(body.len()) as u64;
        (self.at, self.previous) = (self.at + size, checksum);
        (self.frames, self.bytes) = (self.frames + 1, self.bytes + size);
        Ok(())
    }

    fn write(&mut self, parts: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        if let Some(direct) = &mut self.direct {
            match direct.write(&self.file, parts, offset) {
                // The request was refused for its alignment, and no disk has failed. Any other error is final.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => note_cached(&self.file, &error),
                written => return written,
            }
            self.direct = None;
        }
        self.file.write(parts, offset)
    }
}

fn note_cached(file: &SegmentFile, error: &io::Error) {
    tracing::debug!(path = %file.path().display(), %error, "no direct I/O: the segment is written through the page cache");
}
