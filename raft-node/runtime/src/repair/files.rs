//! Whether the files of a node may be set aside, and how. Nothing here deletes a file.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::cause::Cause;
use crate::base::files::layout::{self, Layout};
use crate::startup::{Marker, Stored};
use crate::workers::data_dir::move_own;

/// Begins the name of a folder with files that are set aside.
const PREFIX: &str = "set-aside-";
/// With so many of these folders, the disk is taken to be bad. A person lifts that by deleting them.
const MOST_FOLDERS: usize = 2;

/// Checks that a node which has stopped for this `cause` may be rebuilt in its directory.
pub(super) fn check(dir: &Path, cause: &Cause) -> Result<(), String> {
    let stored = Stored::read(dir);
    if matches!(cause, Cause::Divergence(_)) || stored.has(Marker::Diverged) {
        return Err("the logs have diverged, and an operator has to choose".to_owned());
    }
    // The disk was full. The cause may have been a conflict.
    if stored.markers.get(&Marker::Damaged).is_some_and(String::is_empty) {
        return Err("the file DAMAGED does not say what was found".to_owned());
    }
    if !fs::read_dir(dir.join(layout::LOG)).is_ok_and(|mut files| files.next().is_some()) {
        return Err("its whole log is gone, perhaps with a disk that is not mounted".to_owned());
    }
    let device = dir.metadata().map_err(|error| error.to_string())?.dev();
    let is_elsewhere = |found: fs::Metadata| found.is_symlink() || found.dev() != device;
    if let Some(name) = layout::folders().find(|name| dir.join(name).symlink_metadata().is_ok_and(is_elsewhere)) {
        return Err(format!("`{name}` in its data directory is a link or a mount point, which cannot be set aside"));
    }
    // Number 0 has the blank files of an initial voter whose disk was replaced.
    if folders(dir).filter(|folder| !folder.ends_with(format!("{PREFIX}0"))).count() >= MOST_FOLDERS {
        return Err(format!(
            "its disk may be bad, as it has the files of {MOST_FOLDERS} earlier repairs; if you trust the disk, delete the \
             folders {PREFIX}* in {}",
            dir.display()
        ));
    }
    Ok(())
}

/// Keeps other processes from repairing the directory, until the file is dropped.
pub(super) fn lock(dir: &Path) -> io::Result<File> {
    let dir = File::open(dir)?;
    dir.try_lock()?;
    Ok(dir)
}

/// A name for a folder that does not exist yet, with a number from `first` on.
pub(super) fn new_folder(dir: &Path, first: u64) -> String {
    let mut names = (first..=u64::MAX).map(|number| format!("{PREFIX}{number}"));
    names.find(|name| dir.join(name).symlink_metadata().is_err()).unwrap_or_default()
}

/// Whether [`new_folder`] could have chosen this name.
pub(super) fn is_folder_name(name: &str) -> bool {
    let number = name.strip_prefix(PREFIX).and_then(|number| number.parse::<u64>().ok());
    number.is_some_and(|number| format!("{PREFIX}{number}") == name)
}

/// Durably moves the node's files into `folder`. After a crash it moves the rest.
pub(super) fn set_aside(dir: &Path, layout: Layout, folder: &str) -> io::Result<()> {
    let folder = dir.join(folder);
    DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
    File::open(dir)?.sync_all()?;
    layout.set_aside().try_for_each(|name| move_own(dir, name, &folder))?;
    File::open(folder)?.sync_all()?;
    File::open(dir)?.sync_all()
}

/// The size of all files that are set aside.
pub(super) fn bytes(dir: &Path) -> u64 {
    let (mut left, mut bytes): (Vec<_>, u64) = (folders(dir).collect(), 0);
    while let Some(folder) = left.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(found) if found.is_dir() => left.push(entry.path()),
                found => bytes = bytes.saturating_add(found.map_or(0, |found| found.len())),
            }
        }
    }
    bytes
}

/// The folders in a data directory with files that repairs have set aside.
pub fn folders(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_str().is_some_and(is_folder_name)).map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn damage() -> Cause {
        Cause::Damage("a bit".to_owned())
    }

    const SNAPSHOT: &str = "snapshot-00000000000000000007-00000000000000000001-0000000000000001";

    fn fill(dir: &Path) {
        for name in layout::folders() {
            let file = dir.join(name).join(if name == layout::SNAPSHOTS { SNAPSHOT } else { "file" });
            fs::create_dir(dir.join(name)).and_then(|()| fs::write(file, "12345")).unwrap();
        }
    }

    #[test]
    fn files_of_others_are_neither_set_aside_nor_counted() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fill(dir);
        let others = ["snapshots/snapshot-2026-01-01.db", "set-aside-by-me", "set-aside-01", "set-aside-1.tar"];
        others.iter().for_each(|name| fs::write(dir.join(name), "theirs").unwrap());
        assert_eq!(check(dir, &damage()), Ok(()));
        set_aside(dir, Layout::default(), "set-aside-1").unwrap();
        assert_eq!(others.map(|name| dir.join(name).exists()), [true; 4]);
        assert!(dir.join("set-aside-1/snapshots").join(SNAPSHOT).exists());
    }

    #[test]
    fn files_are_set_aside_twice_and_none_is_lost() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fs::write(dir.join("node.toml"), "").unwrap();
        for repairs in 1..=2 {
            fill(dir);
            assert_eq!(check(dir, &damage()), Ok(()));
            let folder = new_folder(dir, 1);
            // As after a crash in the middle.
            fs::create_dir(dir.join(&folder)).unwrap();
            fs::rename(dir.join("log"), dir.join(&folder).join("log")).unwrap();
            set_aside(dir, Layout::default(), &folder).unwrap();
            assert_eq!(bytes(dir), repairs * 5 * layout::folders().count() as u64);
        }
        assert!(dir.join("node.toml").exists());
        fill(dir);
        assert!(check(dir, &damage()).unwrap_err().contains("may be bad"));
        assert!(set_aside(dir, Layout::default(), "set-aside-1").unwrap_err().to_string().contains("already"));
        fs::remove_dir_all(dir.join("set-aside-1")).unwrap();
        assert_eq!(check(dir, &damage()), Ok(()));
    }

    #[test]
    fn what_a_node_needs_to_come_back_is_not_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        let moved = ["log.mark", "log.mark.tmp", "digest", "STALE", "NEW_CLUSTER", "DAMAGED", "own-state"];
        let kept = ["member", "quic.keys", "lost+found", "own-name"];
        for name in moved.iter().chain(&kept) {
            fs::write(dir.path().join(name), "").unwrap();
        }
        set_aside(dir.path(), Layout { state: &["own-state"], kept: &["own-name"] }, "set-aside-1").unwrap();
        assert_eq!(moved.map(|name| dir.path().join("set-aside-1").join(name).exists()), [true; 7]);
        assert_eq!(kept.map(|name| dir.path().join(name).exists()), [true; 4]);
    }

    #[test]
    fn some_directories_are_left_to_a_person() {
        type Change = fn(&Path) -> io::Result<()>;
        let changes: [(Change, &str); 4] = [
            (|dir| fs::write(dir.join("DIVERGED"), ""), "diverged"),
            (|dir| fs::write(dir.join("DAMAGED"), ""), "does not say"),
            (|dir| fs::remove_file(dir.join("log/file")), "not mounted"),
            (
                |dir| {
                    fs::rename(dir.join("kv"), dir.join("other"))?;
                    std::os::unix::fs::symlink("other", dir.join("kv"))
                },
                "a link",
            ),
        ];
        assert!(check(Path::new("none"), &Cause::Divergence(String::new())).unwrap_err().contains("diverged"));
        for (change, why) in changes {
            let dir = tempfile::tempdir().unwrap();
            fill(dir.path());
            change(dir.path()).unwrap();
            assert!(check(dir.path(), &damage()).unwrap_err().contains(why), "{why}");
        }
    }
}
