//! Helpers that keep background work out of the way of the log's syncs.
//!
//! Shared with `raft-node`; not a stable part of this crate's interface.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Niceness of background threads: they get a tenth of a processor that other threads want all the time.
///
/// At the maximum of 19 it would be a seventieth, and a snapshot would never be done while clients keep all processors
/// busy.
const NICENESS: i32 = 10;

/// Lowers the priority of the calling thread for good, so that a snapshot of gigabytes does not delay a write.
///
/// Does nothing on macOS, where the same call would slow down the whole process.
pub fn yield_to_others() {
    if cfg!(not(target_os = "linux")) {
        return;
    }
    // The whole process may have a higher niceness already.
    let own = rustix::process::getpriority_process(None).unwrap_or(NICENESS);
    if let Err(error) = rustix::process::setpriority_process(None, own.max(NICENESS)) {
        tracing::debug!(%error, "a thread keeps its priority");
    }
}

/// Bytes by which a large file is truncated at a time before it goes. With the mount option `discard`, syncs wait
/// meanwhile.
pub const FREED: u64 = 1 << 20;
/// Pause between two such truncations.
pub const FREES_AFTER: Duration = Duration::from_millis(4);

/// Cuts [`FREED`] bytes off a file that nobody reads any more. Returns `false` if it is too short for that.
///
/// If a large file is freed at once, all syncs wait until the disk has done so.
///
/// # Errors
/// The file cannot be shortened. Its rest is freed when it is closed.
pub fn free_piece(file: &File) -> io::Result<bool> {
    let size = file.metadata()?.len();
    if size > FREED {
        file.set_len(size - FREED)?;
        // Without a sync, a journaling file system would collect the pieces and free them all at once.
        file.sync_all()?;
    }
    Ok(size > FREED)
}

/// Numbers and paths of RocksDB's files in `dir` that have one of these `extensions`, as far as `dir` can be read.
pub fn numbered_files(dir: &Path, extensions: &'static [&str]) -> impl Iterator<Item = (u64, PathBuf)> + use<> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|file| file.path());
    paths.filter_map(|path| Some((file_number(&path, extensions)?, path)))
}

/// The number of a file whose whole name is a number and one of these `extensions`, such as `000004.log`.
pub fn file_number(path: &Path, extensions: &[&str]) -> Option<u64> {
    let name = path.file_name()?.to_str()?;
    let (digits, _) = name.split_once('.').filter(|(_, extension)| extensions.contains(extension))?;
    number(digits)
}

fn number(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

/// Whether a folder may hold this `name` after a crash while RocksDB was making a database there.
pub fn is_left_by_creation(name: &str) -> bool {
    let stem = name.strip_suffix(".dbtmp");
    let is_numbered = |name: &str, prefix| name.strip_prefix(prefix).and_then(number).is_some();
    // The folder may be the root of a file system.
    matches!(name, "LOCK" | "LOG" | "IDENTITY" | "lost+found")
        || ["LOG.old.", "MANIFEST-", "OPTIONS-"].into_iter().any(|prefix| is_numbered(name, prefix))
        || stem.is_some_and(|stem| is_numbered(stem, "") || is_numbered(stem, "OPTIONS-"))
}

/// The free bytes on the disk of `path`; `u64::MAX` for a file system in memory that does not report its size.
///
/// # Errors
/// The operating system does not tell.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(if disk.f_blocks == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) })
}

/// The size of the file system of `path`; `u64::MAX` if that is not known.
pub fn disk_bytes(path: &Path) -> u64 {
    let bytes = rustix::fs::statvfs(path).map(|disk| disk.f_blocks.saturating_mul(disk.f_frsize));
    bytes.ok().filter(|bytes| *bytes > 0).unwrap_or(u64::MAX)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_this_thread_becomes_nicer() {
        let own = || rustix::process::getpriority_process(None).unwrap();
        let before = own();
        let other = std::thread::spawn(move || {
            yield_to_others();
            own()
        });
        assert_eq!(other.join().unwrap(), before.max(NICENESS));
        assert_eq!(own(), before);
    }
}
