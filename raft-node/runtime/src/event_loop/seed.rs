//! The snapshot with which a group is founded, until the group's log begins after it.
//!
//! That snapshot makes this node the only voter. If a founding is interrupted and given up, the node may join a group
//! with the same id later, and must not start from the snapshot then. So the snapshot waits in a folder of its own.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::base::error::SnapshotFileError;
use crate::snapshot::names::sync_dir;

/// Where the seed of the group waits whose snapshots are in `own`.
pub(crate) fn folder(own: &Path) -> PathBuf {
    own.join("seed")
}

/// Moves the seed, if there is one, among the group's snapshots in `own` if the group `is_founded`. Otherwise removes it.
pub(crate) fn settle(own: &Path, is_founded: bool) -> Result<(), SnapshotFileError> {
    let seed = folder(own);
    let settle = || -> io::Result<()> {
        let files = match fs::read_dir(&seed) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            files => files?,
        };
        if is_founded {
            for file in files {
                let file = file?;
                fs::rename(file.path(), own.join(file.file_name()))?;
            }
            sync_dir(own)?;
        }
        fs::remove_dir_all(&seed)?;
        sync_dir(own)
    };
    settle().map_err(|source| SnapshotFileError::Io { path: folder(own), source })
}
