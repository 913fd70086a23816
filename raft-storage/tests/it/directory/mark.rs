//! The high-water mark: a log that has lost its end is refused, and no other.

mod full;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use raft_core::{GroupId, HardState, LogId, LogIndex, Membership, NodeId, SnapshotMeta, Term, Write};
use raft_storage::{Engine, Storage, StorageError, Store, StoreOptions};
use tempfile::TempDir;
use testkit::eventually_blocking;

use crate::support::{GROUP, append, copy_dir, list, me, newest_wal};

pub(crate) const ENGINES: [Engine; 2] = [Engine::RocksDb, Engine::Journal];
const PAGE: usize = 4096;

/// A folder with a log, and its mark beside it.
pub(crate) struct Data {
    pub(crate) dir: TempDir,
    pub(crate) options: StoreOptions,
}

impl Data {
    fn new(engine: Engine) -> Data {
        let (dir, mut options) = (tempfile::tempdir().unwrap(), StoreOptions::default());
        (options.engine, options.mark_file) = (Some(engine), Some(dir.path().join("log.mark")));
        (options.journal.segment_bytes, options.rocksdb.write_buffer_bytes) = (16_384, 64 << 10);
        Data { dir, options }
    }

    /// Closed, with the entries 1 to `last`.
    pub(crate) fn with(engine: Engine, last: u64) -> Data {
        let data = Data::new(engine);
        fill(&mut data.open().unwrap(), last);
        data
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    pub(crate) fn mark(&self) -> PathBuf {
        self.dir.path().join("log.mark")
    }

    pub(crate) fn open(&self) -> Result<Store, StorageError> {
        Store::open(self.log(), &me(), &self.options)
    }

    pub(crate) fn last(&self) -> u64 {
        self.open().unwrap().recover(GROUP).unwrap().last_index.0
    }

    /// As a kill would leave it.
    pub(crate) fn copy(&self) -> Data {
        let copy = Data::new(self.options.engine.unwrap());
        copy_dir(self.dir.path(), copy.dir.path());
        copy
    }

    pub(crate) fn replace_log(&self, other: &Data) {
        fs::remove_dir_all(self.log()).unwrap();
        copy_dir(&other.log(), &self.log());
    }

    /// Also at the second attempt, and no file changes. (A journal's `meta` is opened to lock the directory.)
    #[track_caller]
    fn assert_refused(&self, words: &str) {
        let all = || (files(&self.log()), files(self.dir.path()), self.log().exists());
        let before = all();
        for _ in 0..2 {
            let error = self.open().unwrap_err();
            assert!(matches!(error, StorageError::Damaged { .. }) && error.to_string().contains(words), "{error}");
        }
        assert!(all() == before, "a file has changed");
    }
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|file| file.unwrap().path());
    paths.filter(|path| path.is_file()).map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// The file in `dir` that has this text, its bytes, and the text's offset in them.
pub(crate) fn file_with(dir: &Path, text: &str) -> (PathBuf, Vec<u8>, usize) {
    let find = |(path, bytes): (PathBuf, Vec<u8>)| {
        bytes.windows(text.len()).position(|found| found == text.as_bytes()).map(|at| (path, bytes, at))
    };
    files(dir).into_iter().find_map(find).unwrap()
}

pub(crate) fn change(path: &Path, how: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    how(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Appends entries up to `last`, each with a write of its own.
pub(crate) fn fill(store: &mut Store, last: u64) {
    for index in store.recover(GROUP).unwrap().last_index.0 + 1..=last {
        store.write(&[append(index, 1, &[format!("entry {index}.{:300}", "").as_bytes()])]).unwrap();
    }
}

/// Turns the log to zeros from the sector with this entry on.
fn lose_from(data: &Data, index: u64) {
    let (path, _, at) = file_with(&data.log(), &format!("entry {index}."));
    change(&path, |bytes| bytes[at / 512 * 512..].fill(0));
}

#[test]
fn a_log_whose_end_has_turned_to_zeros_is_refused() {
    for engine in ENGINES {
        let data = Data::with(engine, 20);
        lose_from(&data, 15);
        data.assert_refused("the log has lost its end");
        fs::remove_file(data.mark()).unwrap();
        assert!(data.last() < 15, "nothing but the mark shows it");
    }
}

#[test]
fn the_mark_follows_while_the_store_is_open_and_idle() {
    for engine in ENGINES {
        let data = Data::new(engine);
        let mut store = data.open().unwrap();
        for last in [10, 20] {
            fill(&mut store, last);
            eventually_blocking("either page of the mark has the last write", || {
                [0, PAGE].into_iter().all(|page| {
                    let killed = data.copy();
                    change(&killed.mark(), |bytes| bytes[page..page + PAGE].fill(0));
                    lose_from(&killed, last);
                    killed.open().is_err_and(|error| error.to_string().contains("lost its end"))
                })
            });
        }
    }
}

#[test]
fn opening_brings_the_mark_up_to_date() {
    for engine in ENGINES {
        let data = Data::with(engine, 5);
        let older = data.copy();
        fill(&mut data.open().unwrap(), 10);
        // As after a kill, or when version 0.1.0 has written to it.
        fs::copy(older.mark(), data.mark()).unwrap();
        let mut store = data.open().unwrap();
        assert_eq!(store.recover(GROUP).unwrap().last_index, LogIndex(10));
        fs::copy(data.mark(), older.mark()).unwrap();
        older.assert_refused("the log has lost its end");
    }
}

/// None of these writes makes the log longer.
#[test]
fn an_older_copy_is_refused_whatever_it_lacks() {
    let writes: [fn(&mut Store); 5] = [
        |store| {
            let hard_state = Some(HardState { current_term: Term(1), voted_for: Some(NodeId(2)) });
            store.write(&[(GROUP, Write { hard_state, ..append(6, 1, &[]).1 })]).unwrap();
        },
        |store| {
            let write = Write { truncate_from: Some(LogIndex(3)), ..append(3, 2, &[b"x"]).1 };
            store.write(&[(GROUP, write)]).unwrap();
        },
        |store| store.pin_founders(GroupId(2), &[NodeId(1)]).unwrap(),
        |store| _ = store.known_peers(GROUP).unwrap().meet(NodeId(2), 22).unwrap(),
        |store| assert!(store.delete(GROUP).unwrap()),
    ];
    for engine in ENGINES {
        for write in writes {
            let data = Data::with(engine, 5);
            let older = data.copy();
            drop(data.open().unwrap());
            data.replace_log(&older);
            write(&mut data.open().expect("it lacks nothing"));
            data.replace_log(&older);
            data.assert_refused("the log has lost its end");
        }
    }
}

#[test]
fn a_journal_without_its_newest_segments_is_refused() {
    let data = Data::with(Engine::Journal, 100);
    let segments = files(&data.log()).into_keys().filter(|path| path.extension().is_some_and(|end| end == "journal"));
    segments.skip(1).for_each(|path| fs::remove_file(path).unwrap());
    data.assert_refused("the log has lost its end");
}

#[test]
fn a_write_ahead_log_that_is_cut_emptied_or_deleted_is_refused() {
    let data = Data::with(Engine::RocksDb, 5);
    fill(&mut data.open().unwrap(), 10);
    let harms: [fn(&Path); 3] = [
        |path| change(path, |bytes| _ = bytes.pop()),
        |path| change(path, Vec::clear),
        |path| fs::remove_file(path).unwrap(),
    ];
    for harm in harms {
        let copy = data.copy();
        harm(&copy.log().join(newest_wal(&copy.log())));
        copy.assert_refused("the log has lost its end");
    }
}

/// The last write is still in the write-ahead log, but those that were flushed before it would be gone.
#[test]
fn a_manifest_that_is_cut_back_is_refused() {
    let data = Data::with(Engine::RocksDb, 5);
    data.open().unwrap().write(&[append(6, 2, &[])]).unwrap();
    let name = fs::read_to_string(data.log().join("CURRENT")).unwrap();
    let length = fs::metadata(data.log().join(name.trim())).unwrap().len() as usize;
    // RocksDB may have moved a file while it was closed, after the mark was written.
    for cut in (0..length).step_by(23) {
        let copy = data.copy();
        change(&copy.log().join(name.trim()), |bytes| bytes.truncate(cut));
        match copy.open() {
            Ok(mut store) => assert_eq!(store.recover(GROUP).unwrap().last_index, LogIndex(5), "cut at {cut}"),
            Err(_) => copy.assert_refused("its MANIFEST has lost its end"),
        }
    }
}

#[test]
fn a_mark_without_its_log_is_refused() {
    for engine in ENGINES {
        let data = Data::with(engine, 1);
        fs::remove_dir_all(data.log()).unwrap();
        data.assert_refused("there was a log in it");
        fs::create_dir(data.log()).unwrap();
        data.assert_refused("there was a log in it");
        let other = Data::with(engine, 5);
        drop(other.open().unwrap());
        data.replace_log(&other);
        let error = data.open().unwrap_err();
        assert!(error.is_damage() && error.to_string().contains("another log was in its place"), "{error}");
    }
}

#[test]
fn one_page_of_the_mark_is_enough_and_none_is_not() {
    for engine in ENGINES {
        let data = Data::new(engine);
        for (page, last) in [(0, 10), (PAGE, 20)] {
            fill(&mut data.open().unwrap(), last);
            change(&data.mark(), |bytes| bytes[page + 30] ^= 1);
            let copy = data.copy();
            lose_from(&copy, last);
            copy.assert_refused("the log has lost its end");
            assert_eq!(data.last(), last);
        }
        change(&data.mark(), |bytes| [30, PAGE + 30].into_iter().for_each(|at| bytes[at] ^= 1));
        data.assert_refused("no valid high-water mark");
        change(&data.mark(), Vec::clear);
        data.assert_refused("no valid high-water mark");
    }
}

#[test]
fn a_log_without_a_mark_gets_one_wherever_that_is_to_lie() {
    for engine in ENGINES {
        for place in [None, Some("log/here"), Some("not/yet/there")] {
            let mut data = Data::with(engine, 5);
            data.options.mark_file = place.map(|place| data.dir.path().join(place));
            fill(&mut data.open().unwrap(), 20);
            lose_from(&data, 15);
            data.assert_refused("the log has lost its end");
        }
    }
}
