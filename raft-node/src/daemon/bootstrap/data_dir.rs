//! Tells what a data directory holds. It changes nothing.
//!
//! A node keeps its files in the folder `member`. Version 0.2.0 kept them in the data directory itself, and there
//! `member` is a file. Such a directory is called *flat* here.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use raft_node_etcd::files::{DATABASE, Directory, FOLDER};
use raft_node_runtime::startup::{LogState, Marker, Stored};

use super::identity::Identity;
use super::placeholder;
use crate::daemon::layout;

/// What a start finds in its data directory.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DataDir {
    /// No data. That includes a founder that has stored none yet, so that its flags can still be corrected.
    Empty,
    /// An earlier start has decided which member this is. `lacks_database`: there are data, but `member/snap/db` is gone,
    /// or in a flat directory `member`. Somebody may have deleted that in order to begin anew, as one does with etcd.
    OfMember {
        identity: Identity,
        lacks_database: bool,
    },
    /// etcd's data, which are yet to be converted.
    OfEtcd,
    Unusable(Unusable),
}

/// What makes a start refuse its data directory.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unusable {
    /// etcd's data or a folder for them, and this file or folder of a node.
    OfBoth(PathBuf),
    /// `member` is a link whose target is missing.
    BrokenLink,
    /// The directory is itself the folder `member`, and not the one that holds it.
    EtcdsFolder,
    /// Data of a node that was not started as etcd.
    WithoutIdentity,
    /// The files that a conversion has kept for etcd, in this folder, but not the data that it has made of them.
    OnlyFormerFiles(PathBuf),
    /// A copy of the placeholder or of its folder, which somebody has taken for a backup.
    OnlyPlaceholder,
}

pub(super) fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Whether another file system, or another part of the same one, is mounted at `path`.
pub(super) fn is_mount_point(path: &Path) -> bool {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
        let found = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
        if found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)) {
            return true;
        }
    }
    let (Ok(found), Some(Ok(parent))) = (path.symlink_metadata(), path.parent().map(Path::metadata)) else {
        return false;
    };
    found.is_dir() && found.dev() != parent.dev()
}

/// A name in the data directory itself that is surely a node's. A folder `log` or `snapshots` may be anybody's.
fn name_of_flat_data(dir: &Path) -> Option<&'static str> {
    let stored = Stored::read(dir);
    let signs = [
        (layout::LOG, stored.log != LogState::Missing),
        (layout::KV, dir.join(layout::KV).join("CURRENT").exists()),
        (layout::IDENTITY, matches!(Identity::read(dir), Ok(Some(_)))),
        (layout::MEMBER, stored.has_served),
        (Marker::Damaged.name(), stored.has(Marker::Damaged)),
        (Marker::Diverged.name(), stored.has(Marker::Diverged)),
    ];
    signs.into_iter().find(|(_, is_there)| *is_there).map(|(name, _)| name)
}

/// The folder in which the node's files are, or are to be made.
pub(super) fn files_in(dir: &Path) -> PathBuf {
    if name_of_flat_data(dir).is_some() { dir.to_owned() } else { dir.join(FOLDER) }
}

/// An interrupted conversion must have been [settled](super::convert::settle) before, and an interrupted move
/// [finished](super::relocate::finish).
pub(super) fn classify(dir: &Path) -> Result<DataDir> {
    let folder = dir.join(FOLDER);
    if folder.is_symlink() && !folder.exists() {
        return Ok(DataDir::Unusable(Unusable::BrokenLink));
    }
    if !folder.is_dir() && dir.join(DATABASE).symlink_metadata().is_ok() {
        return Ok(DataDir::Unusable(Unusable::EtcdsFolder));
    }
    if let Some(name) = name_of_flat_data(dir) {
        return if folder.is_dir() {
            Ok(DataDir::Unusable(Unusable::OfBoth(dir.join(name))))
        } else {
            of_node(dir, dir, folder.exists())
        };
    }
    let has_placeholder = placeholder::is_in(&folder)?;
    let has_database = !has_placeholder && folder.join(DATABASE).symlink_metadata().is_ok();
    let was_of_node = has_placeholder || placeholder::has_note(&folder) && !has_database;
    if was_of_node && !Stored::read(&folder).has_identity && !has_data(&folder) {
        return Ok(DataDir::Unusable(Unusable::OnlyPlaceholder));
    }
    if has_database || Directory::has_log(&folder).with_context(|| format!("cannot read {}", folder.display()))? {
        let mut own = made_by_conversion().map(|name| folder.join(name));
        return Ok(own
            .find(|path| path.symlink_metadata().is_ok())
            .map_or(DataDir::OfEtcd, |own| DataDir::Unusable(Unusable::OfBoth(own))));
    }
    of_node(dir, &folder, has_placeholder)
}

/// The names that a conversion makes, and deletes if it is undone.
pub(super) fn made_by_conversion() -> impl Iterator<Item = &'static str> {
    layout::LAYOUT
        .set_aside()
        .chain([layout::IDENTITY, layout::IDENTITY_UNFINISHED])
        .chain([layout::PEER_SCHEMES, layout::PEER_SCHEMES_UNFINISHED])
}

fn has_data(files: &Path) -> bool {
    files.join(layout::LOG).exists() || files.join(layout::KV).exists()
}

/// For a directory without data of etcd, whose node has its `files` in this folder.
fn of_node(dir: &Path, files: &Path, has_database: bool) -> Result<DataDir> {
    let has_data = has_data(files);
    let mut kept = [files, dir].into_iter().map(|place| place.join(layout::KEPT_FOR_ETCD));
    Ok(match Identity::read(files)? {
        Some(identity) if has_data || !Stored::read(files).asks_to_bootstrap() => {
            DataDir::OfMember { identity, lacks_database: has_data && !has_database }
        }
        None if has_data => DataDir::Unusable(Unusable::WithoutIdentity),
        _ => kept
            .find(|kept| kept.exists())
            .map_or(DataDir::Empty, |kept| DataDir::Unusable(Unusable::OnlyFormerFiles(kept))),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const WAL_FILE: &str = "member/wal/0000000000000000-0000000000000000.wal";

    /// Makes these files, or folders if the name ends with a slash.
    fn fill(dir: &Path, names: &str, identity: &Identity) {
        for name in names.split_whitespace() {
            let path = dir.join(name);
            let parent = path.parent().unwrap();
            fs::create_dir_all(parent).unwrap();
            match name.rsplit('/').next().unwrap() {
                "" => fs::create_dir(path).unwrap(),
                "identity" => identity.write(parent).unwrap(),
                "placeholder" => placeholder::write(parent).unwrap(),
                "db" => fs::write(path, "data").unwrap(),
                _ => fs::write(path, "").unwrap(),
            }
        }
    }

    #[test]
    fn each_kind_of_directory_is_recognised() {
        let identity = Identity::of_founder("a:1", &[], "token");
        let member = |lacks_database| DataDir::OfMember { identity: identity.clone(), lacks_database };
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("data");
        let both = |name| DataDir::Unusable(Unusable::OfBoth(dir.join(name)));
        let former = |name| DataDir::Unusable(Unusable::OnlyFormerFiles(dir.join(name)));
        let with_wal = format!("member/identity member/placeholder {WAL_FILE}");
        let in_folder = [
            ("", DataDir::Empty),
            ("member/lost+found/ member/snap/ member/wal/notes.wal", DataDir::Empty),
            ("log/etcd.log kv/notes snapshots/snapshot-1.db", DataDir::Empty),
            ("member/identity member/NEW_CLUSTER member/placeholder", DataDir::Empty),
            ("member/identity member/FIRST_START member/placeholder", DataDir::Empty),
            ("member/identity", member(false)),
            ("member/identity member/log/ member/placeholder log/etcd.log member.etcd/", member(false)),
            ("member/identity member/kv/", member(true)),
            ("member/snap/db log/etcd.log snapshots/", DataDir::OfEtcd),
            (WAL_FILE, DataDir::OfEtcd),
            ("member/snap/0000000000000001-0000000000000002.snap", DataDir::OfEtcd),
            ("member/snap/db member/identity member/log/", both("member/log")),
            (with_wal.as_str(), both("member/identity")),
            ("snap/db", DataDir::Unusable(Unusable::EtcdsFolder)),
            ("member/log/ member/placeholder", DataDir::Unusable(Unusable::WithoutIdentity)),
            ("member/placeholder", DataDir::Unusable(Unusable::OnlyPlaceholder)),
            ("member/snap/README member/wal/", DataDir::Unusable(Unusable::OnlyPlaceholder)),
            ("member/snap/README member/snap/db", DataDir::OfEtcd),
            ("member/member.etcd/", former("member/member.etcd")),
            ("member.etcd/", former("member.etcd")),
        ];
        let flat = [
            ("identity NEW_CLUSTER", DataDir::Empty),
            ("identity", member(false)),
            ("log/ identity NEW_CLUSTER member", member(false)),
            ("kv/ member.etcd/ identity", member(true)),
            ("member/snap/db log/CURRENT identity", both("log")),
            ("member/identity member/placeholder kv/CURRENT", both("kv")),
            ("log/meta/", DataDir::Unusable(Unusable::WithoutIdentity)),
            ("member.etcd/ member", former("member.etcd")),
        ];
        let in_folder = in_folder.map(|(names, expected)| (names, expected, dir.join(FOLDER)));
        let flat = flat.map(|(names, expected)| (names, expected, dir.clone()));
        for (names, expected, files) in in_folder.into_iter().chain(flat) {
            fs::create_dir(&dir).unwrap();
            fill(&dir, names, &identity);
            assert_eq!((classify(&dir).unwrap(), files_in(&dir)), (expected, files), "{names}");
            fs::remove_dir_all(&dir).unwrap();
        }

        std::os::unix::fs::symlink("unmounted", root.path().join(FOLDER)).unwrap();
        assert_eq!(classify(root.path()).unwrap(), DataDir::Unusable(Unusable::BrokenLink));
    }
}
