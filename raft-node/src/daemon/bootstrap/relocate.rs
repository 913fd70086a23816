//! Moves the files of a data directory of version 0.2.0 into the folder `member`.
//!
//! 1. The folder `member.moving` is made, with the file `MOVING` and the placeholder. Version 0.2.0 could still start.
//! 2. The file `member` goes into that folder, and the folder gets the name `member`. From then on both version 0.2.0
//!    and etcd refuse the directory.
//! 3. The node's other files follow, and `MOVING` is deleted.
//!
//! The next start after a crash repeats step 3 if it finds `member/MOVING`, and otherwise all steps. Nothing is copied.

use std::path::Path;
use std::{fs, io};

use anyhow::{Context as _, Result, ensure};
use raft_net::durable;
use raft_node_etcd::files::FOLDER;
use raft_node_runtime::move_own;
use raft_node_runtime::repair;
use raft_node_runtime::startup::Marker;

use super::data_dir::{is_mount_point, sync};
use super::placeholder;
use crate::daemon::layout::{self, IDENTITY, MEMBER};
use crate::daemon::stopped;

/// The name of the folder until the file `member` is out of its way.
const NEW_FOLDER: &str = "member.moving";

/// Moves the files, unless they cannot be moved. Returns whether they have moved.
pub(super) fn into_folder(dir: &Path) -> Result<bool> {
    ensure!(!stopped::is_running(dir), "{} is in use by another process", dir.display());
    // The node can run as before, also on a disk that is too full for a new folder.
    if let Err(error) = make_folder(dir) {
        tracing::warn!(error = format!("{error:#}"), "the data do not move into the directory `{FOLDER}`");
        return Ok(false);
    }
    let new = dir.join(NEW_FOLDER);
    let rename = || {
        // A record in the new folder is from an earlier attempt, and so is not newer.
        match fs::rename(dir.join(MEMBER), new.join(MEMBER)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        sync(&new)?;
        fs::rename(&new, dir.join(FOLDER))
    };
    rename().with_context(|| format!("cannot make the directory {}", dir.join(FOLDER).display()))?;
    finish(dir).map(|()| true)
}

/// Whether a rename would fail, or might lead a link astray.
fn is_fixed(path: &Path) -> bool {
    path.is_symlink() || is_mount_point(path)
}

fn make_folder(dir: &Path) -> Result<()> {
    for name in layout::of_store().filter(|name| *name != layout::KEPT_FOR_ETCD) {
        ensure!(!is_fixed(&dir.join(name)), "`{name}` in {} is a link or a mount point", dir.display());
    }
    let new = dir.join(NEW_FOLDER);
    let text = "The node's files are being moved into this folder. The next start finishes that.";
    durable::create_dir_all(&new, 0o700).with_context(|| format!("cannot make {}", new.display()))?;
    Marker::Moving.write(&new, text)?;
    placeholder::write(&new)
}

/// Finishes a move that has come as far as step 3.
pub(super) fn finish(dir: &Path) -> Result<()> {
    let folder = dir.join(FOLDER);
    let finish = || {
        sync(dir)?;
        // What is fixed is no part of the node's state, and may stay.
        let move_in = |name: &str| if is_fixed(&dir.join(name)) { Ok(()) } else { move_own(dir, name, &folder) };
        layout::of_store().filter(|name| ![MEMBER, IDENTITY].contains(name)).try_for_each(move_in)?;
        let set_aside: Vec<_> = repair::set_aside_folders(dir).collect();
        set_aside.iter().filter_map(|path| path.file_name()?.to_str()).try_for_each(move_in)?;
        // Commands such as `backup` look into the folder once it has the identity.
        move_own(dir, IDENTITY, &folder)?;
        sync(&folder)?;
        sync(dir)?;
        Marker::Moving.delete(&folder)
    };
    finish().with_context(|| format!("cannot move the data into {}", folder.display()))?;
    tracing::info!(folder = %folder.display(), "the data have moved; version 0.2.0 cannot open them any more");
    Ok(())
}
