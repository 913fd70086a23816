//! The journal, opened again after interrupted processes, power failures and damage.

mod full;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use raft_core::sim::schedule::Dice;
use raft_core::{GroupId, HardState, LogId, LogIndex, Membership, NodeId, SnapshotMeta, Term, Write};
use raft_storage::{JournalOptions, JournalStorage, Storage, StorageError, StorageReader};
use testkit::eventually_blocking;

use crate::support::{GROUP, append, copy_dir, forget_mark, me};

const OTHER: GroupId = GroupId(2);
const PAGE: usize = 4096;

fn options(segment_bytes: u64, spare_segments: usize) -> JournalOptions {
    let mut options = JournalOptions::default();
    (options.segment_bytes, options.spare_segments) = (segment_bytes, spare_segments);
    options
}

fn open(dir: &Path) -> Result<JournalStorage, StorageError> {
    JournalStorage::open(dir, &me(), &options(16_384, 2))
}

/// The files of the segments, in order.
fn segments(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<_> = files.filter(|path| path.extension().is_some_and(|suffix| suffix == "journal")).collect();
    files.sort();
    files
}

/// Waits until the segment after the active one is prepared. `active` counts from one.
fn prepared(dir: &Path, active: usize) {
    let next = dir.join(format!("{:020}.journal", active + 1));
    eventually_blocking("the next segment is prepared", || next.exists());
}

fn flip(path: &Path, at: usize) {
    let mut image = fs::read(path).unwrap();
    image[at] ^= 1;
    fs::write(path, image).unwrap();
}

fn shorten(path: &Path, size: usize) {
    fs::File::options().write(true).open(path).unwrap().set_len(size as u64).unwrap();
}

/// Puts back what was in this range of the file `before`.
fn restore(path: &Path, before: &[u8], range: std::ops::Range<usize>) {
    let mut image = fs::read(path).unwrap();
    image[range.clone()].copy_from_slice(&before[range]);
    fs::write(path, image).unwrap();
}

/// Appends entries of `size` bytes, one for each index in `indices`, and returns the number of segments in use.
fn fill(storage: &mut JournalStorage, indices: std::ops::RangeInclusive<u64>, size: usize) -> usize {
    indices.for_each(|index| storage.write(&[append(index, 1, &[&vec![7; size]])]).unwrap());
    storage.held().0
}

fn cut(mut write: Write, start: u64) -> Write {
    let last = LogId::new(Term(1), LogIndex(start));
    write.log_start = Some(SnapshotMeta { last, membership: Membership::of_voters([NodeId(1)]) });
    write
}

fn indices(storage: &JournalStorage, group: GroupId) -> Vec<u64> {
    (1..200)
        .find_map(|first| {
            let found = storage.reader().entries(group, LogIndex(first), LogIndex::MAX, usize::MAX).unwrap();
            let found: Vec<u64> = found.iter().map(|entry| entry.index.0).collect();
            (!found.is_empty()).then_some(found)
        })
        .unwrap_or_default()
}

#[test]
fn a_group_that_was_deleted_is_not_missed() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = JournalStorage::open(dir.path(), &me(), &options(16_384, 0)).unwrap();
    for index in 1..60 {
        storage.write(&[(OTHER, append(index, 1, &[&[7; 900]]).1)]).unwrap();
    }
    storage.write(&[append(1, 1, &[b"stays"])]).unwrap();
    assert!(storage.held().0 >= 3);
    storage.delete(OTHER).unwrap();
    assert!(storage.held().0 <= 2, "what it held is free");
    drop(storage);
    let mut storage = open(dir.path()).unwrap();
    assert_eq!(storage.recover(GROUP).unwrap().last_index, LogIndex(1));
    assert!(matches!(storage.recover(OTHER), Err(StorageError::Deleted { .. })));
}

/// Entries that are to move may be obsolete by the time that their group is compacted. If they stayed in the queue for
/// ever, nothing else would move any more.
#[test]
fn logs_move_although_some_of_what_was_to_move_is_gone() {
    const THIRD: GroupId = GroupId(3);
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    storage.write(&[append(1, 1, &[b"a"]), (OTHER, append(1, 1, &[b"idle"]).1)]).unwrap();
    storage.write(&[(THIRD, append(1, 1, &[&[7; 900]]).1)]).unwrap();
    let mut index = 1;
    while storage.held().0 <= 4 {
        index += 1;
        storage.write(&[(THIRD, cut(append(index, 1, &[&[7; 900]]).1, index - 1))]).unwrap();
    }
    for index in 2..1200 {
        storage.write(&[(GROUP, cut(append(index, 1, &[&[7; 900]]).1, index - 1))]).unwrap();
    }
    assert!(storage.held().0 <= 12, "{:?}", storage.held());
    assert_eq!(indices(&storage, OTHER), [1]);
}

/// Otherwise the disk would hold many times what is needed.
#[test]
fn logs_move_as_quickly_as_others_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = JournalStorage::open(dir.path(), &me(), &options(1 << 20, 0)).unwrap();
    let idle: Vec<_> = (1..=80).map(|index| (OTHER, append(index, 1, &[&vec![1; 100_000]]).1)).collect();
    storage.write(&idle).unwrap();
    let (large, mut most) = (vec![2; 4_000_000], 0);
    storage.write(&[append(1, 1, &[&large])]).unwrap();
    for index in 2..60 {
        storage.write(&[(GROUP, cut(append(index, 1, &[&large]).1, index - 1))]).unwrap();
        most = most.max(storage.held().1);
    }
    assert!(most < 96 << 20, "12 MB are needed, and {most} bytes were held");
}

/// A process that opens a directory by mistake must not disturb the one that has it open.
#[test]
fn a_directory_in_use_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path()).unwrap();
    prepared(dir.path(), 1);
    let unfinished = dir.path().join("unfinished.tmp");
    fs::write(&unfinished, "a segment that is being prepared").unwrap();
    assert!(matches!(open(dir.path()), Err(StorageError::InUse { .. })));
    assert!(unfinished.exists());
    drop(storage);
    let _storage = open(dir.path()).unwrap();
    assert_ne!(fs::read(&unfinished).unwrap_or_default(), b"a segment that is being prepared");
}

/// A segment is prepared only when the first frame of the one before it is durable. So a prepared fourth segment proves
/// that the third one had a frame, and its loss is noticed.
#[test]
fn what_is_prepared_tells_what_has_been_there() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    let mut index = 0;
    while storage.held().0 < 3 {
        index += 1;
        fill(&mut storage, index..=index, 900);
    }
    prepared(dir.path(), 3);
    drop(storage);
    forget_mark(dir.path());
    let refused = |what: &str, harm: &dyn Fn(&Path)| {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        harm(&segments(copy.path())[2]);
        match open(copy.path()) {
            Err(StorageError::Damaged { .. }) => {}
            other => panic!("{what}: {:?}", other.map(|mut storage| storage.recover(GROUP).unwrap().last_index)),
        }
    };
    refused("its title", &|path| flip(path, 20));
    refused("its only frame", &|path| (100..102).for_each(|at| flip(path, PAGE + at)));
    refused("it", &|path| fs::remove_file(path).unwrap());
    refused("most of it", &|path| shorten(path, PAGE / 2));
    assert_eq!(open(dir.path()).unwrap().recover(GROUP).unwrap().last_index, LogIndex(index));
}

/// Obsolete segments are kept for reuse. If they are damaged, the journal opens all the same.
#[test]
fn damage_where_nothing_is_needed_does_no_harm() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    fill(&mut storage, 1..=40, 900);
    storage.write(&[(GROUP, cut(append(41, 1, &[b"x"]).1, 40))]).unwrap();
    drop(storage);
    let all = segments(dir.path());
    assert!(all.len() > 2);
    let harms: [fn(&Path); 5] = [
        |path| flip(path, PAGE + 100),
        |path| flip(path, 20),
        |path| fs::remove_file(path).unwrap(),
        |path| shorten(path, PAGE / 2),
        // It cannot be read.
        |path| fs::remove_file(path).and_then(|()| std::os::unix::fs::symlink("nowhere", path)).unwrap(),
    ];
    for damaged in [0, 1] {
        for harm in harms {
            let copy = tempfile::tempdir().unwrap();
            copy_dir(dir.path(), copy.path());
            let oldest = segments(copy.path())[0].clone();
            harm(&segments(copy.path())[damaged]);
            for _ in 0..2 {
                let mut storage = open(copy.path()).unwrap();
                let found = (storage.recover(GROUP).unwrap().last_index, indices(&storage, GROUP));
                assert_eq!((found, oldest.exists()), ((LogIndex(41), vec![41]), false));
            }
        }
    }
}

/// When the title of the only segment is damaged, the journal must not look as if it had never been begun.
#[test]
fn the_only_segment_is_not_begun_anew() {
    for with_spare in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let mut storage = open(dir.path()).unwrap();
        fill(&mut storage, 1..=1, 10);
        prepared(dir.path(), 1);
        drop(storage);
        forget_mark(dir.path());
        if !with_spare {
            fs::remove_file(&segments(dir.path())[1]).unwrap();
        }
        flip(&segments(dir.path())[0], 20);
        let error = open(dir.path()).expect_err("one entry was acknowledged");
        assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
    }
}

/// Whatever of the creation reached the disk, the directory can be opened.
#[test]
fn an_interrupted_creation_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    forget_mark(dir.path());
    for keep in [0..0, 0..512, PAGE..PAGE + 512, 0..PAGE] {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        let files = segments(copy.path());
        files[1..].iter().for_each(|path| fs::remove_file(path).unwrap());
        let whole = fs::read(&files[0]).unwrap();
        fs::write(&files[0], vec![0; whole.len()]).unwrap();
        restore(&files[0], &whole, keep);
        let mut storage = open(copy.path()).unwrap();
        fill(&mut storage, 1..=3, 10);
        drop(storage);
        assert_eq!(open(copy.path()).unwrap().recover(GROUP).unwrap().last_index, LogIndex(3));
    }
}

/// Without any segment or mark, the journal looks like an interrupted creation. But votes may be lost, so the node gets
/// a new incarnation, and its peers do not take it for the one that it was.
#[test]
fn a_journal_without_any_segment_begins_as_somebody_else() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    let before = storage.incarnation();
    fill(&mut storage, 1..=3, 10);
    drop(storage);
    assert_eq!(open(dir.path()).unwrap().incarnation(), before);
    segments(dir.path()).iter().for_each(|path| fs::remove_file(path).unwrap());
    assert!(open(dir.path()).unwrap_err().is_damage());
    forget_mark(dir.path());
    let after = open(dir.path()).unwrap().incarnation();
    assert_ne!(after, before);
    assert_eq!(open(dir.path()).unwrap().incarnation(), after);
}

/// A segment is read into memory as a whole, so its length is checked before.
#[test]
fn a_segment_of_an_impossible_length_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    fill(&mut storage, 1..=3, 10);
    drop(storage);
    fs::File::options().write(true).open(&segments(dir.path())[0]).unwrap().set_len(1 << 40).unwrap();
    let error = open(dir.path()).expect_err("it is no segment");
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
}

/// As by an interrupted copy. The title of a segment of version 0.1.0 does not say how long it was.
#[test]
fn a_newest_segment_that_was_cut_short_is_refused() {
    for (size, says_its_length) in [(PAGE, true), (2 * PAGE, true), (6000, true), (6000, false)] {
        let dir = tempfile::tempdir().unwrap();
        fill(&mut open(dir.path()).unwrap(), 1..=8, 900);
        forget_mark(dir.path());
        let files = segments(dir.path());
        files[1..].iter().for_each(|path| fs::remove_file(path).unwrap());
        if !says_its_length {
            restore(&files[0], &[0; PAGE], 65..PAGE);
            assert_eq!(open(dir.path()).unwrap().recover(GROUP).unwrap().last_index, LogIndex(8));
            forget_mark(dir.path());
        }
        shorten(&files[0], size);
        let error = open(dir.path()).unwrap_err();
        assert!(error.is_damage() && error.to_string().contains("cut short"), "{size}: {error}");
    }
}

/// Only the folder `meta` says which groups were deleted: without it they could come back, and vote again.
#[test]
fn segments_without_the_folder_beside_them_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    fill(&mut storage, 1..=1, 10);
    drop(storage);
    fs::remove_dir_all(dir.path().join("meta")).unwrap();
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(error, StorageError::Damaged { .. }) && error.to_string().contains("meta"), "{error}");
}

/// The power fails twice while the same segment is begun. The first time, its first frame reaches the disk, but not its
/// title: so it was never begun. The second time, the title reaches the disk, but not the frame. Then the frame of the
/// first attempt must not be taken for that of the second.
#[test]
fn a_segment_that_is_begun_twice_has_nothing_of_the_first_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    fill(&mut storage, 1..=1, 900);
    prepared(dir.path(), 1);
    assert_eq!(fill(&mut storage, 2..=2, 14_000), 2, "it had no room in the first segment");
    drop(storage);
    forget_mark(dir.path());
    let second = segments(dir.path())[1].clone();
    let image = fs::read(&second).unwrap();
    restore(&second, &vec![0; image.len()], 0..PAGE);
    // The third segment may have been prepared by now, but not yet when the power failed.
    for path in &segments(dir.path())[2..] {
        fs::remove_file(path).unwrap();
    }
    let mut storage = open(dir.path()).unwrap();
    assert_eq!(storage.recover(GROUP).unwrap().last_index, LogIndex(1));
    // One write that fits into the first segment, and one that begins the second. Of the latter, only the title reaches
    // the disk.
    fill(&mut storage, 2..=2, 900);
    let before = fs::read(&second).unwrap();
    assert_eq!(fill(&mut storage, 3..=3, 14_000), 2);
    drop(storage);
    for path in &segments(dir.path())[2..] {
        fs::remove_file(path).unwrap();
    }
    forget_mark(dir.path());
    restore(&second, &before, PAGE..before.len());
    let mut storage = open(dir.path()).unwrap();
    assert_eq!(storage.recover(GROUP).unwrap().last_index, LogIndex(2));
}

/// The last frame may be one that was not synced, or whose sync failed: it may be in the kernel's memory only. So it is
/// written again when the journal is opened.
#[test]
fn the_last_frame_is_written_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    fill(&mut storage, 1..=3, 10);
    drop(storage);
    let first = segments(dir.path())[0].clone();
    let long_ago = SystemTime::UNIX_EPOCH + Duration::from_secs(1000);
    fs::File::options().write(true).open(&first).unwrap().set_modified(long_ago).unwrap();
    let before = fs::read(&first).unwrap();
    drop(open(dir.path()).unwrap());
    assert!(fs::metadata(&first).unwrap().modified().unwrap() > long_ago, "nothing was written");
    assert!(fs::read(&first).unwrap() == before, "something else was written");
}

/// Entries move out of the oldest segment a few at a time, and meanwhile some of the others are compacted away. When
/// the journal is replayed without the oldest segment, the log has a hole until the frame with the rest of the moved
/// entries.
#[test]
fn a_log_is_cut_while_it_moves() {
    let dir = tempfile::tempdir().unwrap();
    let large = options(1 << 20, 0);
    let mut storage = JournalStorage::open(dir.path(), &me(), &large).unwrap();
    let (part, small) = (vec![1; 100_000], vec![2; 10]);
    storage.write(&[(OTHER, append(1, 1, &[&part, &part, &part]).1)]).unwrap();
    storage.write(&[(OTHER, append(4, 1, &vec![&small[..]; 17]).1)]).unwrap();
    storage.write(&[(OTHER, append(21, 1, &[]).1)]).unwrap();
    let mut index = 1;
    // Entries begin to move when there are more than 4 segments, and little in them is needed.
    while storage.held().0 <= 4 {
        let (_, write) = append(index, 1, &[&vec![3; 250_000]]);
        storage.write(&[(GROUP, write)]).unwrap();
        storage.write(&[(GROUP, cut(append(index + 1, 1, &[]).1, index))]).unwrap();
        index += 1;
    }
    let (_, touch) = append(index, 1, &[b"x"]);
    storage.write(&[(GROUP, touch)]).unwrap();
    storage.write(&[(OTHER, cut(append(21, 1, &[]).1, 6))]).unwrap();
    storage.write(&[(OTHER, cut(append(21, 1, &[]).1, 8))]).unwrap();
    for more in 1..4 {
        storage.write(&[append(index + more, 1, &[b"y"])]).unwrap();
    }
    assert_eq!(indices(&storage, OTHER), (9..=20).collect::<Vec<_>>());
    drop(storage);
    let oldest = segments(dir.path())[0].file_name().unwrap().to_owned();
    assert_ne!(oldest, "00000000000000000001.journal", "everything moved out of it");
    let storage = JournalStorage::open(dir.path(), &me(), &large).unwrap();
    assert_eq!(indices(&storage, OTHER), (9..=20).collect::<Vec<_>>());
}

/// A busy group that is compacted with each of its writes does not keep the entries of others from moving.
#[test]
fn logs_move_while_others_are_cut() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    storage.write(&[(OTHER, append(1, 1, &[b"idle"]).1)]).unwrap();
    let mut most = 0;
    fill(&mut storage, 1..=1, 900);
    for index in 2..1200 {
        let (_, write) = append(index, 1, &[&[7; 900]]);
        storage.write(&[(GROUP, cut(write, index - 1))]).unwrap();
        most = most.max(storage.held().0);
    }
    assert!(most <= 12, "{most} segments are held");
    drop(storage);
    let mut storage = open(dir.path()).unwrap();
    assert_eq!((indices(&storage, OTHER), storage.recover(GROUP).unwrap().last_index), (vec![1], LogIndex(1199)));
    assert_eq!(storage.recover(OTHER).unwrap().hard_state, HardState { current_term: Term(1), voted_for: None });
}

/// What has just moved is planned to move once more when its frame begins a segment. That must not hold up the next plan.
#[test]
fn moving_keeps_up_when_each_write_begins_a_segment() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    storage.write(&[append(1, 1, &[b"x"]), (OTHER, append(1, 1, &[b"x"]).1)]).unwrap();
    for index in 2..=100 {
        let large = cut(append(index, 1, &[&[7; 9000]]).1, index - 1);
        storage.write(&[(GROUP, large), (OTHER, append(index, 1, &[b"x"]).1)]).unwrap();
    }
    assert!(storage.held().0 <= 12, "{:?}", storage.held());
    assert_eq!(indices(&storage, OTHER).len(), 100);
}
