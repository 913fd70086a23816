//! The fuzz targets of the log in RocksDB.

use std::path::Path;

use raft_core::fuzzing::{Choices, with_checksums};
use raft_core::{GroupId, LogIndex, NodeId, Segment};

use super::framing::{BLOCK, frame};
use super::manifest::{NEW_FILE, NO_MORE, numbers_of};
use super::meta::{self, Identity, Tag};
use super::record::{self, Generation, HEADER, Key, Record};
use crate::error::StorageError;

/// Decodes a record of the log. If it is accepted, encoding its entries must give the same bytes.
pub fn records(data: &[u8]) -> bool {
    let mut choices = Choices::new(data);
    let (group, first) = (GroupId(choices.number(1)), LogIndex(choices.number(1)));
    let value = if choices.chance(1, 8) { choices.rest().to_vec() } else { mended(group, first, choices) };
    let at = |group, first| Key::new(Generation(data.len() as u64), group, first);
    let key = at(group, first).encode();
    assert_eq!(Key::parse(&key).ok(), Some(at(group, first)));
    assert_eq!(Key::parse(data).map_err(explained).is_ok(), data.len() == key.len());

    let segment = match Record::parse(&key, &value).and_then(|found| Ok((found, found.segment()?))) {
        Ok((found, segment)) => {
            assert_eq!((found.first(), found.last()), (segment.first_index(), segment.last_index()));
            assert!(found.follows(first, found.prev).is_ok());
            assert!(found.follows(first.next(), found.prev).map_err(explained).is_err());
            assert!(found.follows(first, !found.prev).map_err(explained).is_err());
            let mut buf = b"left over".to_vec();
            let link = record::encode(&mut buf, group, first, found.prev, &in_two(&segment));
            assert_eq!((link, &buf), (found.link, &value), "another record of the same entries");
            segment
        }
        Err(error) => {
            explained(error);
            return false;
        }
    };
    // Under another key the record must be refused.
    assert!(Record::parse(&at(group, first.next()).encode(), &value).is_err());
    assert!(Record::parse(&at(GroupId(group.0 ^ 1), first).encode(), &value).is_err());
    assert!(!segment.bytes().is_empty());
    true
}

/// Makes a record with the right checksums, and mostly the right number of entries, which a fuzzer would not guess.
fn mended(group: GroupId, first: LogIndex, mut choices: Choices<'_>) -> Vec<u8> {
    let format = if choices.chance(1, 16) { choices.number(1) as u8 } else { record::FORMAT };
    let miscount = if choices.chance(1, 8) { choices.number(0) as u32 } else { 0 };
    let prev = choices.number(0) as u32;
    let body = with_checksums(first, choices.rest());
    let count = Segment::unpack(first, body.clone().into()).ok().flatten().map_or(0, |segment| segment.len() as u32);
    let mut value = vec![format];
    value.extend_from_slice(&count.wrapping_add(miscount).to_be_bytes());
    value.extend_from_slice(&prev.to_be_bytes());
    let key = [group.0, first.0].map(u64::to_be_bytes).concat();
    let crc = crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(&key), &value), &body);
    value.extend_from_slice(&crc.to_be_bytes());
    assert_eq!(value.len(), HEADER);
    value.extend(body);
    value
}

/// Cuts a segment in two: the encoded record must not depend on how its entries are cut into segments.
fn in_two(segment: &Segment) -> Vec<Segment> {
    let head = segment.prefix(segment.byte_len() / 2);
    let tail = segment.slice(head.last_index().next(), LogIndex::MAX);
    std::iter::once(head).chain(tail).collect()
}

/// Checks that an error has a message for people.
fn explained(error: StorageError) -> StorageError {
    assert!(error.to_string().len() > 10, "{error:?}");
    error
}

/// Decodes a value beside the log: hard state, log start, cuts, founders, known peers or identity. If it is accepted,
/// encoding it must give the same bytes.
pub fn meta(data: &[u8]) -> bool {
    let mut choices = Choices::new(data);
    let group = GroupId(choices.number(1));
    let tag = choices.one_of([Tag::HardState, Tag::LogStart, Tag::Founders, Tag::Peers, Tag::Identity, Tag::Cuts]);
    let key = if tag == Tag::Identity { meta::identity_key() } else { meta::key(group, tag) };
    let group = if tag == Tag::Identity { GroupId(0) } else { group };
    assert_eq!(meta::parse_key(&key).ok(), Some((group, tag)));
    if let Ok((found, tag)) = meta::parse_key(data) {
        assert_eq!(meta::key(found, tag), data, "two keys for one value");
    }
    let mended = !choices.chance(1, 8);
    let rest = choices.rest();
    let value = if mended { meta::seal(&key, rest.to_vec()) } else { rest.to_vec() };
    let written = match tag {
        Tag::HardState => {
            meta::decode_hard_state(&key, group, &value).map(|state| meta::encode_hard_state(&key, state))
        }
        Tag::Founders => meta::decode_founders(&key, group, &value).map(|ids| meta::encode_founders(&key, &ids)),
        Tag::Peers => meta::decode_peers(&key, group, &value).map(|peers| meta::encode_peers(&key, &peers)),
        Tag::Cuts => meta::decode_cuts(&key, group, &value).map(|cuts| meta::encode_cuts(&key, &cuts)),
        Tag::LogStart => meta::decode_log_start(&key, group, &value).map(|start| meta::encode_log_start(&key, &start)),
        Tag::Identity => {
            owner(rest).verify(&value, Path::new("some/dir")).map(|(format, number)| owner(rest).encode(format, number))
        }
    };
    match written {
        Ok(written) => assert_eq!(written, value, "another value of the same meaning"),
        Err(error) => {
            explained(error);
            return false;
        }
    }
    // Under another key the value must be refused.
    assert!(meta::decode_founders(&meta::key(GroupId(group.0 ^ 1), tag), group, &value).is_err());
    true
}

/// Checks files of RocksDB. Any bytes at all must be handled. Valid frames must pass, cut off anywhere. A frame with a
/// wrong length must be refused when RocksDB would take it for the end of the file.
pub fn framing(data: &[u8]) -> bool {
    let mut choices = Choices::new(data);
    if choices.chance(1, 4) {
        return super::framing::check_file(choices.rest()).expect("memory can be read").is_none();
    }
    let (cut, victim, length) = (choices.between(0, 255) as usize, choices.pick(8), choices.number(0) as u16);
    let (mut file, mut starts) = (Vec::new(), Vec::new());
    while !choices.is_over() {
        let kind = choices.between(1, 4) as u8;
        // Large ones reach the end of a block, but cost as much as a thousand small ones.
        let repeat = if choices.chance(1, 40) { 700 } else { 1 };
        let mut payload = choices.bytes(40).repeat(repeat);
        let room = super::framing::room_after(file.len());
        let Some(room) = room.checked_sub(super::framing::HEADER) else {
            file.resize(file.len() + room, 0);
            continue;
        };
        payload.truncate(room);
        starts.push((file.len(), payload.len()));
        file.extend(frame(kind, &payload));
    }
    let look = |file: &[u8]| super::framing::check_file(file).expect("memory can be read");
    let torn = file.len().saturating_sub(cut);
    assert_eq!(look(&file), None);
    let last = starts.iter().rfind(|(at, _)| at + super::framing::HEADER <= torn).map(|(at, _)| &file[*at..torn]);
    assert!(look(&file[..torn]).is_none() || last.is_some_and(has_its_checksum_by_chance));
    if let Some(&(at, right)) = starts.get(starts.len().saturating_sub(victim + 1)) {
        file[at + 4..at + 6].copy_from_slice(&length.to_le_bytes());
        let silent = at + super::framing::HEADER + usize::from(length) > file.len();
        assert!(usize::from(length) == right || !silent || look(&file).is_some(), "frame at {at} of {right} bytes");
    }
    starts.len() > 1
}

/// Whether the first bytes of a torn frame match the checksum of the whole one: then it cannot be recognised as torn.
fn has_its_checksum_by_chance(torn: &[u8]) -> bool {
    let (header, payload) = torn.split_at(super::framing::HEADER);
    (0..=payload.len()).any(|length| frame(header[6], &payload[..length])[..4] == header[..4])
}

/// Looks for ingested files in a MANIFEST. Any bytes must be handled, as a file and as a record. A record that adds the
/// files must be found behind them, in however many frames, unless it is torn.
pub fn manifest(data: &[u8]) -> bool {
    let mut choices = Choices::new(data);
    let (mut record, mut numbers, mut sizes) = (vec![3, 9], Vec::new(), Vec::new());
    for _ in 0..choices.between(1, 4) {
        let (number, size) = (choices.number(7), choices.number(1000));
        let (keys, property) = ([choices.bytes(8), choices.bytes(8)], (choices.between(2, 70), choices.bytes(8)));
        let field = (NEW_FILE, 0u64, number, size, keys, [0u64; 2], property, NO_MORE);
        postcard::to_extend(&field, &mut record).expect("a vector has room");
        numbers.push(number);
        sizes.push(size);
    }
    let parts: Vec<_> = record.chunks(1 + choices.pick(record.len())).collect();
    let torn = 1 + choices.pick(record.len());
    let junk = choices.rest();
    numbers_of(junk, &sizes);
    super::manifest::last_sequence(junk);
    super::extent::last_of(junk);
    let mut file = frame(1, &junk[..junk.len().min(BLOCK / 2)]);
    let before = numbers_of(&file, &sizes);
    for (at, part) in parts.iter().enumerate() {
        let kind = match (at == 0, at + 1 == parts.len()) {
            (true, true) => 1,
            (true, false) => 2,
            (false, false) => 3,
            (false, true) => 4,
        };
        file.extend(frame(kind, part));
    }
    assert_eq!(numbers_of(&file, &sizes), Some(numbers));
    assert_eq!(numbers_of(&file[..file.len() - torn], &sizes), before);
    parts.len() > 1 && !junk.is_empty()
}

/// The owner that the bytes of an identity name, so that it can be accepted.
fn owner(value: &[u8]) -> Identity {
    let node = value.get(4..12).and_then(<[u8]>::first_chunk).map_or(0, |id| u64::from_be_bytes(*id));
    Identity::new(String::from_utf8_lossy(value.get(28..).unwrap_or_default()), NodeId(node))
}
