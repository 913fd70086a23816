//! Gives both clusters the same page cache. Otherwise it would depend on what the machine has evicted meanwhile.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::Path;

use rustix::fs::{Advice, fadvise};

/// Folders with logs, which a running node does not read.
const LOGS: [&str; 2] = ["log", "wal"];

/// Reads the files below `path`, or has them dropped from the cache if it is to be `cold`. Mapped pages stay.
pub(super) fn prepare(path: &Path, cold: bool) -> io::Result<()> {
    let outcome = if path.is_dir() { prepare_folder(path, cold) } else { prepare_file(path, cold) };
    // The nodes remove files meanwhile.
    outcome.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn prepare_folder(path: &Path, cold: bool) -> io::Result<()> {
    if LOGS.iter().any(|name| path.ends_with(name)) {
        return Ok(());
    }
    fs::read_dir(path)?.try_for_each(|entry| prepare(&entry?.path(), cold))
}

fn prepare_file(path: &Path, cold: bool) -> io::Result<()> {
    let file = File::open(path)?;
    if cold {
        return Ok(fadvise(&file, 0, None, Advice::DontNeed)?);
    }
    io::copy(&mut BufReader::with_capacity(1 << 20, file), &mut io::sink()).map(drop)
}
