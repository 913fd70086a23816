//! Reads entries, while another thread writes.

use std::sync::{Arc, PoisonError, RwLock};

use raft_core::{Entries, GroupId, LogIndex, Segment};

use super::file::SegmentFile;
use super::index::{self, Index, Location};
use crate::error::StorageError;
use crate::rocks::RocksReader;
use crate::storage::{Found, StorageReader};

/// Size up to which a piece is read together with its neighbours, in bytes: for it, a system call costs more than a copy.
const SMALL: u32 = 4 << 10;
/// Most bytes between neighbours: headers of frames, and what other groups have written.
const GAP: u32 = 1 << 10;
/// Most pieces that are read together.
const AT_ONCE: usize = 256;

/// A location, and the file in which it lies.
type Place = (Location, Arc<SegmentFile>);

/// Reader of a [`JournalStorage`](crate::JournalStorage). Each call sees one consistent state of the log.
#[derive(Clone)]
pub struct JournalReader {
    index: Arc<RwLock<Index>>,
    /// Keeps the directory locked.
    _meta: RocksReader,
}

impl JournalReader {
    pub(super) fn new(index: Arc<RwLock<Index>>, meta: RocksReader) -> Self {
        JournalReader { index, _meta: meta }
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
            let places = self.index.read().unwrap_or_else(PoisonError::into_inner).find(group, first, last, max_bytes);
            let mut found = Found::new(group, first, last, max_bytes);
            let mut result = Ok(true);
            for neighbours in places.chunk_by(are_neighbours).flat_map(|all| all.chunks(AT_ONCE)) {
                result = read(neighbours, group).and_then(|entries| found.take(&entries));
                if !matches!(result, Ok(true)) {
                    break;
                }
            }
            // While a segment was being read, it may have become obsolete, and its file been reused. Then the start of
            // the log has moved, or the entries have: look them up again.
            let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
            if places.iter().all(|(location, _)| index.holds(location.segment)) {
                return result.map(|_| found.entries);
            }
        }
    }
}

fn are_neighbours((a, _): &Place, (b, _): &Place) -> bool {
    let gap = b.offset.checked_sub(a.offset + a.length);
    a.segment == b.segment && a.length.max(b.length) <= SMALL && gap.is_some_and(|gap| gap <= GAP)
}

/// Reads consecutive pieces, each a neighbour of the one before, with one system call, and verifies them as one segment.
fn read(places: &[Place], group: GroupId) -> Result<Segment, StorageError> {
    let ((first, file), (last, _)) = (&places[0], &places[places.len() - 1]);
    if places.len() == 1 {
        return index::read(file, group, *first);
    }
    let length = last.offset + last.length - first.offset;
    let around = file.read(u64::from(first.offset), length as usize).map_err(index::read_error)?;
    // Into memory of their own: the entries may be kept for a while, and what lies between them is not counted.
    let piece = |(at, _): &Place| &around[(at.offset - first.offset) as usize..][..at.length as usize];
    index::verify(group, first.first, places.iter().map(piece).collect::<Vec<_>>().concat().into())
}
