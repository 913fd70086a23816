//! The journal: torn writes, damage, segments that are used again.

mod full;

use std::fs;
use std::path::{Path, PathBuf};

use raft_core::sim::schedule::Dice;
use raft_core::{
    EntryKind, GroupId, HardState, LogId, LogIndex, Membership, NodeId, Segment, SnapshotMeta, Term, Write, WriteSeq,
};
use raft_storage::{
    Acquaintance, Identity, JournalOptions, JournalStorage, MemoryStorage, RecoveredLog, Storage, StorageError,
    StorageReader,
};

use crate::support::{GROUP, append, copy_dir, forget_mark, me};

fn tiny() -> JournalOptions {
    let mut options = JournalOptions::default();
    (options.segment_bytes, options.spare_segments) = (16_384, 2);
    options
}

fn open(dir: &Path) -> Result<JournalStorage, StorageError> {
    JournalStorage::open(dir, &me(), &tiny())
}

/// The content of a storage: each log, with its entries.
type Contents = Vec<(GroupId, RecoveredLog, Vec<(LogId, Vec<u8>)>)>;

fn contents<S: Storage>(storage: &mut S) -> Contents {
    let groups: Vec<GroupId> = (1..4).map(GroupId).collect();
    let all = |storage: &mut S, group| {
        let log = storage.recover(group).unwrap();
        let first = log.log_start.index.next();
        let entries = storage.reader().entries(group, first, LogIndex::MAX, usize::MAX).unwrap();
        let entries: Vec<_> = entries.iter().map(|entry| (entry.id(), entry.payload.to_vec())).collect();
        assert_eq!(entries.len() as u64, log.last_index.0 - log.log_start.index.0);
        (group, log, entries)
    };
    groups.into_iter().map(|group| all(storage, group)).collect()
}

/// A random write that is correct for a log in this state.
fn any_write(dice: &mut Dice, log: &RecoveredLog, seq: u64) -> Write {
    let before = log.hard_state;
    let mut now = before;
    if before.current_term == Term(0) || dice.chance(1, 10) {
        now = HardState { current_term: Term(before.current_term.0 + 1), voted_for: None };
    }
    let (start, last) = (log.log_start.index.0, log.last_index.0);
    let log_start = (last > start && dice.chance(1, 4)).then(|| {
        let index = LogIndex(dice.between(start + 1, last));
        let at = log.runs.partition_point(|run| run.index <= index);
        let term = log.runs[at - 1].term;
        SnapshotMeta { last: LogId::new(term, index), membership: Membership::of_voters([NodeId(seq)]) }
    });
    let start = log_start.as_ref().map_or(start, |meta| meta.last.index.0);
    let truncate_from = (last > start && dice.chance(1, 8)).then(|| LogIndex(dice.between(start + 1, last)));
    let first = truncate_from.unwrap_or(LogIndex(last + 1));
    let payloads: Vec<Vec<u8>> = (0..dice.between(0, 3))
        .map(|_| vec![seq as u8; dice.between(0, if seq.is_multiple_of(9) { 6000 } else { 300 }) as usize])
        .collect();
    let entries = Segment::pack(first, now.current_term, EntryKind::Command, &payloads);
    Write {
        seq: WriteSeq(seq),
        hard_state: (now != before).then_some(now),
        log_start,
        truncate_from,
        entries: entries.map_or_default(Into::into),
    }
}

fn any_batch(dice: &mut Dice, storage: &mut MemoryStorage, seq: &mut u64) -> Vec<(GroupId, Write)> {
    let mut batch = Vec::new();
    // At most one write for each group, so that each is correct for the state of its log.
    for group in (1..4).map(GroupId).filter(|group| group.0 == 1 || dice.chance(1, 3 + 5 * group.0)).collect::<Vec<_>>()
    {
        *seq += 1;
        batch.push((group, any_write(dice, &storage.recover(group).unwrap(), *seq)));
    }
    batch
}

fn images(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|extension| extension == "journal")).collect();
    files.sort();
    let image = |path: PathBuf| match fs::read(&path) {
        // An obsolete segment may have been renamed or removed by now.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        bytes => Some((path, bytes.unwrap())),
    };
    files.into_iter().filter_map(image).collect()
}

/// Writes `last` to a new journal, behind an entry of `before` bytes. Returns the file that has it, and its bytes.
fn ending_with(dir: &Path, before: usize, last: Write) -> (PathBuf, Vec<u8>) {
    let mut storage = JournalStorage::open(dir, &me(), &JournalOptions::default()).unwrap();
    storage.write(&[append(1, 1, &[&vec![7; before]])]).unwrap();
    storage.write(&[(GROUP, last)]).unwrap();
    let segments = storage.held().0;
    drop(storage);
    forget_mark(dir);
    let mut images = images(dir);
    // A prepared segment would prove that the first frame of the one before it was durable.
    images.drain(segments..).for_each(|(path, _)| fs::remove_file(path).unwrap());
    images.pop().unwrap()
}

fn assert_refused_for_a_bit(dir: &Path, path: &Path, image: &[u8]) {
    fs::write(path, image).unwrap();
    let error = open(dir).unwrap_err();
    assert!(error.is_damage() && error.to_string().contains("one bit"), "{error}");
    assert!(fs::read(path).unwrap() == image, "the file is left as it is");
}

/// Frames and entries have the same kind of checksum. If the lost sectors change it as one bit of the same entry would,
/// both pass once that bit is flipped, and the entry has wrong bytes.
#[test]
fn a_torn_write_that_looks_like_a_flipped_bit_is_refused() {
    const SIZE: usize = 1_000_000;
    let mut dice = Dice::new(1, 80);
    let mut value: Vec<u8> = (0..SIZE).map(|_| dice.between(1, 255) as u8).collect();
    let write = |dir: &Path, value: &[u8]| ending_with(dir, 0, append(2, 1, &[value]).1);
    let (_, image) = write(tempfile::tempdir().unwrap().path(), &value);
    let begin = image.windows(16).position(|bytes| *bytes == value[..16]).unwrap();
    // About one cut in 500 does that by chance. Here the value ends with four bytes that make it so for this one.
    let cut = (begin + SIZE / 2).next_multiple_of(4096) - begin;
    let mut difference = value[..SIZE - 4].to_vec();
    difference[..cut].fill(0);
    difference[1000] = 0x10;
    let remainder = crc32c::crc32c(&difference) ^ crc32c::crc32c(&vec![0; SIZE - 4]);
    value[SIZE - 4..].copy_from_slice(&remainder.to_le_bytes());
    let mut wrong = value.clone();
    wrong[cut..].fill(0);
    wrong[1000] ^= 0x10;
    assert_eq!(crc32c::crc32c(&wrong), crc32c::crc32c(&value));

    let dir = tempfile::tempdir().unwrap();
    let (path, mut image) = write(dir.path(), &value);
    image[begin + cut..].fill(0);
    assert_refused_for_a_bit(dir.path(), &path, &image);
    // With the next cut it is an ordinary torn write.
    image[begin + cut..][..512].copy_from_slice(&value[cut..][..512]);
    fs::write(path, image).unwrap();
    assert_eq!(open(dir.path()).unwrap().recover(GROUP).unwrap().last_index, LogIndex(1));
}

#[test]
fn a_missing_segment_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    for first in 1..80 {
        storage.write(&[append(first, 1, &[&[7; 700]])]).unwrap();
    }
    let (segments, _) = storage.held();
    assert!(segments >= 4, "{segments}");
    drop(storage);
    let files = images(dir.path());
    for (path, _) in &files[..segments - 1] {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        fs::remove_file(copy.path().join(path.file_name().unwrap())).unwrap();
        let error = open(copy.path()).unwrap_err();
        assert!(matches!(error, StorageError::Damaged { .. } | StorageError::Gap { .. }), "{error}");
    }
    // Without any segment, it is not known how the node has voted.
    let mut storage = open(dir.path()).unwrap();
    storage.pin_founders(GROUP, &[NodeId(1)]).unwrap();
    drop(storage);
    files.iter().for_each(|(path, _)| drop(fs::remove_file(path)));
    images(dir.path()).iter().for_each(|(path, _)| fs::remove_file(path).unwrap());
    let error = open(dir.path()).unwrap_err().to_string();
    assert!(error.contains("missing"), "{error}");
}

/// A log that is compacted again and again, beside one that is hardly ever written to: the space they take stays the
/// same.
#[test]
fn segments_are_used_again_and_idle_groups_do_not_prevent_that() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    let idle = append(1, 1, &[b"idle", b"since then"]).1;
    let mut first = 1;
    let mut most = 0;
    for round in 0..120 {
        if round == 3 {
            storage.write(&[(GroupId(2), idle.clone())]).unwrap();
        }
        for _ in 0..12 {
            storage.write(&[append(first, 1, &[&[round as u8; 900]])]).unwrap();
            first += 1;
        }
        let last = LogId::new(Term(1), LogIndex(first - 2));
        let meta = SnapshotMeta { last, membership: Membership::of_voters([NodeId(1)]) };
        let mut compact = append(first, 1, &[]).1;
        compact.log_start = Some(meta);
        storage.write(&[(GROUP, compact)]).unwrap();
        if round > 20 {
            most = most.max(storage.held().0);
        }
        if round % 40 == 39 {
            drop(storage);
            storage = open(dir.path()).unwrap();
        }
    }
    assert!(most <= 12, "{most} segments are held");
    assert!(images(dir.path()).len() <= 16);
    let found = storage.reader().entries(GroupId(2), LogIndex(1), LogIndex::MAX, usize::MAX).unwrap();
    assert_eq!(found.iter().map(|entry| entry.payload.to_vec()).collect::<Vec<_>>(), [&b"idle"[..], b"since then"]);
    assert_eq!(storage.recover(GROUP).unwrap().last_index, LogIndex(first - 1));
}

#[test]
fn a_journal_belongs_to_one_node_and_one_engine() {
    let tmp = tempfile::tempdir().unwrap();
    let dir = tmp.path().join("journal");
    let storage = open(&dir).unwrap();
    let incarnation = storage.incarnation();
    let reader = storage.reader();
    assert!(matches!(open(&dir), Err(StorageError::InUse { .. })));
    drop(storage);
    assert!(matches!(open(&dir), Err(StorageError::InUse { .. })), "a reader keeps it locked");
    drop(reader);
    assert_eq!(open(&dir).unwrap().incarnation(), incarnation);
    let other = |cluster, node| JournalStorage::open(&dir, &Identity::new(cluster, NodeId(node)), &tiny()).unwrap_err();
    assert!(matches!(other("prod", 1), StorageError::WrongCluster { .. }));
    assert!(matches!(other("test", 2), StorageError::WrongNode { .. }));
    let error = crate::support::open(&dir).unwrap_err();
    assert!(matches!(error, StorageError::NotALog { .. }), "{error}");
    let rocks = tmp.path().join("rocks");
    crate::support::open(&rocks).unwrap();
    let error = open(&rocks).unwrap_err().to_string();
    assert!(error.contains("engine `rocksdb`"), "{error}");
    fs::write(dir.join("thesis.tex"), "dear").unwrap();
    assert!(open(&dir).unwrap_err().to_string().contains("thesis.tex"));
}

#[test]
fn what_is_rarely_written_is_kept_too() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    storage.pin_founders(GROUP, &[NodeId(1), NodeId(2)]).unwrap();
    storage.known_peers(GROUP).unwrap().meet(NodeId(2), 77).unwrap();
    storage.write(&[append(1, 1, &[b"x"])]).unwrap();
    storage.write(&[(GroupId(2), append(1, 1, &[b"y"]).1)]).unwrap();
    drop(storage);
    let mut storage = open(dir.path()).unwrap();
    assert_eq!(storage.founders(GROUP).unwrap(), Some(vec![NodeId(1), NodeId(2)]));
    assert!(matches!(storage.pin_founders(GROUP, &[NodeId(3)]), Err(StorageError::WrongFounders { .. })));
    assert_eq!(storage.known_peers(GROUP).unwrap().meet(NodeId(2), 77).unwrap(), Acquaintance::Known);
    assert_eq!(storage.groups(), [GROUP, GroupId(2)]);
    // A group is deleted for good, whether its founders were pinned or not.
    for group in [GROUP, GroupId(2)] {
        assert!(storage.delete(group).unwrap());
        assert!(matches!(storage.recover(group), Err(StorageError::Deleted { .. })));
    }
    assert!(!storage.delete(GroupId(9)).unwrap());
    drop(storage);
    let mut storage = open(dir.path()).unwrap();
    assert_eq!(storage.groups(), []);
    assert!(matches!(storage.recover(GROUP), Err(StorageError::Deleted { .. })));
    assert!(matches!(storage.write(&[append(1, 5, &[b"again"])]), Err(StorageError::BadWrite { .. })));
}
