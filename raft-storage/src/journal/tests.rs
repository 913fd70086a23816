mod full;

use std::{fs, thread};

use bytes::Bytes;
use raft_core::{Entries, EntryKind, HardState, Segment, Term, WriteSeq};
use testkit::eventually_blocking;

use super::*;
use crate::storage::StorageReader;

fn open(dir: &Path, options: &JournalOptions) -> JournalStorage {
    JournalStorage::open(dir, &Identity::new("test", NodeId(1)), options).unwrap()
}

/// A write of one entry of 1000 bytes.
fn append(index: LogIndex) -> (GroupId, Write) {
    append_bytes(index, 1000)
}

fn append_bytes(index: LogIndex, bytes: usize) -> (GroupId, Write) {
    let entries = Segment::pack(index, Term(1), EntryKind::Command, &[vec![7; bytes]]).map(Entries::from);
    let entries = entries.expect("it has an entry");
    let hard_state = Some(HardState { current_term: Term(1), voted_for: None });
    (GroupId::FIRST, Write { seq: WriteSeq(index.0), hard_state, log_start: None, truncate_from: None, entries })
}

/// The next segment is prepared when the current one begins. If the disk was full then, that must not fail the write that needs the segment later.
#[test]
fn a_disk_that_was_full_for_a_while_is_written_to_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = JournalOptions::default();
    (options.segment_bytes, options.spare_segments) = (16_384, 2);
    let mut storage = open(dir.path(), &options);
    // Wait for the second segment. Then block the name of the temporary file, so that the third cannot be made.
    let obstacle = dir.path().join("unfinished.tmp");
    eventually_blocking("it is prepared", || {
        file::list(dir.path()).unwrap().0.len() >= 2 && fs::create_dir(&obstacle).is_ok()
    });
    begin_next_segment(&mut storage);
    // Leaves time for the attempt to fail. If it is still to come, the outcome is the same.
    thread::sleep(std::time::Duration::from_millis(200));
    fs::remove_dir(&obstacle).unwrap();
    begin_next_segment(&mut storage);
}

/// Otherwise a batch within the limit becomes a frame beyond it: an error, after which nothing can be written any more.
#[test]
fn nothing_moves_along_with_a_batch_that_leaves_no_room() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path(), &JournalOptions::default());
    storage.write(&[append(LogIndex(1))]).unwrap();
    storage.moving.push_back((GroupId::FIRST, LogIndex(1)));
    // 960 MiB that take up one MiB of memory.
    let (mut large, part) = (Parts::default(), Bytes::from(vec![0; 1 << 20]));
    (0..960).for_each(|_| large.share(part.clone()));
    for (mut body, moved) in [(large, 0), (Parts::default(), 1)] {
        assert_eq!(storage.put_moved(&mut body, &[]).unwrap().len(), moved);
    }
}

/// Writes entries until a new segment has begun.
fn begin_next_segment(storage: &mut JournalStorage) {
    let segment = storage.active.file.number;
    while storage.active.file.number == segment {
        let next = storage.recover(GroupId::FIRST).unwrap().last_index.next();
        storage.write(&[append(next)]).unwrap();
    }
}

/// With large frames, the zeros would double what is written to the disk, to save a few syncs a little time.
#[test]
fn the_next_segment_is_filled_while_frames_are_small_and_there_is_time() {
    let dir = tempfile::tempdir().unwrap();
    let options = JournalOptions { segment_bytes: 256 << 10, ..JournalOptions::default() };
    let (mut storage, mut index) = (open(dir.path(), &options), LogIndex::ZERO);
    // Writes until the next segment has begun. Returns after how many of these writes the one ordered was being filled.
    let mut write_segment = |bytes: usize| {
        let (segment, mut filled) = (storage.active.file.number, 0);
        while storage.active.file.number == segment {
            filled += usize::from(storage.spares.fills());
            index = index.next();
            storage.write(&[append_bytes(index, bytes)]).unwrap();
        }
        filled
    };
    // A segment takes 31 small frames. The 24th ends beyond three quarters of it.
    let filled = [8000, 8000, 60_000, 60_000, 8000, 8000].map(&mut write_segment);
    assert!(matches!(filled, [23..=25, 23..=25, 1..=5, 0, 0, 23..=25]), "{filled:?}");
    drop(storage);
    let log = open(dir.path(), &options).recover(GroupId::FIRST).unwrap();
    assert_eq!(log.last_index, index);
}

/// Opens a journal with the entries 1 to 4, in two pieces, behind which `forge` has put a frame that no node would write.
fn open_forged(forge: impl FnOnce(&mut Parts, &RecoveredLog)) -> Result<RecoveredLog, StorageError> {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path(), &JournalOptions::default());
    for first in [1, 3] {
        let (group, write) = append(LogIndex(first));
        storage.write(&[(group, Write { entries: commands(first, 2, 1).into(), ..write })]).unwrap();
    }
    let mut body = Parts::default();
    forge(&mut body, &storage.recover(GroupId::FIRST).unwrap());
    storage.commit(&mut body).unwrap();
    drop(storage);
    JournalStorage::open(dir.path(), &Identity::new("test", NodeId(1)), &JournalOptions::default())?
        .recover(GroupId::FIRST)
}

fn commands(first: u64, count: usize, term: u64) -> Segment {
    Segment::pack(LogIndex(first), Term(term), EntryKind::Command, &vec![b"x"; count]).unwrap()
}

/// Entries are not read a second time. That must hide no hole and no overlap, even if all checksums are right.
#[test]
fn entries_that_do_not_fit_together_are_refused_although_their_frames_are_whole() {
    for first in [4, 6] {
        let write = Write { entries: commands(first, 2, 1).into(), ..append(LogIndex(first)).1 };
        let opened = open_forged(|body, _| record::put_write(body, GroupId::FIRST, &write, false, &mut Vec::new()));
        assert!(matches!(opened, Err(StorageError::Gap { expected: LogIndex(5), .. })), "{first}: {opened:?}");
    }
    let moved = |entries: Segment| {
        open_forged(|body, _| _ = record::put_moved(body, GroupId::FIRST, entries.first_index(), entries.bytes()))
    };
    assert_eq!(moved(commands(1, 2, 1)).unwrap().last_index, LogIndex(4));
    assert!(matches!(moved(commands(1, 1, 1)), Err(StorageError::Gap { expected: LogIndex(2), .. })));
    assert!(matches!(moved(commands(3, 2, 2)), Err(StorageError::Damaged { .. })));
}

#[test]
fn a_checkpoint_says_where_the_log_ends() {
    let ending_with = |last| {
        open_forged(|body, log| {
            record::put_checkpoint(body, GroupId::FIRST, &RecoveredLog { last_index: LogIndex(last), ..log.clone() });
        })
    };
    assert_eq!(ending_with(3).unwrap().last_index, LogIndex(3));
    assert!(matches!(ending_with(5), Err(StorageError::Gap { expected: LogIndex(5), .. })));
}

/// Small pieces are read many at a time. Others lie between them: large ones, and those of another group.
#[test]
fn pieces_that_are_read_together_give_the_same_entries() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path(), &JournalOptions { segment_bytes: 64 << 10, ..JournalOptions::default() });
    let (mut all, mut others) = (Entries::new(), LogIndex::ZERO);
    for round in 0..12 {
        let mut batch = Vec::new();
        for index in (round * 100 + 1..=round * 100 + 100).map(LogIndex) {
            let (group, write) = append_bytes(index, if index.0 % 500 == 0 { 5000 } else { index.0 as usize % 90 });
            all.push(write.entries.segments()[0].clone()).unwrap();
            batch.push((group, write));
            if index.0 % 70 == 0 {
                others = others.next();
                batch.push((GroupId(9), append_bytes(others, if others.0 == 13 { 2000 } else { 10 }).1));
            }
        }
        storage.write(&batch).unwrap();
    }
    assert!(storage.held().0 > 1);
    let reader = storage.reader();
    let read =
        |first, last, max_bytes| reader.entries(GroupId::FIRST, LogIndex(first), LogIndex(last), max_bytes).unwrap();
    let whole = read(1, 1200, usize::MAX);
    assert_eq!(whole, all);
    assert!(whole.segments().len() < 12, "{} reads", whole.segments().len());
    for (first, last, max_bytes) in [(3, 700, usize::MAX), (499, 1200, 6000), (7, 1200, 1), (100, 2000, 20_000)] {
        let mut bytes = 0;
        let wanted = all.iter().filter(|entry| (first..=last).contains(&entry.index.0)).take_while(|entry| {
            bytes += raft_core::ENTRY_HEADER + entry.payload.len();
            bytes <= max_bytes || entry.index.0 == first
        });
        let found = read(first, last, max_bytes);
        assert_eq!(found.iter().collect::<Vec<_>>(), wanted.collect::<Vec<_>>());
    }
}

/// Otherwise a follower that is throttled to 64 KB at a time would have a piece of 4 MiB read 65 times.
#[test]
fn a_large_piece_is_read_once_for_all_its_parts_and_not_kept_beyond_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path(), &JournalOptions::default());
    let (group, write) = append(LogIndex(1));
    storage.write(&[(group, Write { entries: commands(1, 1000, 1).into(), ..write.clone() })]).unwrap();
    let reader = storage.reader();
    let read = |first| reader.entries(group, LogIndex(first), LogIndex::MAX, 9000).unwrap().segments()[0].clone();
    let (front, back) = (read(1), read(501));
    assert_eq!((front.last_index(), back.last_index()), (LogIndex(500), LogIndex(1000)));
    assert_eq!(front.bytes().as_ptr_range().end, back.bytes().as_ptr(), "both are parts of one buffer");
    assert_ne!(read(1).bytes().as_ptr(), front.bytes().as_ptr(), "that buffer was given up");
    // The piece is kept again now, and loses its second half.
    let hard_state = Some(HardState { current_term: Term(2), voted_for: None });
    let (truncate_from, entries) = (Some(LogIndex(501)), commands(501, 1, 2).into());
    storage.write(&[(group, Write { hard_state, truncate_from, entries, ..write })]).unwrap();
    let rest = reader.entries(group, LogIndex(500), LogIndex::MAX, 9000).unwrap();
    assert_eq!(rest.iter().map(|entry| entry.term.0).collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn only_a_few_pieces_are_kept_and_each_for_its_own_group() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path(), &JournalOptions::default());
    for group in 1..=5u8 {
        let entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &[[group; 3000]; 2]).unwrap().into();
        storage.write(&[(GroupId(group.into()), Write { entries, ..append(LogIndex(1)).1 })]).unwrap();
    }
    let reader = storage.reader();
    let front = |group: u8| {
        let entries = reader.entries(GroupId(group.into()), LogIndex(1), LogIndex(1), usize::MAX).unwrap();
        entries.segments()[0].payload(LogIndex(1)).unwrap()
    };
    let fronts = [1, 2, 3, 4, 5].map(front);
    assert_eq!(fronts.each_ref().map(|payload| payload[0]), [1, 2, 3, 4, 5]);
    assert_eq!(front(2).as_ptr(), fronts[1].as_ptr());
    assert_ne!(front(1).as_ptr(), fronts[0].as_ptr());
}

#[test]
fn segments_are_small_on_a_small_disk() {
    assert_eq!(JournalOptions::default().for_disk(1 << 40), JournalOptions::default());
    assert_eq!(JournalOptions::default().for_disk(64 << 20).segment_bytes, 2 << 20);
}

#[test]
fn entries_move_sooner_in_a_journal_that_groups_share() {
    for (groups, needed, moves) in [(1, 24, true), (1, 25, false), (2, 49, true), (2, 50, false)] {
        assert_eq!(is_wasteful(groups, needed, 100), moves, "{groups} groups need {needed}");
    }
}
