//! Checks that a directory belongs to this node before anything in it is changed, and opens or creates the database.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use rand::TryRng;
use rand::rngs::SysRng;
use rocksdb::{ColumnFamilyDescriptor, DB, ErrorKind, IteratorMode, WriteOptions};

use super::catalog::Catalog;
use super::framing::{CURRENT, FramingError, check_framing};
use super::purge::Sieves;
use super::{Identity, META, Options, RECORDS, column, copies, cut_unfinished_write, direct, extent, meta, read_error};
use crate::background::is_left_by_creation;
use crate::error::StorageError;
use crate::mark::MarkFile;

/// All column families that a directory may have.
const FAMILIES: [&str; 2] = [RECORDS, META];

/// Makes the checks that change nothing, and then creates the directory if there is none.
pub(super) fn prepare(dir: &Path, identity: &Identity, marks: &MarkFile) -> Result<(), StorageError> {
    if !(1..=255).contains(&identity.cluster.len()) {
        return Err(StorageError::BadClusterName(identity.cluster.len()));
    }
    copies::check_unmixed(dir, marks)?;
    extent::check(dir, marks)?;
    create_log_dir(dir)
}

/// Opens the database in a [prepared](prepare) directory, and returns it with its incarnation. A new one gets `format`.
pub(super) fn open(
    dir: &Path,
    identity: &Identity,
    options: &Options,
    format: u32,
    catalog: &Arc<Catalog>,
    marks: &MarkFile,
) -> Result<(DB, u128), StorageError> {
    let db = match open_database(dir, options, catalog) {
        Err(StorageError::Damaged { .. }) if cut(dir)? => open_database(dir, options, catalog),
        opened => opened,
    }?;
    let stored =
        db.get_cf(column(&db, META)?, meta::identity_key()).map_err(|error| read_error("the identity", error))?;
    let incarnation = match stored {
        Some(value) => {
            let (found, incarnation) = identity.verify(&value, dir)?;
            marks.check_incarnation(dir, Some(incarnation))?;
            if found < format {
                return Err(not_a_log(
                    dir,
                    format!("it has format {found}, as the directory `meta` within a journal has"),
                ));
            }
            incarnation
        }
        None => {
            marks.check_incarnation(dir, None)?;
            check_empty(&db, dir, &FAMILIES)?;
            begin_life(&db, identity, format)?
        }
    };
    Ok((db, incarnation))
}

fn open_database(dir: &Path, options: &Options, catalog: &Arc<Catalog>) -> Result<DB, StorageError> {
    let mut records = options.records_family()?;
    records.set_compaction_filter_factory(Sieves(catalog.clone()));
    let families = [(RECORDS, records), (META, options.meta_family())];
    if has_database(dir)? {
        check_framing(dir).map_err(|error| match error {
            FramingError::Damaged { file, what } => StorageError::Damaged { place: file.display().to_string(), what },
            error => StorageError::engine("look at the files of the log", error),
        })?;
        check_column_families(dir, options)?;
    } else {
        check_leftovers(dir)?;
    }
    let families = families.into_iter().map(|(name, options)| ColumnFamilyDescriptor::new(name, options));
    let mut database = options.database()?;
    database.set_use_direct_io_for_flush_and_compaction(options.direct_io && direct::is_possible(dir));
    DB::open_cf_descriptors(&database, dir, families).map_err(|error| open_error(dir, error))
}

/// The identity in the database in `dir`, which is only read.
pub(crate) fn owner(dir: &Path) -> Result<Identity, StorageError> {
    if !has_database(dir)? {
        return Err(not_a_log(dir, "it has no file CURRENT"));
    }
    let db = DB::open_cf_for_read_only(&rocksdb::Options::default(), dir, [META], false)
        .map_err(|error| open_error(dir, error))?;
    let stored =
        db.get_cf(column(&db, META)?, meta::identity_key()).map_err(|error| read_error("the identity", error))?;
    let stored = stored.ok_or_else(|| not_a_log(dir, "it has no identity"))?;
    Ok(Identity::decode(&stored, dir)?.0)
}

/// Whether RocksDB has created a database in `dir`.
pub(crate) fn has_database(dir: &Path) -> Result<bool, StorageError> {
    let current = dir.join(CURRENT);
    let unknown =
        |error| StorageError::engine("look at the files of the log", format!("{}: {error}", current.display()));
    current.try_exists().map_err(unknown)
}

fn cut(dir: &Path) -> Result<bool, StorageError> {
    cut_unfinished_write(dir).map_err(|error| StorageError::engine("cut off an unfinished write", error))
}

/// Keeps only the error's text: a path that leads nowhere is no damage.
pub(crate) fn create_log_dir(dir: &Path) -> Result<(), StorageError> {
    create_dir(dir)
        .map_err(|error| StorageError::engine("create the log's directory", format!("{}: {error}", dir.display())))
}

/// Creates `dir` and its missing parents, for their owner only, and makes them durable: a log is worth nothing when its
/// directory is lost.
pub(crate) fn create_dir(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|d| !d.as_os_str().is_empty() && !d.exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    if !missing.is_empty() {
        return missing.into_iter().try_for_each(sync_parent);
    }
    // The process that created it may have been killed before its sync. But not if the parent is closed to us, or is on
    // a file system that cannot sync.
    match sync_parent(dir) {
        Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => Ok(()),
        synced => synced,
    }
}

/// Makes the name of a file or directory durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Free bytes on the disk; `u64::MAX` if that is not known.
pub(crate) fn room(dir: &Path) -> u64 {
    crate::background::free_bytes(dir).unwrap_or(u64::MAX)
}

fn not_a_log(dir: &Path, found: impl Into<String>) -> StorageError {
    StorageError::NotALog { dir: dir.to_owned(), found: found.into() }
}

/// A directory without a database may only hold what an interrupted creation leaves behind.
fn check_leftovers(dir: &Path) -> Result<(), StorageError> {
    let entries = fs::read_dir(dir).map_err(|error| StorageError::engine("list the log's directory", error))?;
    for entry in entries {
        let entry = entry.map_err(|error| StorageError::engine("list the log's directory", error))?;
        let name = entry.file_name();
        if !name.to_str().is_some_and(is_left_by_creation) {
            return Err(not_a_log(dir, format!("it has no file CURRENT, but holds `{}`", name.to_string_lossy())));
        }
    }
    Ok(())
}

/// Refuses a database that this crate did not create, before it is opened for writing.
fn check_column_families(dir: &Path, options: &Options) -> Result<(), StorageError> {
    let db_options = options.database()?;
    let families = DB::list_cf(&db_options, dir).map_err(|error| open_error(dir, error))?;
    if let Some(other) = families.iter().find(|name| !FAMILIES.contains(&name.as_str())) {
        return Err(not_a_log(dir, format!("it is a RocksDB database with a column family `{other}`")));
    }
    if !families.iter().any(|name| name == META) {
        // A creation that was interrupted, or somebody else's database, which may have data in it.
        let db =
            DB::open_cf_for_read_only(&db_options, dir, &families, false).map_err(|error| open_error(dir, error))?;
        check_empty(&db, dir, &families)?;
    }
    Ok(())
}

fn check_empty<S: AsRef<str>>(db: &DB, dir: &Path, families: &[S]) -> Result<(), StorageError> {
    for name in families.iter().map(AsRef::as_ref) {
        let Some(family) = db.cf_handle(name) else { continue };
        if let Some(item) = db.iterator_cf(family, IteratorMode::Start).next() {
            item.map_err(|error| read_error(name, error))?;
            return Err(not_a_log(dir, format!("it has data (in the column family `{name}`) but no identity")));
        }
    }
    Ok(())
}

/// Draws an incarnation and stores it with the identity, in place of any earlier one.
pub(super) fn begin_life(db: &DB, identity: &Identity, format: u32) -> Result<u128, StorageError> {
    let mut random = [0; 16];
    SysRng
        .try_fill_bytes(&mut random)
        .map_err(|error| StorageError::engine("draw a random number", error.to_string()))?;
    let incarnation = u128::from_be_bytes(random);
    let mut synced = WriteOptions::default();
    synced.set_sync(true);
    db.put_cf_opt(column(db, META)?, meta::identity_key(), identity.encode(format, incarnation), &synced)
        .map_err(|error| StorageError::engine("write the identity", error))?;
    Ok(incarnation)
}

fn open_error(dir: &Path, error: rocksdb::Error) -> StorageError {
    // RocksDB has no error kind for this. Both its messages ("While lock file: .../LOCK: ..." and "lock hold by current
    // process ... .../LOCK: ...") name the file.
    if error.kind() == ErrorKind::IOError && error.as_ref().contains("/LOCK: ") && error.as_ref().contains("lock ") {
        return StorageError::InUse { dir: dir.to_owned() };
    }
    match error.kind() {
        ErrorKind::Corruption => StorageError::Damaged { place: dir.display().to_string(), what: error.into_string() },
        _ => StorageError::engine("open the log", error),
    }
}
