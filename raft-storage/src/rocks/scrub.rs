//! Checks the files of an open RocksDB database that no read of keys touches: its write-ahead log and its MANIFEST.
//!
//! RocksDB writes, replaces and removes these files meanwhile. So only what is wrong twice in a row counts.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use rocksdb::DB;

use super::framing::{BLOCK, FrameAt, current_manifest, frame_at, write_ahead_logs};
use crate::error::StorageError;

/// Is told the bytes that were read, and may wait. Returns whether to go on.
pub type Pace<'a> = &'a mut dyn FnMut(u64) -> bool;

/// Checks that the table files of `db` are there, and that the frames of its other files have their checksums.
///
/// # Errors
/// A file [is damaged](StorageError::is_damage), or cannot be read.
pub fn scrub_database(db: &DB, pace: Pace<'_>) -> Result<(), StorageError> {
    let Some(first) = find_damage(db, pace)? else { return Ok(()) };
    match find_damage(db, pace)? {
        Some((place, what)) if (&place, &what) == (&first.0, &first.1) => Err(StorageError::Damaged { place, what }),
        _ => Ok(()),
    }
}

/// The first file that looks damaged, and what is wrong with it.
fn find_damage(db: &DB, pace: Pace<'_>) -> Result<Option<(String, String)>, StorageError> {
    // Only the text is kept: a file that has just been removed is no damage.
    let failed =
        |error: &dyn std::error::Error| StorageError::engine("scrub", format!("{}: {error}", db.path().display()));
    let found = |path: &Path, what: &str| Ok(Some((path.display().to_string(), what.to_owned())));
    let is_missing = |path: &Path| path.try_exists().is_ok_and(|exists| !exists);
    let manifest = match current_manifest(db.path()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return found(db.path(), "its file CURRENT is missing");
        }
        named => named.map_err(|error| failed(&error))?,
    };
    let tables = db.live_files().map_err(|error| failed(&error))?;
    let tables = tables.iter().map(|table| db.path().join(table.name.trim_start_matches('/')));
    if let Some(path) = tables.chain([manifest.clone()]).find(|path| is_missing(path)) {
        return found(&path, "the file is missing");
    }
    for path in write_ahead_logs(db.path()).map_err(|error| failed(&error))?.into_iter().chain([manifest]) {
        match File::open(&path).and_then(|file| bad_frame(file, pace)) {
            Ok(Some(at)) => return found(&path, &format!("the frame at byte {at} is not what was written")),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(&error)),
            _ => {}
        }
    }
    Ok(None)
}

/// The offset of the first damaged frame. One that is cut short may still be being written.
fn bad_frame(mut file: impl io::Read, pace: Pace<'_>) -> io::Result<Option<usize>> {
    let (mut block, mut start) = (Vec::with_capacity(BLOCK), 0);
    loop {
        block.clear();
        file.by_ref().take(BLOCK as u64).read_to_end(&mut block)?;
        let mut at = 0;
        loop {
            match frame_at(&block, at) {
                FrameAt::Whole { end, .. } => at = end,
                FrameAt::End => break,
                FrameAt::Foreign | FrameAt::Bad => return Ok(Some(start + at)),
            }
        }
        if !pace(block.len() as u64) || block.len() < BLOCK {
            return Ok(None);
        }
        start += BLOCK;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_flipped_bit_and_a_missing_file_are_found_while_the_database_is_open() {
        let dir = tempfile::tempdir().unwrap();
        let db = DB::open_default(dir.path()).unwrap();
        db.put("flushed", "value").and_then(|()| db.flush()).unwrap();
        (0..50u8).for_each(|key| db.put([key], vec![key; 2000]).unwrap());
        let scrub = || scrub_database(&db, &mut |_| true).map_err(|error| (error.is_damage(), error.to_string()));
        let names =
            |path: &Path| scrub().is_err_and(|(is_damage, why)| is_damage && why.contains(path.to_str().unwrap()));
        let manifest = current_manifest(dir.path()).unwrap();
        for path in [write_ahead_logs(dir.path()).unwrap().pop().unwrap(), manifest.clone()] {
            let mut bytes = fs::read(&path).unwrap();
            for is_flipped in [true, false] {
                *bytes.last_mut().unwrap() ^= 4;
                fs::write(&path, &bytes).unwrap();
                assert_eq!(names(&path), is_flipped, "{:?}", scrub());
            }
        }
        let table = dir.path().join(db.live_files().unwrap()[0].name.trim_start_matches('/'));
        for path in [table, manifest] {
            fs::rename(&path, dir.path().join("aside")).unwrap();
            assert!(names(&path), "{:?}", scrub());
            fs::rename(dir.path().join("aside"), &path).unwrap();
        }
        assert_eq!(scrub(), Ok(()));
    }

    #[test]
    fn a_frame_that_is_being_written_is_no_damage() {
        let dir = tempfile::tempdir().unwrap();
        let db = DB::open_default(dir.path()).unwrap();
        (0..20u8).for_each(|key| db.put([key], vec![key; 2000]).unwrap());
        let bytes = fs::read(write_ahead_logs(dir.path()).unwrap().pop().unwrap()).unwrap();
        for length in (0..bytes.len()).step_by(97).chain(BLOCK - 9..BLOCK + 9) {
            assert_eq!(bad_frame(&bytes[..length], &mut |_| true).unwrap(), None, "{length}");
        }
    }
}
