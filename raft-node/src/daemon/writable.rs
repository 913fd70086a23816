//! For dry runs: whether this user could write where a start would. Nothing is opened or changed.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use raft_node_runtime::layout::LOST_AND_FOUND;
use rustix::fs::{Access, access};

use super::layout;

/// Checks the directory for a node's files, or the one in which that would be made, and the node's files in it. `more` are
/// the names of further files and folders that the start changes.
pub(crate) fn check(dir: &Path, more: &[&'static str]) -> Result<()> {
    let absolute = std::path::absolute(dir).with_context(|| format!("{} is no usable path", dir.display()))?;
    let nearest = absolute.ancestors().find(|path| path.exists()).unwrap_or(&absolute);
    ensure!(nearest.is_dir(), "the data directory cannot be {}: a file is in the way", dir.display());
    require(nearest, Access::WRITE_OK | Access::EXEC_OK)?;
    // The folder of the snapshots may have files of others.
    let shared = dir.join(layout::SNAPSHOTS);
    if shared.is_dir() {
        require(&shared, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK)?;
    }
    let own = layout::of_store().filter(|name| ![layout::SNAPSHOTS, layout::KEPT_FOR_ETCD].contains(name));
    own.chain(more.iter().copied()).try_for_each(|name| check_tree(&dir.join(name)))
}

fn check_tree(path: &Path) -> Result<()> {
    if path.is_dir() {
        require(path, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK)?;
        for entry in fs::read_dir(path).with_context(|| format!("cannot read {}", path.display()))?.flatten() {
            if entry.file_name() != LOST_AND_FOUND && !entry.path().is_symlink() {
                check_tree(&entry.path())?;
            }
        }
        return Ok(());
    }
    // RocksDB never changes these, so a copy may have them read-only.
    let is_immutable = path.extension().is_some_and(|extension| extension == "sst" || extension == "blob");
    require(path, if is_immutable { Access::READ_OK } else { Access::READ_OK | Access::WRITE_OK })
}

/// A file that is missing needs no right: the node may be running, and have deleted it.
fn require(path: &Path, rights: Access) -> Result<()> {
    match access(path, rights) {
        Ok(()) | Err(rustix::io::Errno::NOENT) => Ok(()),
        Err(errno) => Err(std::io::Error::from(errno)).with_context(|| {
            format!("the user with the id {} cannot write in {}", rustix::process::getuid().as_raw(), path.display())
        }),
    }
}
