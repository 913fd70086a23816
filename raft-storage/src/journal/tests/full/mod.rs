//! Direct I/O and the page cache. These tests need `TMPDIR` on a disk.

use super::*;
use crate::cache_probe::{cache_can_be_watched, read_from_disks, uncached};

#[test]
fn writes_are_direct_if_that_is_wanted_and_there_is_one_group() {
    let dir = tempfile::tempdir().unwrap();
    let open = |direct_io| open(dir.path(), &JournalOptions { segment_bytes: 16_384, spare_segments: 2, direct_io });
    let mut storage = open(true);
    direct::require_direct_io();
    for direct_io in [true, false, true] {
        drop(storage);
        storage = open(direct_io);
        storage.commit(&mut Parts::default()).unwrap();
        assert_eq!(storage.active.is_direct(), direct_io);
        begin_next_segment(&mut storage);
        assert_eq!(storage.active.is_direct(), direct_io);
    }
    storage.write(&[(GroupId(9), append(LogIndex(1)).1)]).unwrap();
    begin_next_segment(&mut storage);
    assert!(!storage.active.is_direct());
    storage.delete(GroupId(9)).unwrap();
    begin_next_segment(&mut storage);
    assert!(storage.active.is_direct());
    let last = storage.recover(GroupId::FIRST).unwrap().last_index;
    let entries = storage.reader().entries(GroupId::FIRST, LogIndex(1), last, usize::MAX).unwrap();
    assert_eq!(entries.len() as u64, last.0);
}

/// To find another huge page, the kernel may hold up the write.
#[test]
fn the_memory_for_direct_writes_goes_on_to_the_next_segment() {
    direct::require_direct_io();
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path(), &JournalOptions { segment_bytes: 16_384, ..JournalOptions::default() });
    let mut pages = Pages::new().unwrap();
    *pages.bytes().last_mut().unwrap() = 7;
    let Active { file, at, previous, .. } = &storage.active;
    storage.active = Active::resume(file.clone(), *at, *previous, Some(pages));
    begin_next_segment(&mut storage);
    assert_eq!(storage.active.pass_on_pages().unwrap().bytes().last(), Some(&7));
}

/// An old page in the cache would make acknowledged frames look like an interrupted write.
#[test]
fn opening_reads_the_disk_and_not_the_cache() {
    assert!(cache_can_be_watched());
    let dir = tempfile::tempdir().unwrap();
    let file = open(dir.path(), &JournalOptions::default()).active.file.clone();
    file.read_whole(Vec::new()).unwrap();
    // The second segment, if it has been prepared, would be read from the disk in any case.
    let _ = fs::remove_file(file::path_of(dir.path(), 2));
    let read = read_from_disks(|| drop(open(dir.path(), &JournalOptions::default())));
    // Not all of it: the kernel may keep a page that it is busy with.
    assert!(read >= Some(file.capacity / 2), "{read:?}");
}

/// To drop the zeros only at the end would free as much memory as a segment has, all at once.
#[test]
fn zeros_leave_the_cache_while_a_segment_is_being_filled() {
    const WATCHED: u64 = 4 << 20;
    assert!(cache_can_be_watched());
    let dir = tempfile::tempdir().unwrap();
    let mut file = SegmentFile::create(dir.path(), 1, PAGE as u64, |_| Fill::On).unwrap();
    let (path, mut read) = (file.path().to_owned(), None);
    let rest = |_| {
        if fs::metadata(&path).unwrap().len() < WATCHED {
            return Fill::On;
        }
        read = Some(uncached(&path));
        Fill::Allocate
    };
    file.extend(2 * WATCHED, rest).unwrap();
    assert!(read >= Some(WATCHED / 2), "{read:?}");
}

/// A follower that catches up would otherwise fill its leader's cache with gigabytes that are read once.
#[test]
fn old_entries_leave_the_cache_behind_their_reader_unless_other_groups_share_the_segments() {
    const SEGMENT: u64 = 8 << 20;
    assert!(cache_can_be_watched());
    for is_shared in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut storage = open(dir.path(), &JournalOptions { segment_bytes: SEGMENT, ..JournalOptions::default() });
        if is_shared {
            storage.write(&[(GroupId(2), append(LogIndex(1)).1)]).unwrap();
        }
        // Until a segment of full size is complete, and the next one nearly.
        let (mut last, mut files) = (LogIndex::ZERO, Vec::<Arc<SegmentFile>>::new());
        while files.len() < 2 || storage.active.at < SEGMENT / 8 * 7 {
            last = last.next();
            storage.write(&[append_bytes(last, 60_000)]).unwrap();
            let file = &storage.active.file;
            if file.capacity == SEGMENT && files.last().is_none_or(|before| before.number < file.number) {
                files.push(file.clone());
            }
        }
        let read = |index| assert_eq!(storage.reader().entries(GroupId::FIRST, index, last, 1).unwrap().len(), 1);
        (1..=last.0).map(LogIndex).for_each(read);
        let have_left: Vec<_> = files.iter().map(|file| uncached(file.path()) > SEGMENT / 2).collect();
        assert_eq!(have_left, [!is_shared, false], "the newest segment stays");
        // All is in the cache now. A reader near the end of a segment leaves its beginning to others.
        let near_end = last.0 - storage.active.frames - 50;
        (near_end..=last.0).map(LogIndex).for_each(read);
        assert!(uncached(files[0].path()) <= SEGMENT / 2);
    }
}
