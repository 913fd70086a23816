//! Reads from RocksDB's MANIFEST which numbers it has given to new files, and to the keys in them.
//!
//! A record is a row of fields, each with a tag. Numbers are LEB128 and bytes have their length before them, as in
//! postcard. (RocksDB, `db/version_edit.cc`.)

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use postcard::take_from_bytes;

use super::framing::{current_manifest, records};

/// Tags of the fields that hold one number, and may come before the new files of a record.
const COUNTERS: [u64; 6] = [2, 3, 4, 9, 10, 203];
const NEXT_FILE_NUMBER: u64 = 3;
const LAST_SEQUENCE: u64 = 4;
const DELETED_FILE: u64 = 6;
pub(super) const NEW_FILE: u64 = 103;
/// The tag that ends the optional properties of a new file.
pub(super) const NO_MORE: u64 = 1;

/// The paths by which the RocksDB database in `dir` knows files that it was asked to ingest together.
///
/// The files are recognised by their `sizes`, in bytes and in order: the result is from the last record of the MANIFEST
/// that adds just such files, and removes none. `None`: there is no such record before the end, or the first damage.
///
/// If the sync of that record fails, RocksDB removes the files from `dir`, although the record may stay. The database
/// cannot be used again until they are put back. It refuses wrong ones by their unique ids.
///
/// # Errors
/// The MANIFEST, or the file `CURRENT` that names it, cannot be read.
pub fn ingested_paths(dir: &Path, sizes: &[u64]) -> io::Result<Option<Vec<PathBuf>>> {
    let numbers = numbers_of(&fs::read(current_manifest(dir)?)?, sizes);
    Ok(numbers.map(|all| all.iter().map(|number| dir.join(format!("{number:06}.sst"))).collect()))
}

/// The numbers of the files for [`ingested_paths`], from the bytes of the MANIFEST.
pub(super) fn numbers_of(manifest: &[u8], sizes: &[u64]) -> Option<Vec<u64>> {
    let adds_them = |(record, _): (Vec<u8>, usize)| {
        let mut rest = &record[..];
        let (numbers, added): (Vec<_>, Vec<_>) = std::iter::from_fn(|| next_file(&mut rest)).unzip();
        (!added.is_empty() && added == sizes).then_some(numbers)
    };
    records(manifest, 0).filter_map(adds_them).last()
}

/// The sequence number of the last key that was flushed, if the record has it among the counters that it begins with.
pub(super) fn last_sequence(mut record: &[u8]) -> Option<u64> {
    loop {
        let tag = number(&mut record).filter(|tag| COUNTERS.contains(tag))?;
        let value = number(&mut record)?;
        if tag == LAST_SEQUENCE {
            return Some(value);
        }
    }
}

/// What a record does to the table files of its database.
#[derive(Default)]
pub(super) struct Edit {
    /// The records with which a MANIFEST begins have none. They describe one state together.
    pub(super) has_next_file_number: bool,
    pub(super) removed: Vec<u64>,
    /// Number and size of each file.
    pub(super) added: Vec<(u64, u64)>,
}

impl Edit {
    pub(super) fn of(mut record: &[u8]) -> Edit {
        let mut edit = Edit::default();
        while let Some(rest) = edit.take_field(record) {
            record = rest;
        }
        edit
    }

    /// Returns what follows the first field. `None` at a field of another kind: those come last.
    fn take_field<'a>(&mut self, record: &'a [u8]) -> Option<&'a [u8]> {
        let mut rest = record;
        match number(&mut rest)? {
            NEW_FILE => {
                rest = record;
                self.added.push(next_file(&mut rest)?);
            }
            DELETED_FILE => {
                let _level = number(&mut rest)?;
                self.removed.push(number(&mut rest)?);
            }
            tag if COUNTERS.contains(&tag) => {
                number(&mut rest)?;
                self.has_next_file_number |= tag == NEXT_FILE_NUMBER;
            }
            _ => return None,
        }
        Some(rest)
    }
}

/// Takes the next new file off a record, and returns its number and size. `None` at any other field but a counter.
fn next_file(record: &mut &[u8]) -> Option<(u64, u64)> {
    let mut tag = number(record)?;
    while COUNTERS.contains(&tag) {
        number(record)?;
        tag = number(record)?;
    }
    if tag != NEW_FILE {
        return None;
    }
    let (_level, file, size) = (number(record)?, number(record)?, number(record)?);
    let (_keys, _sequence_numbers) = ([bytes(record)?, bytes(record)?], [number(record)?, number(record)?]);
    while number(record)? != NO_MORE {
        bytes(record)?;
    }
    Some((file, size))
}

fn number(record: &mut &[u8]) -> Option<u64> {
    let (number, rest) = take_from_bytes(record).ok()?;
    *record = rest;
    Some(number)
}

fn bytes<'a>(record: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(number(record)?).ok()?;
    record.split_off(..length)
}

#[cfg(test)]
mod tests {
    use rocksdb::{DB, Options, SstFileWriter};

    use super::super::framing::{BLOCK, frame};
    use super::*;

    /// Ingests a file for each of `keys`, and returns their contents.
    fn ingest(db: &DB, keys: std::ops::Range<u8>) -> Vec<Vec<u8>> {
        let (place, options) = (tempfile::tempdir().unwrap(), Options::default());
        let make = |key: u8| {
            let (path, mut writer) = (place.path().join(key.to_string()), SstFileWriter::create(&options));
            writer.open(&path).and_then(|()| writer.put([key; 4000], b"")).and_then(|()| writer.finish()).unwrap();
            path
        };
        let paths: Vec<_> = keys.map(make).collect();
        db.ingest_external_file(paths.clone()).unwrap();
        paths.iter().map(|path| fs::read(path).unwrap()).collect()
    }

    #[test]
    fn the_last_files_of_these_sizes_are_found_also_in_a_record_of_several_frames() {
        let dir = tempfile::tempdir().unwrap();
        let db = DB::open_default(dir.path()).unwrap();
        let sizes = |files: &[Vec<u8>]| files.iter().map(|file| file.len() as u64).collect::<Vec<_>>();
        let [earlier, many, last] = [1..2, 10..20, 1..2].map(|keys| ingest(&db, keys));
        assert!(sizes(&earlier) == sizes(&last) && earlier != last);
        assert!(fs::read(current_manifest(dir.path()).unwrap()).unwrap().len() > 2 * BLOCK);
        for files in [&many, &last] {
            let paths = ingested_paths(dir.path(), &sizes(files)).unwrap().unwrap();
            assert!(paths.iter().map(|path| fs::read(path).unwrap()).eq(files.iter().cloned()));
        }
        for others in [&[][..], &[7], &sizes(&many[..9])] {
            assert_eq!(ingested_paths(dir.path(), others).unwrap(), None);
        }
    }

    #[test]
    fn a_record_that_is_cut_short_or_senseless_names_no_file() {
        let record = [3, 9, 103, 0, 8, 77, 1, b'a', 1, b'b', 0, 0, 5, 2, 0, 0, 1];
        let found = |record: &[u8]| numbers_of(&frame(1, record), &[77]);
        assert_eq!(found(&record), Some(vec![8]));
        for length in 0..record.len() {
            assert_eq!(found(&record[..length]), None);
            assert_eq!(found(&[&record[..length], &[0xff; 9]].concat()), None);
        }
        assert_eq!(found(&[&[6, 0, 7][..], &record].concat()), None, "a compaction");
    }
}
