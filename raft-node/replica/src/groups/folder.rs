//! The folder `raft-groups/GROUP`, with the files of one group's application.
//!
//! It must go exactly when the group's log goes. A state without its log would be taken for that of a later copy, and a log
//! may be of no use without its state. So the folder is renamed first, and removed after the log. If a crash comes in
//! between, the log tells which of the two to finish.
//!
//! A new folder comes before its log, and has a file beside it until the log is there. Only that file tells a folder that a
//! crash has left behind from one whose log was lost, which is kept.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use raft_core::GroupId;
use raft_node_runtime::layout::GROUPS;

const LEAVING: &str = ".leaving";
const NEW: &str = ".new";

#[derive(Clone)]
pub(super) struct Folder {
    /// The folder of all groups.
    parent: PathBuf,
    pub(super) path: PathBuf,
    /// Its name while the group is being deleted.
    leaving: PathBuf,
    /// The file that is there while the group is being created.
    new: PathBuf,
}

impl Folder {
    pub(super) fn of(data_dir: &Path, group: GroupId) -> Self {
        let parent = data_dir.join(GROUPS);
        let named = |suffix: &str| parent.join(format!("{group}{suffix}"));
        Folder { path: named(""), leaving: named(LEAVING), new: named(NEW), parent }
    }

    /// The groups whose creation or deletion has begun and not ended.
    pub(super) fn all_unfinished(data_dir: &Path) -> io::Result<Vec<GroupId>> {
        let entries = match fs::read_dir(data_dir.join(GROUPS)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut groups = Vec::new();
        for entry in entries {
            let name = entry?.file_name();
            let id = name.to_str().and_then(|name| name.strip_suffix(LEAVING).or(name.strip_suffix(NEW)));
            groups.extend(id.and_then(|id| id.parse().ok()).map(GroupId));
        }
        Ok(groups)
    }

    /// Creates the folder if it does not exist. It then survives a power failure. A crash may have prevented that
    /// at an earlier start, which matters if the folder `holds_state`.
    pub(super) fn create(&self, holds_state: bool) -> io::Result<()> {
        let is_new = !self.path.try_exists()?;
        if is_new {
            fs::create_dir_all(&self.parent)?;
            File::create(&self.new)?;
            fs::create_dir(&self.path)?;
        }
        if is_new || holds_state {
            // The folder of all groups, and the data directory.
            self.parent.ancestors().take(2).try_for_each(sync)?;
        }
        Ok(())
    }

    pub(super) fn is_new(&self) -> io::Result<bool> {
        self.new.try_exists()
    }

    /// Removes a folder that is new, unless the group `has_log` by now.
    pub(super) fn end_creation(&self, has_log: bool) -> io::Result<()> {
        if !self.is_new()? {
            return Ok(());
        }
        if !has_log && self.path.try_exists()? {
            fs::remove_dir_all(&self.path)?;
        }
        fs::remove_file(&self.new)?;
        sync(&self.parent)
    }

    pub(super) fn is_leaving(&self) -> io::Result<bool> {
        self.leaving.try_exists()
    }

    /// To be called before the log is deleted.
    pub(super) fn begin_deletion(&self) -> io::Result<()> {
        match fs::rename(&self.path, &self.leaving) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            renamed => renamed.and_then(|()| sync(&self.parent)),
        }
    }

    /// Removes the folder, or gives it its name back if the group still `has_log`.
    pub(super) fn end_deletion(&self, has_log: bool) -> io::Result<()> {
        if !self.is_leaving()? {
            return Ok(());
        }
        if has_log {
            fs::rename(&self.leaving, &self.path)?;
        } else {
            fs::remove_dir_all(&self.leaving)?;
        }
        sync(&self.parent)
    }
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
