//! Databases whose files are from different moments: a copy that was taken while the database was open, and an older
//! copy that was written over a newer directory.
//!
//! The files are read without RocksDB, which would change them.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use super::extent::{self, check_exists, last_logged, last_of, number_of};
use super::framing::{BLOCK, current_manifest, records, write_ahead_logs};
use super::has_database;
use super::manifest::{self, Edit};
use crate::error::StorageError;
use crate::mark::MarkFile;

/// Refuses a database that lies among files of a later time. RocksDB would take some of those in, and delete the others.
/// Changes nothing.
pub(crate) fn check_unmixed(dir: &Path, marks: &MarkFile) -> Result<(), StorageError> {
    // Opening reports files that cannot be read.
    let newer = newer_manifest(dir).ok().flatten().or_else(|| newer_wal(dir, marks).ok().flatten());
    let Some(newer) = newer else { return Ok(()) };
    let name = newer.file_name().unwrap_or_default().display();
    Err(StorageError::Mixed {
        dir: dir.to_owned(),
        what: format!("`{name}` is from a later time than the file CURRENT"),
    })
}

/// The MANIFEST of an opening that the file CURRENT does not know of.
///
/// A crash may leave a later MANIFEST too. But RocksDB writes its file OPTIONS only after CURRENT has changed.
fn newer_manifest(dir: &Path) -> io::Result<Option<PathBuf>> {
    // Before CURRENT is read: another process may be opening the database.
    let paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    let Some(current) = number_of(&current_manifest(dir)?) else { return Ok(None) };
    let options_number = |path: &PathBuf| path.file_name()?.to_str()?.strip_prefix("OPTIONS-")?.parse().ok();
    let opened: u64 = paths.iter().filter_map(options_number).max().unwrap_or(0);
    Ok(paths.into_iter().find(|path| number_of(path).is_some_and(|number| current < number && number < opened)))
}

/// A file of the write-ahead log that begins behind both a gap and the mark.
///
/// A gap before a write that the mark has counted is damage. A copy brings its own, older mark.
fn newer_wal(dir: &Path, marks: &MarkFile) -> io::Result<Option<PathBuf>> {
    let Some(mark) = marks.mark() else { return Ok(None) };
    let logs = write_ahead_logs(dir)?;
    for (before, path) in logs.iter().zip(logs.iter().skip(1)) {
        let first = first_logged(path)?;
        if first <= mark.sequence {
            continue;
        }
        // In this order: if another process has the database open, what leaves the former has entered the latter.
        let logged = records(&fs::read(before)?, 0).filter_map(|(batch, _)| last_of(&batch)).last().unwrap_or(0);
        if first - 1 > logged.max(last_flushed(&current_manifest(dir)?)?) {
            return Ok(Some(path.clone()));
        }
    }
    Ok(None)
}

/// The highest sequence number in a MANIFEST.
fn last_flushed(path: &Path) -> io::Result<u64> {
    Ok(records(&fs::read(path)?, 0).filter_map(|(record, _)| manifest::last_sequence(&record)).max().unwrap_or(0))
}

/// The sequence number with which a file of the write-ahead log begins; zero if it has no whole write.
fn first_logged(path: &Path) -> io::Result<u64> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    // Most first writes are small, and the file may be large.
    let mut more = BLOCK as u64;
    while file.by_ref().take(more).read_to_end(&mut bytes)? > 0 {
        if let Some((batch, _)) = records(&bytes, 0).next() {
            return Ok(batch.first_chunk().map_or(0, |first| u64::from_le_bytes(*first)));
        }
        more *= 4;
    }
    Ok(0)
}

/// Whether the database has less than its mark says. If so, the mark goes on saying that after the database was opened.
pub(crate) fn is_short(dir: &Path, marks: &mut MarkFile) -> Result<bool, StorageError> {
    check_exists(dir, marks)?;
    check_unmixed(dir, marks)?;
    match extent::check(dir, marks) {
        // Opening begins a new MANIFEST, which would hide that the old one was short.
        Err(refusal @ StorageError::Damaged { .. }) => {
            let Ok(last) = last_written(dir) else { return Err(refusal) };
            mark_beyond(last, marks).map(|()| true)
        }
        checked => checked.map(|()| false),
    }
}

fn last_written(dir: &Path) -> io::Result<u64> {
    Ok(last_logged(dir)?.max(last_flushed(&current_manifest(dir)?)?))
}

fn mark_beyond(sequence: u64, marks: &mut MarkFile) -> Result<(), StorageError> {
    marks.raise(|mark| mark.sequence = mark.sequence.max(sequence.saturating_add(1)))
}

/// [`roll_back_manifest`] for a log, which is short from then on.
pub(crate) fn roll_back_log(dir: &Path, marks: &mut MarkFile) -> Result<bool, StorageError> {
    check_unmixed(dir, marks)?;
    // Without a mark nothing would show that the log was cut back.
    if marks.mark().is_none() {
        return Ok(false);
    }
    let Some(rollback) = Rollback::plan(dir)? else { return Ok(false) };
    mark_beyond(last_written(dir).map_err(unreadable)?, marks)?;
    rollback.carry_out().map(|()| true)
}

/// Takes the RocksDB database in `dir` back to the last state of which it has all table files. Returns whether it did.
///
/// A program that copies a folder lists it first, so it misses the files of later flushes, which the MANIFEST of the copy
/// may name. Nothing changes if the database is open in another process, or if whole files were written after a missing
/// one: no copy explains that. The database must not be open in this process.
///
/// # Errors
/// A file cannot be read or cut.
pub fn roll_back_manifest(dir: &Path) -> Result<bool, StorageError> {
    let Some(rollback) = Rollback::plan(dir)? else { return Ok(false) };
    rollback.carry_out().map(|()| true)
}

struct Rollback {
    manifest: PathBuf,
    /// Of the records that stay, in bytes.
    length: u64,
    /// RocksDB's lock on the directory.
    _lock: File,
}

impl Rollback {
    fn plan(dir: &Path) -> Result<Option<Rollback>, StorageError> {
        if !has_database(dir)? {
            return Ok(None);
        }
        let lock = OpenOptions::new().write(true).create(true).truncate(false).open(dir.join("LOCK"));
        let lock = lock.map_err(unreadable)?;
        match fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::AGAIN | Errno::ACCESS) => return Ok(None),
            locked => locked.map_err(|error| unreadable(error.into()))?,
        }
        let manifest = current_manifest(dir).map_err(unreadable)?;
        let length = usable_length(dir, &manifest).map_err(unreadable)?;
        Ok(length.map(|length| Rollback { manifest, length, _lock: lock }))
    }

    fn carry_out(self) -> Result<(), StorageError> {
        let file = OpenOptions::new().write(true).open(&self.manifest);
        let cut = file.and_then(|file| file.set_len(self.length).and_then(|()| file.sync_all()));
        cut.map_err(|error| StorageError::engine("cut the MANIFEST back", error))?;
        tracing::warn!(path = %self.manifest.display(), "the newest files that it names are missing: it is cut back");
        Ok(())
    }
}

/// Where the MANIFEST has to end. `None` if it lacks no file, or must not be cut.
fn usable_length(dir: &Path, manifest: &Path) -> io::Result<Option<u64>> {
    let is_whole = |number: u64, size| match fs::metadata(dir.join(format!("{number:06}.sst"))) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        found => found.map(|found| found.len() == size),
    };
    let (mut known, mut missing) = (BTreeSet::new(), BTreeSet::new());
    let mut has_begun = false;
    let mut usable = None;
    for (record, end) in records(&fs::read(manifest)?, 0) {
        let edit = Edit::of(&record);
        let follows_a_missing_file = !missing.is_empty();
        missing.retain(|number| !edit.removed.contains(number));
        for (number, size) in edit.added {
            // A file that moves to another level is added again.
            let is_new = known.insert(number);
            if !is_whole(number, size)? {
                missing.insert(number);
            } else if is_new && follows_a_missing_file {
                usable = None;
            }
        }
        has_begun |= edit.has_next_file_number;
        if has_begun && missing.is_empty() {
            usable = Some(end as u64);
        }
    }
    Ok(usable.filter(|_| !missing.is_empty()))
}

fn unreadable(error: io::Error) -> StorageError {
    StorageError::engine("look at the files of a database", error)
}
