//! Corruption at each position of a record or a file.

use super::*;

#[test]
fn a_flipped_byte_anywhere_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    three_records(dir.path());
    let db = raw(dir.path());
    let all: Vec<_> =
        [RECORDS, "meta"].iter().flat_map(|f| values(&db, f).into_iter().map(move |kv| (*f, kv))).collect();
    drop(db);
    assert_eq!(all.len(), 3 + 2);
    for (family, (key, good)) in all {
        // Opening takes a while: one byte of each field of a header, and some of the entries.
        for at in [0, 1, 4, 5, 9, 12, 13, 17, 21, 29, good.len() - 1].into_iter().filter(|&at| at < good.len()) {
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            put(&raw(dir.path()), family, &key, &bad);
            let error = open(dir.path()).unwrap_err();
            assert!(
                matches!(error, StorageError::Record { .. } | StorageError::Damaged { .. }),
                "byte {at} of {family} {key:?}: {error}"
            );
        }
        put(&raw(dir.path()), family, &key, &good);
    }
    assert_eq!(open(dir.path()).unwrap().recover(GROUP).unwrap().last_index, LogIndex(5));
}

#[test]
fn a_write_ahead_log_cut_anywhere_leaves_whole_writes() {
    let dir = tempfile::tempdir().unwrap();
    let states = history(dir.path());
    let bytes = fs::read(wal(dir.path())).unwrap();
    let (begin, end) = (states[0].1, states[12].1);
    assert!(begin < end && end <= bytes.len() as u64);
    for cut in (begin..=end).step_by(23).chain(states.iter().map(|(_, len)| *len)) {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        fs::write(wal(copy.path()), &bytes[..cut as usize]).unwrap();
        // Everything that was synced before the cut, and nothing of what was not.
        let expected = states.iter().rev().find(|(_, len)| *len <= cut).unwrap();
        let mut storage = open(copy.path()).unwrap();
        assert_eq!(payloads(&storage), expected.0, "cut at {cut}");
        let term = storage.recover(GROUP).unwrap().hard_state.current_term.0;
        assert_eq!(states[term as usize].0, expected.0, "cut at {cut}: the hard state belongs to the entries");
    }
}

#[test]
fn a_damaged_write_ahead_log_loses_nothing_silently() {
    let dir = tempfile::tempdir().unwrap();
    let states = history(dir.path());
    let bytes = fs::read(wal(dir.path())).unwrap();
    // The last write is left alone: damage there can look like a write that a power failure tore.
    let (begin, end) = (states[0].1, states[11].1);
    for at in (begin..end).step_by(17) {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        let mut bad = bytes.clone();
        bad[at as usize] ^= 0x40;
        fs::write(wal(copy.path()), &bad).unwrap();
        match open(copy.path()) {
            Ok(storage) => assert_eq!(payloads(&storage), states[12].0, "byte {at}"),
            Err(StorageError::Damaged { .. } | StorageError::Gap { .. } | StorageError::Record { .. }) => {}
            Err(error) => panic!("byte {at}: {error}"),
        }
    }
}

/// A store whose data lie in sorted files and in the write-ahead log, as after a restart; and what it holds.
fn settled(dir: &Path) -> (Vec<Vec<u8>>, HardState) {
    history(dir);
    // Opening moves what is in the write-ahead log to sorted files.
    let mut storage = open(dir).unwrap();
    let (group, mut write) = append(20, 13, &[b"thirteen"]);
    write.truncate_from = Some(LogIndex(20));
    write.hard_state = Some(HardState { current_term: Term(13), voted_for: Some(NodeId(2)) });
    let last = storage.recover(group).unwrap().last_index;
    assert!(last >= LogIndex(19), "{last}");
    storage.write(&[(group, write)]).unwrap();
    storage.write(&[append(21, 14, &[b"fourteen"])]).unwrap();
    (payloads(&storage), storage.recover(group).unwrap().hard_state)
}

/// A bit is flipped anywhere in any of RocksDB's files: the directory is refused, or everything is there.
#[test]
fn a_flipped_bit_in_any_file_is_refused_or_does_no_harm() {
    let dir = tempfile::tempdir().unwrap();
    let expected = settled(dir.path());
    let mut refused: BTreeMap<String, (u32, u32)> = BTreeMap::new();
    for file in fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path()) {
        let name = file.file_name().unwrap().to_str().unwrap().to_owned();
        let good = fs::read(&file).unwrap();
        // The name of a file of a kind: `000012.sst` is `sst`, `MANIFEST-000005` is `MANIFEST`.
        let kind = name.trim_matches(|c: char| c.is_ascii_digit() || ".-".contains(c)).to_owned();
        let end = good.len();
        let positions = std::env::var("RAFT_DAMAGE_EVERY_BYTE").map_or(40, |_| usize::MAX);
        for at in (0..end).step_by((end / positions).max(1)) {
            let copy = tempfile::tempdir().unwrap();
            copy_dir(dir.path(), copy.path());
            let mut bad = good.clone();
            bad[at] ^= 1 << (at % 8);
            fs::write(copy.path().join(&name), &bad).unwrap();
            let (tried, failed) = refused.entry(kind.clone()).or_default();
            *tried += 1;
            match open(copy.path()) {
                Ok(mut storage) => {
                    let found = (payloads(&storage), storage.recover(GROUP).unwrap().hard_state);
                    assert_eq!(found, expected, "byte {at} of {name}");
                }
                Err(error) => {
                    assert!(error.is_damage(), "byte {at} of {name}: {error}");
                    *failed += 1;
                }
            }
        }
    }
    eprintln!("flips and refusals: {refused:?}");
    for kind in ["sst", "log", "MANIFEST", "CURRENT"] {
        assert!(refused.get(kind).is_some_and(|(_, failed)| *failed > 5), "no damage to {kind}: {refused:?}");
    }
}

/// Writes that move the start of the log, each with entries and a term of its own; some begin the log anew. A crash leaves all of a write or
/// nothing of it.
#[test]
fn the_start_is_durable_with_the_rest_of_its_write() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    let wal = wal(dir.path());
    let mut states = vec![(RecoveredLog::default(), fs::metadata(&wal).unwrap().len())];
    for term in 1..=14u64 {
        let recovered = storage.recover(GROUP).unwrap();
        let last = match term % 3 {
            0 => LogId::new(Term(term), recovered.last_index + term),
            _ => recovered.last(),
        };
        // One write in three does not move the start, one moves it to the last entry, and one begins the log anew.
        let (group, mut write) = append(last.index.0 + 1, term, &[&[7; 90], b"two", b"three"]);
        if term % 3 != 1 {
            write.log_start = Some(SnapshotMeta { last, membership: Membership::of_voters([NodeId(term)]) });
        }
        storage.write(&[(group, write)]).unwrap();
        states.push((storage.recover(GROUP).unwrap(), fs::metadata(&wal).unwrap().len()));
    }
    drop(storage);
    forget_mark(dir.path());
    let bytes = fs::read(&wal).unwrap();
    let (begin, end) = (states[0].1, states[14].1);
    for cut in (begin..=end).step_by(19).chain(states.iter().map(|(_, len)| *len)) {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        fs::write(copy.path().join(wal.file_name().unwrap()), &bytes[..cut as usize]).unwrap();
        let expected = &states.iter().rev().find(|(_, len)| *len <= cut).unwrap().0;
        assert_eq!(open(copy.path()).unwrap().recover(GROUP).unwrap(), *expected, "cut at {cut}");
    }
}

/// A power failure left the write-ahead log with its new length, but without some of the pages of the last write.
#[test]
fn a_last_write_of_which_pages_never_arrived_is_gone_and_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let states = history(dir.path());
    let mut storage = open(dir.path()).unwrap();
    let last = states[12].0.len() as u64;
    storage.write(&[append(last + 1, 13, &[b"durable"])]).unwrap();
    let begin = fs::metadata(wal(dir.path())).unwrap().len() as usize;
    storage.write(&[append(last + 2, 13, &[&vec![7; 50_000]])]).unwrap();
    drop(storage);
    forget_mark(dir.path());
    let bytes = fs::read(wal(dir.path())).unwrap();
    let pages = (begin / 4096..bytes.len().div_ceil(4096)).map(|page| page * 4096);
    // One sector of it, one page, or all from there on.
    let part = |page: usize, length: usize| page..(page + length).min(bytes.len());
    for missing in pages.flat_map(|page| [part(page, 512), part(page, 4096), page..bytes.len()]) {
        if missing.end <= begin {
            continue;
        }
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        let mut torn = bytes.clone();
        torn[missing.start.max(begin)..missing.end].fill(0);
        fs::write(wal(copy.path()), &torn).unwrap();
        for time in ["first", "second"] {
            let mut storage = open(copy.path()).unwrap();
            assert_eq!(storage.recover(GROUP).unwrap().last_index.0, last + 1, "{missing:?}, {time} start");
        }
    }
}
