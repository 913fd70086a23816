//! The real etcd reads and writes these files in `tests/full/etcd/etcd_mode/conversion.rs`.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use raft_node_etcd_proto::mvccpb;
use raft_node_kv::Import;
use raft_node_kv::commands::{ChangeId, KeyValue};
use raft_node_kv::export::export;

use super::bolt::{Entries, Pairs, Reader, Writer};
use super::schema::{KEYS, LEASES, META, decode_change, encode_change};
use super::wal::Summary;
use super::{Database, Error};

const PAGE: usize = 256;

fn file(mut buckets: Vec<(&'static str, Pairs)>) -> Vec<u8> {
    let buckets = buckets.iter_mut().map(|(name, pairs)| (*name, pairs as &mut dyn Entries));
    let (writer, mut bytes) = (Writer::plan(buckets.collect::<BTreeMap<_, _>>(), PAGE), Vec::new());
    let size = writer.size();
    writer.write(&mut bytes).unwrap();
    assert_eq!(size, bytes.len() as u64);
    bytes
}

/// A put, or without a value a delete.
fn change(revision: i64, key: &[u8], value: Option<&[u8]>, lease: i64) -> (Vec<u8>, Vec<u8>) {
    let (key, copied) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value.unwrap_or_default()));
    let record = mvccpb::KeyValue { key, value: copied, create_revision: 2, mod_revision: revision, version: 1, lease };
    (encode_change(ChangeId::first_of(revision), value.is_none()), record.encode_to_vec())
}

fn read(bytes: &[u8]) -> Result<Database<Cursor<&[u8]>>, Error> {
    Database::read(Reader::open(Cursor::new(bytes))?)
}

fn state(bytes: &[u8]) -> Vec<u8> {
    let mut state = Vec::new();
    read(bytes).unwrap().write_state(1, &mut state).unwrap();
    state
}

fn keys(mut state: &[u8]) -> Vec<KeyValue> {
    let mut found = Vec::new();
    let (_, mut values) = export(&mut state, |item, separate| {
        found.push((separate.unwrap().id, item.key));
        Ok(())
    })
    .unwrap();
    found.sort();
    found.into_iter().map(|(id, key)| values.get(id, &key).unwrap()).collect()
}

/// Exports a state, with any temporary file in `dir`. Also returns whether that has succeeded.
fn snapshot(mut state: &[u8], dir: &Path) -> (Vec<u8>, bool) {
    let (mut bytes, mut size) = (Vec::new(), 0);
    let out = &mut bytes;
    let exported = super::export::with_page_size(&mut state, dir, PAGE, |planned| {
        size = planned;
        Ok(out)
    });
    assert_eq!(super::hash::check(&mut Cursor::new(&bytes)).is_ok(), exported.is_ok());
    assert!(exported.is_err() || size == bytes.len() as u64);
    (bytes, exported.is_ok())
}

#[test]
fn trees_of_any_depth_are_read_as_they_were_written() {
    for count in [0, 1, 2, 3, 10, 11, 100, 3000u32] {
        let pairs: Pairs = (0..count)
            .map(|n| (n.to_be_bytes().repeat(1 + n as usize % 40), vec![n as u8; n as usize % 700]))
            .collect();
        let (bytes, mut found) = (file(vec![("a", Vec::new()), ("b", pairs.clone())]), Pairs::new());
        let mut reader = Reader::open(Cursor::new(bytes)).unwrap();
        let collect = |key: Bytes, value: Bytes| {
            found.push((key.into(), value.into()));
            Ok(())
        };
        assert!(reader.walk("b", collect).unwrap() && !reader.walk("c", |_, _| Ok(())).unwrap());
        assert!(found == pairs, "{count}");
    }
}

#[test]
fn a_state_is_the_same_after_the_way_to_etcd_and_back() {
    let changes = (2..200)
        .map(|n| change(n, format!("k{}", n * 7 % 50).as_bytes(), (n % 3 != 1).then_some(&vec![1; n as usize]), 0));
    let first = state(&file(vec![(KEYS, changes.collect()), (META, Vec::new())]));
    assert!(state(&snapshot(&first, Path::new("")).0) == first && keys(&first).len() > 30);
    assert!(!snapshot(&first[..first.len() - 1], Path::new("")).1, "a state that is cut off gets no hash");
}

#[test]
fn only_values_that_are_not_separate_need_a_temporary_file() {
    let items: Vec<_> = (0..60u8)
        .map(|n| KeyValue {
            key: vec![b'k', n].into(),
            value: vec![n; usize::from(n) * 2000].into(),
            create_revision: 2,
            mod_revision: 70 - i64::from(n / 2),
            version: 1,
            lease: 0,
        })
        .collect();
    let mut inline = Vec::new();
    let mut import = Import::new(&mut inline);
    items.iter().for_each(|item| import.add(item).unwrap());
    import.finish(70, &BTreeMap::new()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("missing");
    assert!(!snapshot(&inline, &missing).1);
    let separate = state(&snapshot(&inline, dir.path()).0);
    let mut found = keys(&state(&snapshot(&separate, &missing).0));
    found.sort_by(|a, b| a.key.cmp(&b.key));
    assert!(found == items, "the contents differ");
}

#[test]
fn the_last_record_has_the_revision_even_if_that_has_changed_no_key() {
    let (bytes, mut bumped) =
        (file(vec![(KEYS, vec![change(2, b"a", Some(b"1"), 0)]), (META, Vec::new())]), Vec::new());
    let mut database = read(&bytes).unwrap();
    database.raise(raft_node_runtime::Raise::By(1000)).unwrap();
    database.write_state(1, &mut bumped).unwrap();
    let (bytes, mut revisions) = (snapshot(&bumped, Path::new("")).0, Vec::new());
    let note = |name: Bytes, _| {
        revisions.push(decode_change(&name).unwrap().0.revision);
        Ok(())
    };
    Reader::open(Cursor::new(&bytes)).unwrap().walk(KEYS, note).unwrap();
    assert!(revisions == [2, 1002] && state(&bytes) == bumped, "{revisions:?}");
}

#[test]
fn entries_of_just_over_half_a_page_do_not_take_a_page_each() {
    let pairs = (0..1000u32).map(|n| (n.to_be_bytes().to_vec(), vec![0; PAGE / 2])).collect();
    assert!(file(vec![(KEYS, pairs)]).len() < 800 * PAGE);
}

#[test]
fn a_key_whose_lease_is_gone_stays_without_one() {
    let bytes = file(vec![(KEYS, vec![change(2, b"a", Some(b"1"), 7)]), (LEASES, Vec::new()), (META, Vec::new())]);
    assert_eq!(keys(&state(&bytes)).iter().map(|item| item.lease).collect::<Vec<_>>(), [0]);
}

#[test]
fn a_key_that_is_too_long_is_named_unless_it_was_deleted() {
    let long = [&b"/long\x1b"[..], &[b'x'; 4096]].concat();
    let mut changes = vec![change(2, &long, Some(b"1"), 0)];
    let refusal = read(&file(vec![(KEYS, changes.clone()), (META, Vec::new())])).err().unwrap().to_string();
    assert!(refusal.contains("`/long\\x1bxxx") && refusal.len() < 300, "{refusal}");
    changes.push(change(3, &long, None, 0));
    let bytes = file(vec![(KEYS, changes), (META, Vec::new())]);
    assert_eq!(read(&bytes).map(|database| (database.keys(), database.revision())).unwrap(), (0, 3));
}

#[test]
fn a_file_that_is_cut_or_whose_tree_is_wrong_is_refused() {
    let sound = file(vec![(KEYS, (2..40).map(|n| change(n, b"key", Some(&[0; 50]), 0)).collect()), (META, Vec::new())]);
    assert!((0..sound.len()).step_by(61).all(|length| read(&sound[..length]).is_err()));
    let branch = sound.chunks(PAGE).position(|page| page[8] == 1).unwrap() * PAGE;
    let (own, first_child) = (&sound[branch..][..8], &sound[branch + 24..][..8]);
    for second_child in [own, first_child, &[0; 8], &[0xff; 8]] {
        let mut wrong = sound.clone();
        wrong[branch + 40..][..8].copy_from_slice(second_child);
        assert!(matches!(read(&wrong), Err(Error::Damaged(_))));
    }
}

#[test]
fn two_changes_with_one_id_are_refused() {
    let bytes = file(vec![(KEYS, vec![change(2, b"a", Some(b"1"), 0), change(2, b"b", None, 0)]), (META, Vec::new())]);
    assert!(matches!(read(&bytes), Err(Error::Damaged(_))));
}

#[test]
fn the_last_write_in_a_log_is_not_one_that_was_replaced_or_empty() {
    // Index, and whether there is data. Each record has the checksum of all so far.
    let log = |entries: &[(u8, bool)]| {
        let (mut bytes, mut crc) = (Vec::new(), 0);
        for &(index, has_data) in entries {
            let entry = [&[0x10, 2, 0x18, index][..], if has_data { b"\x22\x01x" } else { b"" }].concat();
            crc = crc32c::crc32c_append(crc, &entry);
            let mut record = vec![0x08, 2];
            prost::encoding::uint32::encode(2, &crc, &mut record);
            prost::encoding::bytes::encode(3, &entry, &mut record);
            bytes.extend([&(record.len() as u64).to_le_bytes()[..], &record].concat());
        }
        bytes
    };
    let ends = |bytes: &[u8]| {
        let mut summary = Summary::default();
        summary.read(bytes).map(|()| (summary.last_write, summary.last_index)).ok()
    };
    let sound = log(&[(1, true), (2, true), (3, false)]);
    assert_eq!(ends(&[&sound[..], &[0; 100]].concat()), Some((2, 3)));
    assert_eq!(ends(&log(&[(1, true), (2, true), (2, false)])), Some((1, 2)));
    assert_eq!(ends(&sound[..sound.len() - 1]), None);
    assert_eq!(ends(&[&sound[..], &[0; 8], &sound].concat()), None, "a gap");
    let mut flipped = sound;
    *flipped.last_mut().unwrap() ^= 1;
    assert_eq!(ends(&flipped), None);
}
