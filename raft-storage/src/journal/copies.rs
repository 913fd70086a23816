//! Journals whose files are from different moments: a copy that was taken while the journal was written, and an older
//! copy that was written over a newer directory.

use std::io::{self, IoSlice};
use std::path::Path;

use super::file::{self, PAGE, SegmentFile, Title, Titled};
use super::frame::{self, FramePosition};
use super::replay::MAX_CAPACITY;
use crate::error::StorageError;
use crate::mark::{MarkFile, Position};

/// Refuses a journal that ends near its mark, beside segments of a later time. Changes nothing.
pub(crate) fn check_unmixed(dir: &Path, marks: &MarkFile) -> Result<(), StorageError> {
    let Some(mark) = marks.mark() else { return Ok(()) };
    // Opening reports files that cannot be read.
    let Ok(Some(newer)) = newer_segment(dir, mark.journal.file) else { return Ok(()) };
    let what = format!("segment {newer} is from a later time than the high-water mark and the segment that it names");
    Err(StorageError::Mixed { dir: dir.to_owned(), what })
}

/// A segment that the journal does not reach from the `marked` one.
///
/// A segment is prepared only when the one before it has been begun. So all from the marked one on follow each other,
/// and only the very last may be unused.
fn newer_segment(dir: &Path, marked: u64) -> io::Result<Option<u64>> {
    let (numbers, _) = file::list(dir)?;
    let Some(&newest) = numbers.last().filter(|newest| newest.saturating_sub(marked) >= 2) else { return Ok(None) };
    let SegmentContent::Begun(first) = read(dir, marked)? else { return Ok(None) };
    for number in marked + 1..newest {
        if numbers.binary_search(&number).is_err() {
            return Ok(Some(newest));
        }
        let title = match Title::decode(&SegmentFile::open(dir, number)?.read(0, PAGE)?) {
            Titled::Yes(title) if title.number == number => title,
            _ => return Ok(matches!(read(dir, number)?, SegmentContent::Unused).then_some(newest)),
        };
        if number == marked + 1 && first.behind == Behind::Nothing && first.end.offset < title.previous_end {
            return Ok(Some(newest));
        }
    }
    Ok(None)
}

/// Where a copy lacks frames that were written after it had passed their place, although it has later ones.
///
/// A program that copies a folder lists it first, so only the last two segments can have changed meanwhile.
pub(super) fn find_hole(dir: &Path, numbers: &[u64]) -> io::Result<Option<Position>> {
    let mut before: Option<Position> = None;
    for &number in &numbers[numbers.len().saturating_sub(2)..] {
        if before.is_some_and(|before| before.file + 1 != number) {
            return Ok(None);
        }
        let frames = match read(dir, number)? {
            SegmentContent::Begun(frames) => frames,
            SegmentContent::Unused => return Ok(before),
            SegmentContent::Damaged => return Ok(None),
        };
        if before.is_some_and(|before| before.offset < frames.previous_end) {
            return Ok(before);
        }
        match frames.behind {
            Behind::Nothing => before = Some(frames.end),
            Behind::LaterFrames => return Ok(Some(frames.end)),
        }
    }
    Ok(None)
}

/// Makes the journal end at a `hole`, durably.
pub(super) fn cut_at(dir: &Path, hole: Position) -> io::Result<()> {
    for number in file::list(dir)?.0.into_iter().filter(|number| *number > hole.file) {
        std::fs::remove_file(file::path_of(dir, number))?;
    }
    file::sync_dir(dir)?;
    let segment = SegmentFile::open(dir, hole.file)?;
    let zeros = vec![0; segment.capacity.saturating_sub(hole.offset) as usize];
    if !zeros.is_empty() {
        segment.write(&mut [IoSlice::new(&zeros)], hole.offset)?;
    }
    segment.sync()?;
    segment.leave_cache();
    Ok(())
}

/// What the file of a segment holds.
enum SegmentContent {
    Begun(Frames),
    /// It had no first frame yet when its beginning was copied.
    Unused,
    /// In a way that no copy explains, such as a flipped bit.
    Damaged,
}

/// The frames with which a segment begins.
struct Frames {
    /// See [`Title::previous_end`].
    previous_end: u64,
    end: Position,
    behind: Behind,
}

#[derive(PartialEq, Eq)]
enum Behind {
    Nothing,
    LaterFrames,
}

fn read(dir: &Path, number: u64) -> io::Result<SegmentContent> {
    let file = SegmentFile::open(dir, number)?;
    if !(PAGE as u64..=MAX_CAPACITY).contains(&file.capacity) {
        return Ok(SegmentContent::Damaged);
    }
    let bytes = file.read_whole(Vec::new())?;
    let title = match Title::decode(&bytes[..PAGE]) {
        Titled::Yes(title) if title.number == number => title,
        // A file that was renamed for reuse still has its old title.
        Titled::Yes(_) => return Ok(SegmentContent::Unused),
        Titled::No if bytes[..PAGE].iter().all(|byte| *byte == 0) => return Ok(SegmentContent::Unused),
        Titled::No | Titled::Newer(_) => return Ok(SegmentContent::Damaged),
    };
    let place = |at: usize| FramePosition { journal: title.journal, segment: number, offset: at as u64 };
    let rest = |at: usize| bytes.get(at..).unwrap_or_default();
    let mut at = PAGE;
    while let Some(frame) = frame::parse(rest(at), place(at)) {
        at += frame.size;
    }
    if title.capacity.is_some_and(|capacity| file.capacity < capacity)
        || frame::wrong_bit(rest(at), place(at)).is_some()
    {
        return Ok(SegmentContent::Damaged);
    }
    if at == PAGE {
        return Ok(SegmentContent::Unused);
    }
    let behind = if frame::find(&bytes, place(at), at).is_some() { Behind::LaterFrames } else { Behind::Nothing };
    let end = Position { file: number, offset: at as u64 };
    Ok(SegmentContent::Begun(Frames { previous_end: title.previous_end, end, behind }))
}
