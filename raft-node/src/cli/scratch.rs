//! A folder for a command's temporary data, beside the file that the command makes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

/// Tells such a folder from one of the user. A store accepts a file of this name among its own.
const MARK: &str = "LOG.import";

/// The folder is removed when this is dropped.
pub(super) struct Scratch(PathBuf);

impl Scratch {
    /// One that an interrupted command has left is replaced.
    pub(super) fn create(dir: PathBuf) -> Result<Scratch> {
        let create = || {
            if dir.join(MARK).exists() {
                fs::remove_dir_all(&dir)?;
            }
            fs::create_dir(&dir)?;
            fs::write(dir.join(MARK), "")
        };
        create().with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(Scratch(dir))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // What stays is replaced the next time.
        let _ = fs::remove_dir_all(&self.0);
    }
}
