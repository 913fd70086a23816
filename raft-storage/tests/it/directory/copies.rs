//! Copies of a store that was open, and older copies that were written over a newer directory.

mod full;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use raft_core::LogIndex;
use raft_storage::{Engine, Storage, StorageError, Store};

use super::mark::{Data, ENGINES, change, file_with, fill};
use crate::support::{GROUP, copy_dir, me};

fn open_copy(data: &Data) -> Result<Store, StorageError> {
    Store::open_copy(data.log(), &me(), &data.options)
}

/// The files below `dir`.
fn tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { tree(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() })
        .collect()
}

/// Checks that the log is refused until it was opened as a copy and written to. Returns where it had ended.
#[track_caller]
fn goes_on_as_a_copy(data: &Data) -> u64 {
    let mut lasts = Vec::new();
    for _ in 0..2 {
        assert!(data.open().unwrap_err().is_damage());
        let mut store = open_copy(data).unwrap();
        assert!(store.is_short());
        lasts.push(store.recover(GROUP).unwrap().last_index.0);
    }
    assert_eq!(lasts[0], lasts[1]);
    let mut store = open_copy(data).unwrap();
    fill(&mut store, lasts[0] + 1);
    assert!(!store.is_short());
    drop(store);
    assert_eq!(data.last(), lasts[0] + 1);
    fill(&mut data.open().unwrap(), lasts[0] + 120);
    assert_eq!(data.last(), lasts[0] + 120);
    lasts[0]
}

#[test]
fn a_copy_whose_mark_is_newer_than_its_log_opens_only_as_a_copy() {
    for engine in ENGINES {
        let data = Data::with(engine, 10);
        assert!(!open_copy(&data).unwrap().is_short());
        let copy = data.copy();
        fill(&mut data.open().unwrap(), 20);
        fs::copy(data.mark(), copy.mark()).unwrap();
        assert_eq!(goes_on_as_a_copy(&copy), 10);
    }
}

#[test]
fn neither_a_missing_log_nor_another_one_opens_as_a_copy() {
    for engine in ENGINES {
        let data = Data::with(engine, 10);
        data.replace_log(&Data::with(engine, 5));
        assert!(open_copy(&data).unwrap_err().to_string().contains("another log was in its place"));
        fs::remove_dir_all(data.log()).unwrap();
        assert!(open_copy(&data).unwrap_err().to_string().contains("there was a log in it"));
    }
}

/// The mark was copied first, and the segment with entry 20 when that was its last one.
#[test]
fn a_journal_ends_where_its_copy_has_missed_frames() {
    for (last, part) in [(30, 0..8192 + 4096), (60, 0..16_384)] {
        let data = Data::with(Engine::Journal, 20);
        let earlier = data.copy();
        fill(&mut data.open().unwrap(), last);
        let (segment, bytes, _) = file_with(&earlier.log(), "entry 20.");
        change(&data.log().join(segment.file_name().unwrap()), |now| now[part.clone()].copy_from_slice(&bytes[part]));
        // The segment after the spare one was not there when the folder was listed.
        let _ = fs::remove_file(data.log().join(format!("{:020}.journal", 3)));
        fs::copy(earlier.mark(), data.mark()).unwrap();
        assert_eq!(goes_on_as_a_copy(&data), 20);
    }
}

#[test]
fn a_flipped_bit_is_no_hole() {
    let data = Data::with(Engine::Journal, 20);
    let (segment, _, at) = file_with(&data.log(), "entry 10.");
    change(&segment, |bytes| bytes[at] ^= 1);
    assert!(open_copy(&data).unwrap_err().is_damage());
}

/// The numbered files were copied before several flushes, and the MANIFEST after them.
#[test]
fn a_manifest_that_names_files_of_later_flushes_is_rolled_back() {
    let data = Data::with(Engine::RocksDb, 10);
    let mut store = data.open().unwrap();
    fill(&mut store, 20);
    let copy = data.copy();
    fill(&mut store, 600);
    assert!(!Store::roll_back_copy(&copy.log(), &copy.mark()).unwrap(), "it lacks nothing");
    drop(store);
    let manifest = fs::read_to_string(data.log().join("CURRENT")).unwrap();
    fs::copy(data.log().join(manifest.trim()), copy.log().join(manifest.trim())).unwrap();
    assert!(open_copy(&copy).unwrap_err().is_damage());
    assert!(Store::roll_back_copy(&copy.log(), &copy.mark()).unwrap());
    assert_eq!(goes_on_as_a_copy(&copy), 20);
}

#[test]
fn a_manifest_stays_whole_if_later_files_would_be_lost() {
    let data = Data::with(Engine::RocksDb, 900);
    fs::remove_file(file_with(&data.log(), "entry 1.").0).unwrap();
    let before = tree(data.dir.path());
    assert!(!Store::roll_back_copy(&data.log(), &data.mark()).unwrap());
    assert!(tree(data.dir.path()) == before, "a file has changed");
}
