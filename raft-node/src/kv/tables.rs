//! Makes database files of sorted items, and adds all of them to the database at once.
//!
//! What a snapshot holds is sorted already. Through the write path it would be written three times (buffer, first level, the levels below) and sorted again; as files it is
//! written once, and until it is complete the database does not know of it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{DB, IngestExternalFileOptions, Options, SstFileWriter};

use super::trickle::Trickle;

/// Prefix of the names of the directories that hold the files until the database takes them over. They are inside the
/// database's own directory.
const PLACE: &str = "restoring-";
/// Size at which a file is complete, in bytes.
pub(super) const FILE_BYTES: u64 = 16 << 20;

/// Why there are no files.
#[derive(Debug)]
pub(super) enum TableError {
    /// The item does not come after the one before it.
    NotAscending,
    Database(rocksdb::Error),
    Disk(io::Error),
}

impl From<io::Error> for TableError {
    fn from(error: io::Error) -> Self {
        TableError::Disk(error)
    }
}

impl From<rocksdb::Error> for TableError {
    fn from(error: rocksdb::Error) -> Self {
        TableError::Database(error)
    }
}

/// Files that are being written. They are removed when this is dropped.
pub(super) struct Tables<'a> {
    options: &'a Options,
    file_bytes: u64,
    writer: Option<SstFileWriter<'a>>,
    trickle: Trickle,
    files: Files,
    last: Vec<u8>,
}

impl<'a> Tables<'a> {
    pub(super) fn create(options: &'a Options, dir: &Path, file_bytes: u64) -> io::Result<Self> {
        // The name is random, since several snapshots may be arriving at a time.
        let place = dir.join(format!("{PLACE}{:016x}", rand::random::<u64>()));
        fs::create_dir(&place)?;
        let files = Files { place, paths: Vec::new() };
        Ok(Tables { options, file_bytes, writer: None, trickle: Trickle::default(), files, last: Vec::new() })
    }

    /// Keys must ascend.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), TableError> {
        if !self.last.is_empty() && key <= &self.last[..] {
            return Err(TableError::NotAscending);
        }
        self.last.clear();
        self.last.extend_from_slice(key);
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => {
                let Files { place, paths } = &mut self.files;
                let path = place.join(format!("{:06}.sst", paths.len()));
                let writer = SstFileWriter::create(self.options);
                writer.open(self.trickle.begin(&path)?)?;
                paths.push(path);
                none.insert(writer)
            }
        };
        writer.put(key, value)?;
        self.trickle.grew_to(writer.file_size())?;
        if writer.file_size() >= self.file_bytes { self.finish_file() } else { Ok(()) }
    }

    /// Finishes the last file. All items are durable then.
    pub(super) fn finish(mut self) -> Result<Files, TableError> {
        self.finish_file()?;
        self.trickle.finish()?;
        Ok(self.files)
    }

    fn finish_file(&mut self) -> Result<(), TableError> {
        if let Some(mut writer) = self.writer.take() {
            writer.finish()?;
            self.trickle.complete()?;
        }
        Ok(())
    }
}

/// Complete files, for the database to take over. Those that it has not taken over are removed when this is dropped.
#[derive(Debug)]
pub(super) struct Files {
    place: PathBuf,
    paths: Vec<PathBuf>,
}

impl Files {
    /// Makes the files a part of the database, durably. After a crash in between, all of them are in it, or none.
    pub(super) fn ingest(mut self, db: &DB) -> Result<(), rocksdb::Error> {
        if self.paths.is_empty() {
            return Ok(());
        }
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        db.ingest_external_file_opts(&options, std::mem::take(&mut self.paths))
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        remove(&self.place);
    }
}

fn remove(place: &Path) {
    match fs::remove_dir_all(place) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            // The next start removes them.
            tracing::warn!(place = %place.display(), %error, "files of a restore stay");
        }
        _ => {}
    }
}

/// Removes what a crash has left of a restore into the database in `dir`.
pub(super) fn clear_away(dir: &Path) {
    let names = fs::read_dir(dir).into_iter().flatten().flatten();
    // Earlier versions had one place, without a number.
    let is_place = |name: &str| name.starts_with(PLACE.trim_end_matches('-'));
    names.filter(|entry| is_place(&entry.file_name().to_string_lossy())).for_each(|entry| remove(&entry.path()));
}

#[cfg(test)]
mod tests {
    use rocksdb::IteratorMode;

    use super::*;

    fn open(dir: &Path) -> (Options, DB) {
        let mut options = Options::default();
        options.create_if_missing(true);
        let db = DB::open(&options, dir).unwrap();
        (options, db)
    }

    fn has_place(dir: &Path) -> bool {
        fs::read_dir(dir).unwrap().any(|entry| entry.unwrap().file_name().to_string_lossy().starts_with(PLACE))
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
        assert!(keys(&db).is_empty());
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
