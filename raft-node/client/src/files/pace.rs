//! How fast a backup is written. On a disk that a node uses, it must not delay the syncs of that node's log.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Instant;

use super::reserve::Reserve;

/// Most bytes in one write.
const BUFFER: usize = 1 << 20;

/// How fast a file is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Leaves the disk to a node for half of the time.
    Shared,
    /// No node is known to use the disk.
    Full,
}

impl Pace {
    /// The pace for the file `target`, on which this process holds a `flock`. `node_dir` is the data directory of a
    /// running node, if one is known: `/proc/locks` does not show the locks of other containers.
    ///
    /// # Errors
    /// The file cannot be examined.
    pub fn of(target: &File, node_dir: Option<&Path>) -> io::Result<Pace> {
        let target = target.metadata()?;
        if node_dir.is_some_and(|dir| fs::metadata(dir).is_ok_and(|dir| dir.dev() == target.dev())) {
            return Ok(Pace::Shared);
        }
        let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
        Ok(Pace::by_locks(&locks, std::process::id(), target.ino()))
    }

    /// Judges by the text of `/proc/locks`. Each running node holds a POSIX write lock on a file of its log.
    ///
    /// The device comes from the line of the `flock` that the process `pid` has on the backup's `inode`, because on btrfs
    /// and overlayfs `stat` names another device. Without that line nothing is known, as on macOS, so a node may be there.
    fn by_locks(locks: &str, pid: u32, inode: u64) -> Pace {
        let locks: Vec<Lock<'_>> = locks.lines().filter_map(Lock::parse).collect();
        let Some(own) = locks.iter().find(|lock| lock.kind == "FLOCK" && lock.pid == pid && lock.inode == inode) else {
            return Pace::Shared;
        };
        let is_of_node = |lock: &Lock<'_>| lock.kind == "POSIX" && lock.device == own.device;
        if locks.iter().any(is_of_node) { Pace::Shared } else { Pace::Full }
    }

    /// Bytes between two syncs. A sync of a log may have to wait until so many are on the disk. So there is a limit at
    /// full pace, too: a node may use another file system on the same device.
    fn piece(self) -> usize {
        match self {
            Pace::Shared => 2 << 20,
            Pace::Full => 64 << 20,
        }
    }
}

/// A write lock that is held.
struct Lock<'a> {
    kind: &'a str,
    pid: u32,
    device: &'a str,
    inode: u64,
}

impl<'a> Lock<'a> {
    /// Reads a line like `1: POSIX  ADVISORY  WRITE 812 08:01:5678 0 EOF`.
    fn parse(line: &'a str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, kind, _, "WRITE", pid, file, ..] = words[..] else { return None };
        let (device, inode) = file.rsplit_once(':')?;
        Some(Lock { kind, pid: pid.parse().ok()?, device, inode: inode.parse().ok()? })
    }
}

/// Has `write` write `target`, which is in the directory `dir`, and makes that durable. See [`Pace::of`] for `node_dir`.
pub(super) fn fill(
    target: &File,
    dir: &Path,
    node_dir: Option<&Path>,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let paced = Paced { target, dir, reserve: Reserve::full(dir)?, pace: Pace::of(target, node_dir)?, unsynced: 0 };
    let mut out = io::BufWriter::with_capacity(BUFFER, paced);
    write(&mut out)?;
    out.flush()?;
    target.sync_all()
}

/// Writes a file in durable pieces.
struct Paced<'a> {
    target: &'a File,
    dir: &'a Path,
    /// Kept at either pace. File systems may share their space, and a stopped node needs some to start.
    reserve: Reserve,
    pace: Pace,
    unsynced: usize,
}

impl Write for Paced<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let data = &data[..data.len().min(BUFFER)];
        self.reserve.check(self.dir, data.len() as u64)?;
        self.target.write_all(data)?;
        self.unsynced += data.len();
        if self.unsynced >= self.pace.piece() {
            let begun = Instant::now();
            self.target.sync_data()?;
            self.unsynced = 0;
            if self.pace == Pace::Shared {
                std::thread::sleep(begun.elapsed());
            }
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_paced_unless_its_file_system_is_known_to_have_no_node() {
        let own = "1: FLOCK  ADVISORY  WRITE 70 08:01:500 0 EOF\n";
        for (others, expected) in [
            ("", Pace::Full),
            ("2: POSIX  ADVISORY  WRITE 9 08:01:12 0 EOF", Pace::Shared),
            ("2: POSIX  ADVISORY  WRITE 70 08:01:12 0 EOF", Pace::Shared),
            ("2: POSIX  ADVISORY  WRITE 9 08:02:12 0 EOF", Pace::Full),
            ("2: POSIX  ADVISORY  READ 9 08:01:12 0 EOF", Pace::Full),
            ("2: FLOCK  ADVISORY  WRITE 9 08:01:12 0 EOF", Pace::Full),
            ("2: FLOCK  ADVISORY  WRITE 9 08:02:500 0 EOF\n3: POSIX  ADVISORY  WRITE 9 08:02:12 0 EOF", Pace::Full),
            ("1: -> FLOCK  ADVISORY  WRITE 9 08:01:500 0 EOF\nnonsense", Pace::Full),
        ] {
            assert_eq!(Pace::by_locks(&format!("{others}\n{own}"), 70, 500), expected, "{others}");
        }
        assert_eq!(Pace::by_locks("", 70, 500), Pace::Shared);
    }
}
