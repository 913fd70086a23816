//! Reads entries, while another thread writes.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use raft_core::{Entries, GroupId, LogIndex, Segment};

use super::file::SegmentFile;
use super::index::{self, Index, Location};
use crate::error::StorageError;
use crate::rocks::{Pace, RocksReader};
use crate::storage::{CollectedEntries, StorageReader};

/// Size up to which a piece is read together with its neighbours, in bytes: for it, a system call costs more than a copy.
const SMALL: u32 = 4 << 10;
/// Most bytes between neighbours: headers of frames, and what other groups have written.
const GAP: u32 = 1 << 10;
/// Most pieces that are read together.
const AT_ONCE: usize = 256;
/// Most large pieces that are kept because only a part of them was asked for. Each group needs one for each follower that
/// catches up; if more take turns, none gains anything.
const KEPT: usize = 4;
/// Largest piece that is kept, in bytes. A leader packs commands of half as many bytes at most, or a single larger one.
const LARGEST_KEPT: u32 = 8 << 20;

/// A location, and the file in which it lies.
type FileLocation = (Location, Arc<SegmentFile>);

/// Reader of a [`JournalStorage`](crate::JournalStorage). Each call sees one consistent state of the log.
#[derive(Clone)]
pub struct JournalReader {
    index: Arc<RwLock<Index>>,
    /// Large pieces in which a read has ended, the oldest first. A throttled follower asks for some KiB at a time, and a
    /// piece can only be read as a whole. They never become stale: no place in a segment is written twice, and no number of
    /// a segment is used twice.
    begun: Arc<Mutex<VecDeque<(Location, Segment)>>>,
    /// Keeps the directory locked.
    meta: RocksReader,
}

impl JournalReader {
    pub(super) fn new(index: Arc<RwLock<Index>>, meta: RocksReader) -> Self {
        JournalReader { index, begun: Arc::default(), meta }
    }

    pub(crate) fn scrub_files(&self, pace: Pace<'_>) -> Result<(), StorageError> {
        let files: Vec<_> = self.index.read().segments().map(|held| held.file.clone()).collect();
        // In this order: a segment leaves the index before its file is renamed or removed.
        let is_lost = |file: &&Arc<SegmentFile>| {
            file.path().try_exists().is_ok_and(|exists| !exists) && self.index.read().holds(file.number)
        };
        if let Some(file) = files.iter().find(is_lost) {
            let (place, what) = (file.path().display().to_string(), "the file is missing".to_owned());
            return Err(StorageError::Damaged { place, what });
        }
        drop(files);
        self.meta.scrub_files(pace)
    }

    /// Reads neighbours, and lets `found` take its share. Returns whether it wants more.
    fn take(
        &self,
        places: &[FileLocation],
        group: GroupId,
        found: &mut CollectedEntries,
    ) -> Result<bool, StorageError> {
        let location = places[0].0;
        if !(SMALL + 1..=LARGEST_KEPT).contains(&location.length) {
            return found.take(&read(places, group)?);
        }
        // A large piece has no neighbours.
        let kept = {
            let mut begun = self.begun.lock();
            begun.iter().position(|(at, _)| *at == location).and_then(|position| begun.remove(position))
        };
        let entries = kept.map_or_else(|| read(places, group), |(_, entries)| Ok(entries))?;
        let wants_more = found.take(&entries)?;
        if found.entries.last_index() < Some(entries.last_index()) {
            let mut begun = self.begun.lock();
            if begun.len() == KEPT {
                begun.pop_front();
            }
            begun.push_back((location, entries));
        }
        Ok(wants_more)
    }
}

impl StorageReader for JournalReader {
    fn entries(
        &self,
        group: GroupId,
        first: LogIndex,
        last: LogIndex,
        max_bytes: usize,
    ) -> Result<Entries, StorageError> {
        loop {
            let places = self.index.read().find(group, first, last, max_bytes);
            let mut found = CollectedEntries::new(group, first, last, max_bytes);
            let mut result = Ok(true);
            for neighbours in places.chunk_by(are_neighbours).flat_map(|all| all.chunks(AT_ONCE)) {
                result = self.take(neighbours, group, &mut found);
                if !matches!(result, Ok(true)) {
                    break;
                }
            }
            // While a segment was being read, it may have become obsolete, and its file been reused. Then the start of
            // the log has moved, or the entries have: look them up again.
            let index = self.index.read();
            if places.iter().all(|(location, _)| index.holds(location.segment)) {
                let passed = places.iter().take_while(|(location, _)| index.is_read_once(location.segment)).count();
                drop(index);
                leave_cache(&places[..passed]);
                return result.map(|_| found.entries);
            }
        }
    }
}

/// Lets the next reads have the same memory. A follower that catches up would otherwise push everything else out of the
/// page cache.
fn leave_cache(read: &[FileLocation]) {
    for places in read.chunk_by(|(a, _), (b, _)| a.segment == b.segment) {
        let ((first, file), (last, _)) = (&places[0], &places[places.len() - 1]);
        file.leave_cache_behind(u64::from(first.offset)..u64::from(last.offset + last.length));
    }
}

fn are_neighbours((a, _): &FileLocation, (b, _): &FileLocation) -> bool {
    let gap = b.offset.checked_sub(a.offset + a.length);
    a.segment == b.segment && a.length.max(b.length) <= SMALL && gap.is_some_and(|gap| gap <= GAP)
}

/// Reads consecutive pieces, each a neighbour of the one before, with one system call, and verifies them as one segment.
fn read(places: &[FileLocation], group: GroupId) -> Result<Segment, StorageError> {
    let ((first, file), (last, _)) = (&places[0], &places[places.len() - 1]);
    if places.len() == 1 {
        return index::read(file, group, *first);
    }
    let length = last.offset + last.length - first.offset;
    let around = file.read(u64::from(first.offset), length as usize).map_err(index::read_error)?;
    // Into memory of their own: the entries may be kept for a while, and what lies between them is not counted.
    let piece = |(at, _): &FileLocation| &around[(at.offset - first.offset) as usize..][..at.length as usize];
    index::verify(group, first.first, places.iter().map(piece).collect::<Vec<_>>().concat().into())
}

#[cfg(test)]
mod tests {
    use super::super::file::Fill;
    use super::*;

    #[test]
    fn neighbours_are_small_and_near_each_other_in_one_segment() {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(SegmentFile::create(dir.path(), 1, 4096, |_| Fill::On).unwrap());
        let at = |segment, offset, length| (Location { first: LogIndex(1), segment, offset, length }, file.clone());
        let first = at(1, 5000, 100);
        assert!(are_neighbours(&first, &at(1, 5100, 20)) && are_neighbours(&first, &at(1, 5100 + GAP, SMALL)));
        for other in [at(2, 5100, 20), at(1, 5101 + GAP, 20), at(1, 5100, SMALL + 1), at(1, 4900, 20)] {
            assert!(!are_neighbours(&first, &other), "{:?}", other.0);
        }
        assert!(!are_neighbours(&at(1, 0, SMALL + 1), &at(1, SMALL + 1, 20)));
    }
}
