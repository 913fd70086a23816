//! The fuzz targets for snapshot files, which come from the disk or from a leader, and for the file `digest`.
//! `raft_node::fuzzing` lists them.

use std::io::Read as _;
use std::path::Path;

use raft_core::fuzzing::Choices;
use raft_core::{Entries, EntryKind, GroupId, HardState, LogId, LogIndex, Membership, NodeId, Segment, SnapshotMeta};
use raft_core::{Term, Write, WriteSeq};
use raft_storage::{MemoryStorage, Storage as _};

use crate::base::disk_id::DiskId;
use crate::base::error::SnapshotFileError;
use crate::base::files::layout::DIGEST;
use crate::snapshot::file::{FileHeader, FileReader, chunk_head, footer};
use crate::workers::digest_file::{self, DigestFile};

/// Makes a snapshot file, and changes a part of it. The reader must accept it exactly if it is unchanged, and must hand
/// out no byte that was not written, however the reading ends, except for those of a damaged footer.
pub fn snapshots(data: &[u8]) -> bool {
    let mut choices = Choices::new(data);
    let last = LogId::new(Term(choices.number(1)), LogIndex(choices.number(1)));
    let meta = SnapshotMeta { last, membership: Membership::of_voters((1..=choices.between(1, 3)).map(NodeId)) };
    let header = FileHeader { group: GroupId(choices.number(1)), id: choices.number(1), meta };
    let chunks: Vec<_> = (0..choices.pick(5)).map(|_| choices.bytes(20)).filter(|chunk| !chunk.is_empty()).collect();
    let content = chunks.concat();

    let mut parts = vec![header.encode()];
    parts.extend((0..).zip(&chunks).map(|(number, chunk)| [&chunk_head(number, chunk)[..], chunk].concat()));
    parts.push(footer(chunks.len() as u64, content.len() as u64));
    let whole = parts.concat();
    let (file, is_forged) = changed(parts, &mut choices);

    let mut read = Vec::new();
    let outcome = FileReader::read(&file[..], Path::new("fuzz")).and_then(|mut reader| {
        let has_ended = reader.read_to_end(&mut read).is_ok();
        let checked = reader.check_rest();
        assert_eq!(has_ended, checked.is_ok());
        checked.map(|()| reader.header)
    });
    // With a length of 8 a footer whose two counts are equal passes for a chunk. Then the file has no end, and is refused.
    let footer_passed =
        content.len() == chunks.len() && read == [&content, &footer(chunks.len() as u64, 0)[8..16]].concat();
    assert!(content.starts_with(&read) || footer_passed, "other bytes than were written");
    match &outcome {
        Ok(found) => assert!(read == content && (is_forged || (found, &file) == (&header, &whole))),
        Err(SnapshotFileError::Io { .. }) => panic!("damage is taken for a failure of the disk"),
        Err(error) => assert!(file != whole, "a whole file is refused: {error}"),
    }
    outcome.is_ok()
}

/// The file, of its header, chunks and footer, after at most one change. Also returns whether the header was changed
/// and given the right checksum, so that it may be valid.
fn changed(mut parts: Vec<Vec<u8>>, choices: &mut Choices<'_>) -> (Vec<u8>, bool) {
    let (kind, one, other) = (choices.pick(10), choices.pick(parts.len()), choices.pick(parts.len()));
    let one = if kind == 9 { 0 } else { one };
    let (at, length) = (choices.pick(parts[one].len()), parts[one].len());
    match kind {
        3 => parts.swap(one, other),
        4 => drop(parts.remove(one)),
        5 => parts.insert(one, parts[other].clone()),
        6 => parts[one].truncate(at),
        // Not just any bytes: libFuzzer could find those of a valid chunk.
        7 => parts.insert(one + 1, vec![choices.between(0, 255) as u8; choices.pick(31)]),
        8 | 9 => parts[one][at] = choices.between(0, 255) as u8,
        _ => {}
    }
    if kind == 9 {
        let (covered, checksum) = parts[0].split_at_mut(length - 4);
        checksum.copy_from_slice(&crc32c::crc32c(covered).to_be_bytes());
    }
    (parts.concat(), kind == 9)
}

/// The first byte says how much of a log is applied. The others get the right checksum, and are the file `digest` beside
/// that log. Whatever they are, the node must start with a digest of all that it has applied, and must read what it saves.
pub fn digest(data: &[u8]) -> bool {
    const DISK: DiskId = DiskId(7);
    let mut choices = Choices::new(data);
    let id = |index| LogId::new(Term(1), LogIndex(index));
    let applied = id(choices.between(0, 15));
    let body = choices.rest();
    let file = |checksum: u32| [&checksum.to_be_bytes(), body].concat();
    let checksum = crc32c::crc32c(body);
    assert_eq!(digest_file::decode(&file(!checksum), DISK), None);
    if digest_file::decode(&file(checksum), DISK).is_none() {
        return false;
    }

    // The log has the entries after 4 up to 12.
    let entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &[b"command"; 12]).expect("there are some");
    let start = SnapshotMeta { last: id(4), membership: Membership::of_voters([NodeId(1)]) };
    let hard_state = Some(HardState { current_term: Term(1), voted_for: None });
    let write = |entries, log_start| Write { seq: WriteSeq(1), hard_state, log_start, truncate_from: None, entries };
    let writes = [write(entries.into(), None), write(Entries::new(), Some(start))];
    let mut storage = MemoryStorage::default();
    storage.write(&writes.map(|write| (GroupId::FIRST, write))).expect("memory can be written");
    let log = storage.recover(GroupId::FIRST).expect("memory can be read");

    let dir = tempfile::tempdir().expect("there is a temporary directory");
    std::fs::write(dir.path().join(DIGEST), file(checksum)).expect("it can be written");
    let opened = DigestFile::open(dir.path(), DISK, (&log, &storage.reader()), applied).expect("the log is sound");
    let digest = opened.digest.into_inner();
    let checkpoint = digest.checkpoint();
    assert!(checkpoint.last.index >= applied.index, "applied entries are missing");
    assert!(digest.summary().sums.iter().all(|(index, _)| *index <= checkpoint.last.index.0));

    let differing = opened.differing.into_inner();
    let saved = digest_file::encode(DISK, checkpoint, &differing);
    let kept = differing.into_iter().take(digest_file::MOST_PEERS).collect();
    assert_eq!(digest_file::decode(&saved, DISK), Some((checkpoint, kept)));
    true
}
