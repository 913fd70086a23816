//! What keeps a directory readable by other releases: the format of a journal, and files that name a prefix extractor.

use std::path::Path;

use raft_storage::{JournalOptions, JournalStorage, Storage, StorageError};
use rocksdb::{BlockBasedOptions, DB, Options, SliceTransform};

use crate::support::{append, list, me, open, payloads};

const IDENTITY: [u8; 9] = [0, 0, 0, 0, 0, 0, 0, 0, 0xF0];

fn raw(dir: &Path) -> DB {
    DB::open_cf(&Options::default(), dir, DB::list_cf(&Options::default(), dir).unwrap()).unwrap()
}

fn identity(db: &DB) -> Vec<u8> {
    db.get_cf(db.cf_handle("meta").unwrap(), IDENTITY).unwrap().unwrap()
}

/// No release has written such a log. To open it without that column family would present it as empty.
#[test]
fn a_log_with_its_records_in_another_column_family_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    raw(dir.path()).create_cf("log", &Options::default()).unwrap();
    assert!(matches!(open(dir.path()), Err(StorageError::NotALog { found, .. }) if found.contains("`log`")));
}

#[test]
fn the_database_within_a_journal_is_not_taken_for_an_empty_log() {
    let dir = tempfile::tempdir().unwrap();
    drop(JournalStorage::open(dir.path(), &me(), &JournalOptions::default()).unwrap());
    let error = open(&dir.path().join("meta")).unwrap_err();
    assert!(matches!(&error, StorageError::NotALog { found, .. } if found.contains("format 1")), "{error}");
}

#[test]
fn a_journal_keeps_the_format_that_older_versions_read() {
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        drop(JournalStorage::open(dir.path(), &me(), &JournalOptions::default()).unwrap());
        assert_eq!(identity(&raw(&dir.path().join("meta")))[..4], [0, 0, 0, 1]);
    }
}

/// Such files have a filter that is empty. A reader that trusted it would find no record.
#[test]
fn files_that_were_written_with_a_prefix_extractor_are_read() {
    const EXTRACTOR: &str = "raft.NoPrefix";
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).unwrap().write(&[append(1, 1, &[b"one", b"two"])]).unwrap();

    let (mut records, mut blocks) = (Options::default(), BlockBasedOptions::default());
    blocks.set_bloom_filter(1.0, false);
    blocks.set_whole_key_filtering(false);
    records.set_block_based_table_factory(&blocks);
    records.set_prefix_extractor(SliceTransform::create(EXTRACTOR, |key| key, Some(|_| false)));
    // Opening turns the write-ahead log into files.
    let families = [("default", records), ("meta", Options::default())];
    drop(DB::open_cf_with_opts(&Options::default(), dir.path(), families).unwrap());
    let files = list(dir.path()).into_iter().map(|name| dir.path().join(name));
    let mut tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    assert!(tables.any(|path| String::from_utf8_lossy(&std::fs::read(path).unwrap()).contains(EXTRACTOR)));

    open(dir.path()).unwrap().write(&[append(3, 1, &[b"new"])]).unwrap();
    assert_eq!(payloads(&open(dir.path()).unwrap()), [b"one", b"two", b"new"]);
}
