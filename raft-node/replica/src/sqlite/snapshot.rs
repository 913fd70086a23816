//! Snapshots, which are copies of the database's file.
//!
//! Both directions go through a scratch file and SQLite's backup API. A restore is thus one transaction of the live database:
//! it is atomic across a crash, no file is renamed under a WAL, and readers that have begun keep their state.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, ErrorCode, ffi};
use tempfile::TempDir;

use super::error::Error;
use super::schema;
use crate::application::disk::{AppError, Record};

const SCRATCH_PREFIX: &str = "scratch-";
const BUFFER_BYTES: usize = 256 << 10;

/// A directory beside the database, for one copy of it. It is removed when it is dropped.
#[derive(Debug)]
pub(super) struct Scratch(TempDir);

impl Scratch {
    fn new(dir: &Path) -> io::Result<Self> {
        TempDir::with_prefix_in(SCRATCH_PREFIX, dir).map(Scratch)
    }

    /// Removes those that a crash has left in `dir`.
    pub(super) fn remove_all(dir: &Path) -> io::Result<()> {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(SCRATCH_PREFIX) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(())
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("copy.db")
    }

    /// The copy need not survive a crash.
    fn open(&self) -> rusqlite::Result<Connection> {
        let db = Connection::open(self.file())?;
        db.execute_batch("PRAGMA synchronous = OFF; PRAGMA journal_mode = OFF")?;
        Ok(db)
    }

    /// Copies the state that `view` sees into a new scratch file in `dir`.
    pub(super) fn copy_of(view: &Connection, dir: &Path) -> Result<Self, AppError> {
        let scratch = Scratch::new(dir)?;
        match scratch.open().and_then(|mut copy| copy_pages(view, &mut copy)) {
            Ok(()) => Ok(scratch),
            // The node tells a full disk by the kind of an I/O error.
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DiskFull) => {
                Err(io::Error::new(io::ErrorKind::StorageFull, error).into())
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn write_to(self, out: &mut dyn Write) -> io::Result<()> {
        io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, File::open(self.file())?), out).map(drop)
    }

    /// Writes a snapshot into a new scratch file in `dir`. Only a failure to read `data` is a bare I/O error, which the node
    /// takes for a corrupt snapshot.
    pub(super) fn receive(data: &mut dyn Read, dir: &Path) -> Result<Self, AppError> {
        let scratch = Scratch::new(dir).map_err(Error::File)?;
        let mut file = File::create(scratch.file()).map_err(Error::File)?;
        let mut data = BufReader::with_capacity(BUFFER_BYTES, data);
        while let chunk @ [_, ..] = data.fill_buf()? {
            file.write_all(chunk).map_err(Error::File)?;
            let written = chunk.len();
            data.consume(written);
        }
        Ok(scratch)
    }

    /// Returns the version of the copy, if that is a whole database of a program with these `migrations`.
    pub(super) fn check(&self, migrations: &[&str]) -> Result<u32, Error> {
        let bytes = fs::metadata(self.file())?.len();
        let db = self.open()?;
        let version = schema::check(&db, migrations)?;
        // SQLite would fill up a last page that is cut short.
        let size = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
        let expected: i64 = db.query_one(size, [], |row| row.get(0))?;
        if expected.cast_unsigned() != bytes {
            return Err(Error::Corrupt(format!("it has {bytes} bytes in place of {expected}")));
        }
        let verdict: String = db.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
        if verdict == "ok" { Ok(version) } else { Err(Error::Corrupt(verdict)) }
    }

    /// Replaces all of the `live` database by the copy and these `records`, in one transaction.
    pub(super) fn install(self, records: &[Record], live: &mut Connection) -> rusqlite::Result<()> {
        let copy = self.open()?;
        copy.execute_batch("BEGIN; DELETE FROM raft_records")?;
        schema::store_records(&copy, records)?;
        copy.execute_batch("COMMIT")?;
        copy_pages(&copy, live)
    }
}

fn copy_pages(from: &Connection, to: &mut Connection) -> rusqlite::Result<()> {
    const ALL: i32 = -1;
    match Backup::new(from, to)?.step(ALL)? {
        StepResult::Done => Ok(()),
        _ => Err(rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_BUSY), None)),
    }
}
