//! How far the files of a database reach: for its high-water mark, and to compare them with it.
//!
//! They are read without RocksDB, which would change them.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use super::framing::{BLOCK, current_manifest, records, write_ahead_logs};
use super::{has_database, manifest};
use crate::error::StorageError;
use crate::mark::{MarkFile, Position};

/// Refuses a directory that has a mark, but no database. It would be taken for a new one.
pub(crate) fn check_exists(dir: &Path, marks: &MarkFile) -> Result<(), StorageError> {
    if marks.mark().is_some() && !has_database(dir)? {
        return Err(marks.refuse(dir, "there was a log in it, but it is missing or has no file CURRENT"));
    }
    Ok(())
}

/// Refuses a database that has less than its mark says. Changes nothing.
pub(super) fn check(dir: &Path, marks: &MarkFile) -> Result<(), StorageError> {
    check_exists(dir, marks)?;
    let Some(mark) = marks.mark() else { return Ok(()) };
    let unreadable = |error| StorageError::engine("look at the files of the log", error);
    // In this order: if another process has the database open, what leaves the former has entered the latter.
    let logged = last_logged(dir).map_err(unreadable)?;
    let path = current_manifest(dir).map_err(unreadable)?;
    let Some(file) = number_of(&path).filter(|_| path.try_exists().unwrap_or(true)) else {
        return Err(marks.refuse(dir, "the MANIFEST that its file CURRENT should name is missing"));
    };
    let (mut sequence, mut end) = (logged, 0);
    for (record, behind) in records(&fs::read(&path).map_err(unreadable)?, 0) {
        (sequence, end) = (sequence.max(manifest::last_sequence(&record).unwrap_or(0)), behind as u64);
    }
    // Each opening makes a new MANIFEST.
    if file == mark.manifest.file && end < mark.manifest.offset {
        let what = format!("its MANIFEST has lost its end: {end} bytes are valid, but it had {}", mark.manifest.offset);
        return Err(marks.refuse(dir, &what));
    }
    if sequence < mark.sequence {
        let what =
            format!("the log has lost its end: it goes up to write {sequence}, but had reached {}", mark.sequence);
        return Err(marks.refuse(dir, &what));
    }
    Ok(())
}

/// The sequence number of the last key in the write-ahead log; zero if that is empty.
pub(super) fn last_logged(dir: &Path) -> io::Result<u64> {
    for path in write_ahead_logs(dir)?.iter().rev() {
        let file = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            read => read?,
        };
        if let Some(sequence) = records(&file, 0).filter_map(|(batch, _)| last_of(&batch)).last() {
            return Ok(sequence);
        }
    }
    Ok(0)
}

/// A batch begins with `sequence number of its first key u64 | number of keys u32`, little-endian. (RocksDB,
/// `db/write_batch.cc`.)
pub(super) fn last_of(batch: &[u8]) -> Option<u64> {
    let (first, rest) = batch.split_first_chunk()?;
    u64::from_le_bytes(*first).checked_add(u32::from_le_bytes(*rest.first_chunk()?).into())?.checked_sub(1)
}

pub(super) fn number_of(manifest: &Path) -> Option<u64> {
    manifest.file_name()?.to_str()?.strip_prefix("MANIFEST-")?.parse().ok()
}

/// Follows the end of the MANIFEST of an open database.
pub(super) struct ManifestEnd {
    dir: PathBuf,
    /// Stays open: the kernel reports a failed write only through the descriptors that were open before it was reported.
    file: Option<File>,
    durable: Position,
}

impl ManifestEnd {
    pub(super) fn new(dir: &Path) -> Self {
        ManifestEnd { dir: dir.to_owned(), file: None, durable: Position::default() }
    }

    /// The end of the last whole record. Syncs a new one, since RocksDB may not have done so yet.
    pub(super) fn durable(&mut self) -> Result<Position, StorageError> {
        // If it cannot be read now, for lack of a descriptor perhaps, what was durable before still is.
        if let (Ok(Some(end)), Some(file)) = (self.new_end(), &self.file) {
            file.sync_data().map_err(|error| StorageError::engine("sync the log's MANIFEST", error))?;
            self.durable.offset = end;
        }
        Ok(self.durable)
    }

    fn new_end(&mut self) -> io::Result<Option<u64>> {
        let path = current_manifest(&self.dir)?;
        if let Some(number) = number_of(&path).filter(|number| *number != self.durable.file) {
            (self.file, self.durable) = (Some(File::open(path)?), Position { file: number, offset: 0 });
        }
        let Some(file) = &mut self.file else { return Ok(None) };
        let (within, mut bytes) = (self.durable.offset % BLOCK as u64, Vec::new());
        let block = file.seek(SeekFrom::Start(self.durable.offset - within))?;
        file.read_to_end(&mut bytes)?;
        Ok(records(&bytes, within as usize).last().map(|(_, end)| block + end as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::super::framing::{HEADER, frame};
    use super::*;

    #[test]
    fn only_whole_records_of_the_current_manifest_count() {
        let dir = tempfile::tempdir().unwrap();
        let mut end = ManifestEnd::new(dir.path());
        let mut durable = |number: u64, bytes: &[u8]| {
            fs::write(dir.path().join(format!("MANIFEST-{number:06}")), bytes).unwrap();
            fs::write(dir.path().join("CURRENT"), format!("MANIFEST-{number:06}\n")).unwrap();
            end.durable().map(|Position { file, offset }| (file, offset as usize)).unwrap()
        };
        let frames = [frame(1, b"one"), frame(2, &vec![7; BLOCK - 10 - HEADER]), frame(4, b"two"), frame(1, b"end")];
        let bytes = frames.concat();
        for (written, whole) in [(9, 0), (10, 10), (BLOCK, 10), (BLOCK + 19, BLOCK + 10), (BLOCK + 20, BLOCK + 20)] {
            assert_eq!(durable(5, &bytes[..written]), (5, whole));
        }
        assert_eq!(durable(9, &bytes[..10]), (9, 10));
    }
}
