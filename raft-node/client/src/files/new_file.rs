//! A private file that is complete or absent.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use raft_net::durable;

use super::pace;

/// A file while it is written to `<to>.part`. That is removed when this is dropped. Only its owner may read it.
#[derive(Debug)]
pub struct NewFile {
    to: PathBuf,
    part: PathBuf,
    /// Holds the lock.
    file: File,
}

impl NewFile {
    /// Begins the new file `to`.
    ///
    /// # Errors
    /// It exists, or cannot be created.
    pub fn create(to: &Path) -> io::Result<Self> {
        check_unused(to)?;
        let part = Self::part_of(to);
        Ok(NewFile { to: to.to_owned(), file: create_locked(&part)?, part })
    }

    /// The name that the file `to` has while it is written.
    pub fn part_of(to: &Path) -> PathBuf {
        to.with_added_extension("part")
    }

    /// Has `write` write the whole file, in any format and in place of what it had. That leaves space on the disk for
    /// a node's log, and also time if a node uses the disk. `node_dir` is the data directory of a running node, if the
    /// caller knows of one.
    ///
    /// # Errors
    /// Those of `write` and of the disk.
    pub fn fill(
        &self,
        node_dir: Option<&Path>,
        write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> io::Result<()> {
        pace::fill(&File::options().write(true).truncate(true).open(&self.part)?, self.folder(), node_dir, write)
    }

    /// The file, as long as it is not finished.
    pub fn part(&self) -> &Path {
        &self.part
    }

    /// The folder that the file is in.
    pub fn folder(&self) -> &Path {
        self.to.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    /// Gives the file its name, durably. Returns its size.
    ///
    /// # Errors
    /// Those of the disk; or the name has been taken meanwhile.
    pub fn finish(self) -> io::Result<u64> {
        self.file.sync_all()?;
        check_unused(&self.to)?;
        fs::rename(&self.part, &self.to)?;
        durable::sync_name(&self.to)?;
        Ok(self.file.metadata()?.len())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // After `finish` there is no such file.
        let _ = fs::remove_file(&self.part);
    }
}

/// Creates a file and locks it. One of that name that is not locked is removed first, and not written to: it may be a
/// link, or belong to somebody else.
fn create_locked(path: &Path) -> io::Result<File> {
    let lock = |file: &File| check_lock(&file.try_lock(), "another backup is being written to it");
    if let Ok(left) = File::options().write(true).open(path) {
        lock(&left)?;
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    lock(&file).map(|()| file)
}

/// Judges an attempt to lock a file.
///
/// # Errors
/// Somebody else has the lock, which `otherwise` explains. A file system that has no locks is no error.
pub fn check_lock(locked: &Result<(), TryLockError>, otherwise: &str) -> io::Result<()> {
    match locked {
        Err(TryLockError::WouldBlock) => Err(io::Error::new(io::ErrorKind::ResourceBusy, otherwise)),
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}

fn check_unused(name: &Path) -> io::Result<()> {
    match name.symlink_metadata() {
        Ok(found) if found.is_file() => Err(rustix::io::Errno::EXIST.into()),
        Ok(_) => {
            let why =
                "it is a pipe, a device, a link or a directory, but a backup is written only to a new regular file";
            Err(io::Error::new(io::ErrorKind::AlreadyExists, why))
        }
        Err(_) => Ok(()),
    }
}
