//! Disk space that snapshots, and other work that can wait, leave free for the log.
//!
//! A node whose log finds no space stops, and cannot start again without some. A snapshot can be made or sent again
//! later.

use std::io;
use std::path::Path;

/// Bytes that stay free. On a disk of less than 20 GiB, one part in [`PART`] of its size.
const RESERVE: u64 = 1 << 30;
const PART: u64 = 20;

/// The space that a snapshot must leave free, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Reserve(u64);

impl Reserve {
    /// For received snapshots: all of the reserve. The leader sends another one later.
    ///
    /// # Errors
    /// The file system of `path` cannot be asked.
    pub fn full(path: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(path)?;
        Ok(Reserve(RESERVE.min(disk.f_blocks.saturating_mul(disk.f_frsize) / PART)))
    }

    /// For a node's own snapshots: all of the reserve, but at most half of the free space.
    ///
    /// Without snapshots the log may never be compacted, and would fill the disk as well.
    ///
    /// # Errors
    /// The file system of `path` cannot be asked.
    pub fn fair(path: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(path)?;
        let Reserve(full) = Reserve::full(path)?;
        Ok(Reserve(full.min(disk.f_bavail.saturating_mul(disk.f_frsize) / 2)))
    }

    /// For work that frees space on a disk that is nearly full: only what the log may need meanwhile.
    ///
    /// # Errors
    /// The file system of `path` cannot be asked.
    pub fn least(path: &Path) -> io::Result<Self> {
        Ok(Reserve(Reserve::full(path)?.0.min(RESERVE / 16)))
    }

    /// Bytes that may be written to the disk of `path` without taking from the reserve.
    ///
    /// # Errors
    /// The file system of `path` cannot be asked.
    pub fn room(self, path: &Path) -> io::Result<u64> {
        Ok(free_bytes(path)?.saturating_sub(self.0))
    }

    /// Checks that `bytes` more may be written to the disk of `path`, a file or directory that exists.
    ///
    /// # Errors
    /// [`StorageFull`](io::ErrorKind::StorageFull) if they would take from the reserve, or an error of the operating
    /// system.
    pub fn check(self, path: &Path, bytes: u64) -> io::Result<()> {
        let (Reserve(reserve), free) = (self, free_bytes(path)?);
        if free >= bytes.saturating_add(reserve) {
            return Ok(());
        }
        Err(no_room(free, bytes, reserve))
    }
}

fn free_bytes(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    // A file system without a limit tells no size.
    Ok(if disk.f_blocks == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) })
}

fn no_room(free: u64, bytes: u64, reserve: u64) -> io::Error {
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    let why = format!(
        "{} MiB are free: too few for {} MiB of a snapshot, since {} MiB are kept for the log",
        free >> 20,
        mib(bytes),
        mib(reserve)
    );
    io::Error::new(io::ErrorKind::StorageFull, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_leaves_room_for_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let disk = rustix::fs::statvfs(dir.path()).unwrap();
        let free = disk.f_bavail * disk.f_frsize;
        let error = Reserve::full(dir.path()).unwrap().check(dir.path(), free).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert!(error.to_string().contains("are kept for the log"), "{error}");
        let fair = Reserve::fair(dir.path()).unwrap();
        fair.check(dir.path(), free / 3).expect("a node may always use some of what is left");
        assert!(fair.check(dir.path(), free).is_err() && fair.check(&dir.path().join("none"), 0).is_err());
    }
}
