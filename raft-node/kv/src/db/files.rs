//! Files that were made for the database, until it has *ingested* them: made them its own, all at once.
//!
//! RocksDB links them into its directory, and names them in its MANIFEST. If it cannot sync that, it removes the links,
//! but the names may stay: the database would be lost. So the files stay then, too, and the next start links them again.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use raft_storage::background::file_number;
use raft_storage::ingested_paths;
use rocksdb::{DB, IngestExternalFileOptions};

use super::tables::TableError;

/// Prefix of the names of the directories that hold such files. They are inside the database's own directory.
const PLACE: &str = "ingesting-";
/// The name of such a directory in earlier versions, with or without a random part.
const OLD_PLACE: &str = "restoring";
/// Extension of the files.
const EXTENSION: &str = "sst";
/// An empty file in such a directory: the database was asked to ingest the others.
const ASKED: &str = "asked";

/// Files in a directory of their own, which is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Files {
    place: PathBuf,
    pub(crate) paths: Vec<PathBuf>,
    /// The next start may need them.
    must_stay: bool,
}

impl Files {
    /// None yet, for the database in `dir`.
    pub(crate) fn create(dir: &Path) -> io::Result<Self> {
        // The name is random, since several snapshots may be arriving at a time.
        let place = dir.join(format!("{PLACE}{:016x}", rand::random::<u64>()));
        fs::create_dir(&place)?;
        Ok(Files { place, paths: Vec::new(), must_stay: false })
    }

    /// The path of one more file.
    pub(crate) fn add(&mut self) -> PathBuf {
        let path = self.place.join(format!("{:06}.{EXTENSION}", self.paths.len()));
        self.paths.push(path.clone());
        path
    }

    /// Reads the first so many files once. RocksDB has dropped them from the page cache while it wrote them.
    pub(crate) fn load_into_page_cache(&self, count: usize) -> io::Result<()> {
        self.paths.iter().take(count).try_for_each(|path| {
            io::copy(&mut io::BufReader::with_capacity(256 << 10, File::open(path)?), &mut io::sink()).map(drop)
        })
    }

    /// Makes the files a part of the database, durably. After a crash or an error, the next start finds all of them in
    /// it, or none. Only where files [can be linked](can_be_linked).
    pub(crate) fn ingest(self, db: &DB) -> Result<(), TableError> {
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        self.ingest_with(db, &options)
    }

    /// Like [`ingest`](Self::ingest), but on any file system, and the next start may find only some of the files.
    pub(crate) fn ingest_anywhere(self, db: &DB) -> Result<(), TableError> {
        // RocksDB makes copies by itself only after `EOPNOTSUPP`, but file systems have other ways to refuse links.
        if can_be_linked(db.path()) { self.ingest(db) } else { self.copy_into(db) }
    }

    /// Each file is removed as soon as the database has its copy. Nobody has checked that there is room for all of them twice.
    fn copy_into(self, db: &DB) -> Result<(), TableError> {
        self.paths.iter().try_for_each(|path| {
            let mut one = Files::create(db.path())?;
            fs::rename(path, one.add())?;
            one.ingest_with(db, &IngestExternalFileOptions::default())
        })
    }

    fn ingest_with(mut self, db: &DB, options: &IngestExternalFileOptions) -> Result<(), TableError> {
        if self.paths.is_empty() {
            return Ok(());
        }
        File::create(self.place.join(ASKED))?;
        sync(&self.place)?;
        db.ingest_external_file_opts(options, self.paths.clone()).map_err(|error| {
            // Only if needed: the disk may be full.
            self.must_stay = !matches!(names_of(db.path(), &self.paths), Ok(None));
            error.into()
        })
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        if !self.must_stay {
            remove(&self.place);
        }
    }
}

/// Whether the database in `dir` can ingest files without a copy: not every file system has hard links.
pub(super) fn can_be_linked(dir: &Path) -> bool {
    let link = |mut files: Files| {
        let (path, other) = (files.add(), files.add());
        File::create(&path).and_then(|_| fs::hard_link(path, other))
    };
    Files::create(dir).and_then(link).is_ok()
}

/// The paths that the database in `dir` has given to these files, if it has.
fn names_of(dir: &Path, paths: &[PathBuf]) -> io::Result<Option<Vec<PathBuf>>> {
    let sizes = paths.iter().map(|path| Ok(fs::metadata(path)?.len())).collect::<io::Result<Vec<_>>>()?;
    ingested_paths(dir, &sizes)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn remove(place: &Path) {
    match fs::remove_dir_all(place) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(place = %place.display(), %error, "needless files stay until the next start");
        }
        _ => {}
    }
}

/// The paths in `dir` whose names are wanted, in order.
fn list(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.file_name().is_some_and(|name| is_wanted(&name.to_string_lossy())));
    paths.sort_unstable();
    Ok(paths)
}

/// The directories of such files in `dir`.
pub(super) fn places(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let is_random = |part: &str| u64::from_str_radix(part, 16).is_ok_and(|number| format!("{number:016x}") == part);
    list(dir, |name| {
        let random = name.strip_prefix(PLACE).or_else(|| name.strip_prefix(OLD_PLACE)?.strip_prefix('-'));
        name == OLD_PLACE || random.is_some_and(is_random)
    })
}

/// Gives the database in `dir` back the files of an ingestion that failed. Before it is opened.
///
/// Other files may have had the same sizes. That does no harm: either they are still there, and stay as they are, or
/// their names are obsolete, and RocksDB removes them again.
pub(super) fn put_back(dir: &Path) -> io::Result<()> {
    places(dir)?.iter().try_for_each(|place| match link_again(dir, place) {
        // Another process has the database open, or it has no MANIFEST. RocksDB will report either.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    })
}

fn link_again(dir: &Path, place: &Path) -> io::Result<()> {
    if !place.join(ASKED).try_exists()? {
        return Ok(());
    }
    let paths = list(place, |name| file_number(Path::new(name), &[EXTENSION]).is_some())?;
    let Some(names) = names_of(dir, &paths)? else { return Ok(()) };
    for (path, name) in paths.iter().zip(names) {
        if !name.try_exists()? {
            tracing::info!(path = %name.display(), "a file that was being ingested is put back");
            fs::hard_link(path, &name).or_else(|_| {
                let copy = place.join("copy");
                fs::copy(path, &copy).and_then(|_| sync(&copy)).and_then(|()| fs::rename(&copy, &name))
            })?;
        }
        sync(&name)?;
    }
    sync(dir)
}

/// Removes what a crash or an error has left of such files. After the database in `dir` has been opened.
pub(crate) fn clear_away(dir: &Path) {
    places(dir).iter().flatten().for_each(|place| remove(place));
}

#[cfg(test)]
mod tests {
    use raft_storage::background::numbered_files;
    use rocksdb::Options;

    use super::super::tables::Tables;
    use super::*;

    #[test]
    fn files_that_the_database_has_refused_do_not_stay() {
        let dir = tempfile::tempdir().unwrap();
        let (db, mut files) = (DB::open_default(dir.path()).unwrap(), Files::create(dir.path()).unwrap());
        fs::write(files.add(), b"no table").unwrap();
        assert!(matches!(files.ingest(&db), Err(TableError::Database(_))));
        assert_eq!(places(dir.path()).unwrap().len(), 0);
    }

    #[test]
    fn copies_are_made_one_at_a_time() {
        let (dir, options) = (tempfile::tempdir().unwrap(), Options::default());
        let db = DB::open_default(dir.path()).unwrap();
        let mut tables = Tables::create(&options, dir.path(), u64::MAX).unwrap();
        tables.put(b"a", b"1").unwrap();
        tables.next_file().unwrap();
        tables.put(b"b", b"2").unwrap();
        let mut files = tables.finish().unwrap();
        // This ends the work halfway, and leaves the rest to be looked at.
        files.add();
        files.must_stay = true;
        let paths = files.paths.clone();
        assert!(files.copy_into(&db).is_err());
        assert_eq!([b"a", b"b"].map(|key| db.get(key).unwrap().unwrap()), [b"1", b"2"]);
        assert!(!paths.iter().any(|path| path.exists()) && places(dir.path()).unwrap().len() == 1);
    }

    /// As when a snapshot has arrived several times.
    #[test]
    fn the_files_that_the_database_was_asked_for_are_put_back_and_no_others_of_their_size() {
        let (dir, options) = (tempfile::tempdir().unwrap(), Options::default());
        let db = DB::open_default(dir.path()).unwrap();
        let make = |value: u8| {
            let mut tables = Tables::create(&options, dir.path(), u64::MAX).unwrap();
            tables.put(b"k", &[value]).unwrap();
            tables.finish().unwrap()
        };
        let mut all: Vec<_> = (0..30).map(make).collect();
        let mut asked = all.remove(15);
        let path = asked.paths[0].clone();
        asked.must_stay = true;
        asked.ingest(&db).unwrap();
        drop(db);
        fs::rename(numbered_files(dir.path(), &["sst"]).next().unwrap().1, path).unwrap();
        assert!(DB::open_default(dir.path()).is_err());
        // The first start may crash.
        (0..2).for_each(|_| put_back(dir.path()).unwrap());
        assert_eq!(DB::open_default(dir.path()).unwrap().get(b"k").unwrap(), Some(vec![15]));
    }
}
