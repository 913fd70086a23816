//! Makes database files of sorted items.
//!
//! What a snapshot holds is sorted already. Through the write path it would be written three times (buffer, first level, the levels below) and sorted again; as files it is
//! written once, and until it is complete the database does not know of it.

use std::io;
use std::path::Path;

use rocksdb::{Options, SstFileWriter};

use super::files::Files;
use crate::base::error::KvError;

/// Size at which a file is complete, in bytes.
pub(crate) const FILE_BYTES: u64 = 16 << 20;

/// Why there are no files.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TableError {
    /// The item does not come after the one before it.
    #[error("the keys do not ascend")]
    NotAscending,
    #[error(transparent)]
    Database(#[from] rocksdb::Error),
    #[error(transparent)]
    Disk(#[from] io::Error),
}

impl TableError {
    /// As an error of the store in `dir`.
    pub(crate) fn of_store(self, dir: &Path, doing: &'static str) -> KvError {
        let dir = dir.to_owned();
        match self {
            TableError::NotAscending => KvError::Damaged { dir, what: self.to_string() },
            TableError::Database(source) => KvError::Database { dir, doing, source },
            TableError::Disk(source) => KvError::Directory { dir, source },
        }
    }
}

/// Files that are being written. They are removed when this is dropped.
pub(crate) struct Tables<'a> {
    options: &'a Options,
    file_bytes: u64,
    writer: Option<SstFileWriter<'a>>,
    files: Files,
    last: Vec<u8>,
}

impl<'a> Tables<'a> {
    pub(crate) fn create(options: &'a Options, dir: &Path, file_bytes: u64) -> io::Result<Self> {
        let files = Files::create(dir)?;
        Ok(Tables { options, file_bytes, writer: None, files, last: Vec::new() })
    }

    /// Keys must ascend.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), TableError> {
        self.change(key, Some(value))
    }

    /// Like [`put`](Self::put). Without a `value` it deletes the key.
    pub(crate) fn change(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), TableError> {
        if !self.last.is_empty() && key <= &self.last[..] {
            return Err(TableError::NotAscending);
        }
        self.last.clear();
        self.last.extend_from_slice(key);
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => {
                let writer = SstFileWriter::create(self.options);
                writer.open(self.files.add())?;
                none.insert(writer)
            }
        };
        match value {
            Some(value) => writer.put(key, value)?,
            None => writer.delete(key)?,
        }
        if writer.file_size() >= self.file_bytes { self.next_file() } else { Ok(()) }
    }

    /// Finishes and syncs the present file, if there is one. Further items go into another.
    pub(super) fn next_file(&mut self) -> Result<(), TableError> {
        Ok(self.writer.take().map_or(Ok(()), |mut writer| writer.finish())?)
    }

    /// The same, and the further files get these options.
    pub(super) fn next_file_with(&mut self, options: &'a Options) -> Result<(), TableError> {
        self.options = options;
        self.next_file()
    }

    /// Finishes the last file. All items are durable then.
    pub(crate) fn finish(mut self) -> Result<Files, TableError> {
        self.next_file()?;
        Ok(self.files)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rocksdb::{DB, IteratorMode};

    use super::*;

    fn open(dir: &Path) -> (Options, DB) {
        let mut options = Options::default();
        options.create_if_missing(true);
        let db = DB::open(&options, dir).unwrap();
        (options, db)
    }

    fn has_place(dir: &Path) -> bool {
        !super::super::files::places(dir).unwrap().is_empty()
    }

    fn keys(db: &DB) -> Vec<u32> {
        db.iterator(IteratorMode::Start)
            .map(|item| u32::from_be_bytes((*item.unwrap().0).try_into().unwrap()))
            .collect()
    }

    #[test]
    fn many_files_become_part_of_the_database_at_once_and_last() {
        let dir = tempfile::tempdir().unwrap();
        let (options, db) = open(dir.path());
        let mut tables = Tables::create(&options, dir.path(), 10 << 10).unwrap();
        for n in 0..10_000u32 {
            tables.put(&n.to_be_bytes(), &[n as u8; 100]).unwrap();
        }
        assert!(tables.files.paths.len() > 5, "{}", tables.files.paths.len());
        let files = tables.finish().unwrap();
        assert_eq!(keys(&db), [] as [u32; 0]);
        files.ingest(&db).unwrap();
        assert!(!has_place(dir.path()));
        let expected: Vec<u32> = (0..10_000).collect();
        assert_eq!(keys(&db), expected);
        drop(db);
        assert_eq!(keys(&open(dir.path()).1), expected);
    }

    /// Otherwise the whole snapshot would wait in memory.
    #[test]
    fn files_reach_the_disk_while_they_are_written() {
        let (dir, options) = (tempfile::tempdir().unwrap(), Options::default());
        let mut tables = Tables::create(&options, dir.path(), 2 << 20).unwrap();
        let mut value = [0u8; 4096];
        for n in 0..2048u32 {
            rand::fill(&mut value[..]);
            tables.put(&n.to_be_bytes(), &value).unwrap();
        }
        let on_disk: u64 = tables.files.paths.iter().map(|path| fs::metadata(path).unwrap().len()).sum();
        assert!(on_disk > 6 << 20, "{on_disk} bytes of 8 MiB");
    }

    #[test]
    fn a_file_that_cannot_be_written_is_an_error_and_does_not_stay() {
        let (dir, options) = (tempfile::tempdir().unwrap(), Options::default());
        let mut tables = Tables::create(&options, dir.path(), FILE_BYTES).unwrap();
        let place = super::super::files::places(dir.path()).unwrap().remove(0);
        std::os::unix::fs::symlink("/dev/full", place.join("000000.sst")).unwrap();
        let error = tables.put(b"k", b"v").and_then(|()| tables.finish()).unwrap_err();
        assert!(error.to_string().contains("No space left") && !has_place(dir.path()), "{error}");
    }

    #[test]
    fn what_is_given_up_leaves_nothing_and_nothing_at_all_is_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let (options, db) = open(dir.path());
        let mut tables = Tables::create(&options, dir.path(), FILE_BYTES).unwrap();
        tables.put(b"bbbb", b"").unwrap();
        for bad in [&b"bbbb"[..], b"aaaa"] {
            assert!(matches!(tables.put(bad, b""), Err(TableError::NotAscending)));
        }
        assert!(has_place(dir.path()));
        drop(tables);
        Tables::create(&options, dir.path(), FILE_BYTES).unwrap().finish().unwrap().ingest(&db).unwrap();
        assert!(keys(&db).is_empty() && !has_place(dir.path()));
    }
}
