//! A private directory for a command's temporary data, which may be a whole copy of the store.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

/// Tells such a directory from one of the user. A store accepts a file of this name among its own.
const MARK: &str = "LOG.import";
/// Begins the names that [`Scratch::create_in`] chooses.
const PREFIX: &str = "raft-node-copy-";

/// The directory is removed when this is dropped.
pub(super) struct Scratch {
    dir: PathBuf,
    /// Locked while the command runs.
    _mark: File,
}

impl Scratch {
    /// One that an interrupted command has left is replaced.
    pub(super) fn create(dir: PathBuf) -> Result<Scratch> {
        let create = || {
            if dir.join(MARK).exists() {
                fs::remove_dir_all(&dir)?;
            }
            DirBuilder::new().mode(0o700).create(&dir)?;
            let mark = File::create(dir.join(MARK))?;
            mark.lock().map(|()| mark)
        };
        let mark = create().with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(Scratch { dir, _mark: mark })
    }

    /// One with a random name, in a `parent` that several commands share. Those of interrupted commands are removed.
    pub(super) fn create_in(parent: &Path) -> Result<Scratch> {
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            let mark = entry.path().join(MARK);
            let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX) && mark.is_file();
            if is_ours && File::open(mark).is_ok_and(|mark| mark.try_lock().is_ok()) {
                // Another user's directory stays.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        Scratch::create(parent.join(format!("{PREFIX}{:x}", rand::random::<u64>())))
    }

    pub(super) fn path(&self) -> &Path {
        &self.dir
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // What stays is removed the next time.
        let _ = fs::remove_dir_all(&self.dir);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn only_the_directories_of_interrupted_commands_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let running = Scratch::create_in(parent.path()).unwrap();
        let interrupted = parent.path().join(format!("{PREFIX}1"));
        let foreign = parent.path().join(format!("{PREFIX}2"));
        fs::create_dir(&interrupted).unwrap();
        fs::write(interrupted.join(MARK), "").unwrap();
        fs::create_dir(&foreign).unwrap();

        let next = Scratch::create_in(parent.path()).unwrap();
        assert!(running.path().exists() && foreign.exists() && !interrupted.exists());
        assert_eq!(next.path().metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }
}
